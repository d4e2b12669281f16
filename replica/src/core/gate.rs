//! Closing the gate, and what it is closed for.
//!
//! Closing takes the driver ([`Action::Freeze`]): it freezes, hands over what was acknowledged (U2) and then
//! calls [`Replica::on_frozen`]. Until then this replica is in neither view: it takes what is handed over and
//! answers nobody.

use super::follower::Follower;
use super::leader::Leader;
use super::lease::Vow;
use super::{Action, Departure, GateRole, News, Replica, Role};
use crate::core::plant::Plant;
use crate::machine::StateMachine;
use crate::wire::peer::{PeerMessage, ViewStart};
use bytes::Bytes;
use electrode::types::{OpNumber, View};

/// What the gate is being closed for.
#[derive(Debug)]
pub(super) enum Intent {
    /// To leave for another view.
    ChangeView { view: View, why: Departure },
    /// To enter a view that has begun.
    EnterView { view: View, start: ViewStart },
    /// To put a snapshot in place of what this follower missed.
    CatchUp { op: OpNumber, snapshot: Bytes },
    /// To look for what was forgotten (D7), in this view or a later one.
    Forget { view: View },
}

impl Intent {
    fn view(&self) -> View {
        match self {
            Self::ChangeView { view, .. } | Self::EnterView { view, .. } | Self::Forget { view } => *view,
            Self::CatchUp { .. } => View(0),
        }
    }
}

/// Between the decision to close the gate and the drained log.
#[derive(Debug)]
pub(super) struct Freezing {
    intent: Intent,
    /// When it heard the leader last that it followed.
    followed: Option<u64>,
}

impl Freezing {
    /// It was heard once more, or followed only now.
    pub(super) fn leader_heard(&mut self, at: u64) {
        self.followed = self.followed.map(|before| before.max(at));
    }
}

impl<M: StateMachine> Replica<M> {
    /// Closes the gate, if it is open, and then does what is intended.
    pub(super) fn freeze_for(&mut self, intent: Intent) {
        match &self.role {
            // U5: no part in view changes.
            Role::Recovering(_) if self.planted(Plant::B3) => self.carry_out(intent),
            Role::Recovering(_) if matches!(intent, Intent::Forget { .. }) => self.carry_out(intent),
            Role::Stopped | Role::Recovering(_) => self.counters.ignored += 1,
            Role::Freezing(_) => {
                if let Role::Freezing(freezing) = &mut self.role
                    && intent.view() > freezing.intent.view()
                {
                    freezing.intent = intent;
                }
            }
            // The gate is closed.
            Role::Forming(_) | Role::ViewChange(_) => self.carry_out(intent),
            Role::Leader(_) | Role::Follower(_) if self.planted(Plant::A4) => self.carry_out(intent),
            Role::Leader(_) | Role::Follower(_) => {
                let followed = match &self.role {
                    Role::Follower(follower) => Some(follower.silence.heard_at()),
                    _ => None,
                };
                self.role = Role::Freezing(Freezing { intent, followed });
                self.outbox.push(Action::Freeze);
            }
        }
    }

    /// The gate is frozen (U1) and everything that it acknowledged has been handed over (U2).
    /// `last_leader_ns` was read after that (U3).
    pub fn on_frozen(&mut self, now: u64, last_leader_ns: u64) {
        self.advance(now);
        if !matches!(self.role, Role::Freezing(_)) {
            return;
        }
        let Role::Freezing(Freezing { intent, followed }) = std::mem::replace(&mut self.role, Role::Stopped)
        else {
            unreachable!("looked at above")
        };
        if let Some(heard_at) = followed {
            self.owe(heard_at.max(last_leader_ns));
        }
        if let Intent::ChangeView { why, .. } = intent {
            if why == Departure::Silence && followed.is_some() && self.leader_is_back(last_leader_ns) {
                return;
            }
            let view = self.view;
            self.outbox.push(Action::Say(News::Leaves { view, why }));
        }
        self.carry_out(intent);
    }

    fn carry_out(&mut self, intent: Intent) {
        match intent {
            Intent::ChangeView { view, why } => {
                if why == Departure::Handover {
                    // So that all save at the same time. It is no vote, and no life of this replica leads the old view again (L11).
                    self.send_to_others(&PeerMessage::StartViewChange { view });
                }
                self.start_view_change(view);
            }
            Intent::EnterView { view, start } => self.enter_view(view, start),
            Intent::CatchUp { op, snapshot } => self.catch_up(op, snapshot),
            Intent::Forget { view } => self.recover_from(view),
        }
    }

    /// Enters normal operation in the current view; the log is that of the view.
    pub(super) fn open_gate(&mut self, role: GateRole) {
        let forms = matches!(self.role, Role::Forming(_));
        self.update_load_target();
        self.formation.has_formed();
        self.forget_suspicions();
        self.vow = Vow::default();
        self.role = match role {
            GateRole::Lead => {
                let mut leader = Leader::new(self.now, &self.config, self.view, self.log.last_op());
                for peer in self.config.others().iter() {
                    if self.formation.incarnation(peer).is_some() {
                        leader.resender.introduce(self.now, peer, self.log.last_op());
                    }
                }
                Role::Leader(Box::new(leader))
            }
            GateRole::Follow => Role::Follower(Follower::new(self.now, self.commit, &self.config)),
        };
        self.fit_batches();
        if forms {
            // D3: from here on there is something to remember.
            self.save_state();
        }
        let (view, leader) = (self.view, self.leader());
        self.outbox.push(Action::Say(match role {
            GateRole::Lead => News::Leads { view },
            GateRole::Follow => News::Follows { view, leader },
        }));
        let (last_op, commit) = (self.log.last_op(), self.commit);
        self.outbox.push(Action::OpenGate { role, view, leader, last_op, commit });
        if role == GateRole::Follow {
            self.learn_founding();
        }
        self.release_held();
        if self.config.durable && role == GateRole::Follow {
            // F8: what is on disk is forgotten with each opening.
            self.outbox.push(Action::Acknowledge { op: self.durable });
        }
    }
}
