//! Whether a member that comes back remembers its last life (D7).
//!
//! A directory that was put back from an older copy has forgotten what its replica acknowledged since, and looks like any
//! other. But the others know in which life they met it last, and what it held then:
//!
//! ```text
//!  one that comes ── Hello ─────────────────────────────> knows it from an earlier life
//!       <── Met: that life, and what it held, Hello ─────
//!  remembers that, or knows now that it forgot ── Remembers, Hello ──> Welcome
//! ```
//!
//! One that forgot notes it on disk and looks for its state (D4). What is committed in its old copy stays true; all else is
//! fetched, in a view beyond any that it may have promised something in.
//!
//! One whose directory is lost altogether comes as a [replacement](is_replacement): a copy that knows nothing, not even a view. So
//! everybody asks it, also who never met the member before (D9).
//!
//! Version 0.1.0 does not understand the question. A member that [may run it](Replica::may_run_first_release) is trusted after it has
//! ignored [several](QUESTIONS_MAX). Every other member has to answer.

use super::{Action, CHANGEABLE, Electorate, Intent, LogState, Recovery, Replica, Role, Warning};
use crate::core::plant::Plant;
use crate::machine::StateMachine;
use crate::wire::peer::PeerMessage;
use crate::wire::place::Places;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use serde::{Deserialize, Serialize};

/// Questions to one life that may stay without an answer. Each is asked at once when the one before was passed over, so it takes
/// loss after loss for somebody who understands them to be taken for one who does not.
const QUESTIONS_MAX: u8 = 8;
/// Rows of lives that are kept apart; the oldest become one.
const ROWS_MAX: usize = 1000;
/// Whether a memory that is said to begin there has taken the place of one that is lost (D9). Such a memory has a number of its own, in
/// the upper half; any other is known by the incarnation in which it began.
pub fn is_replacement(born: u32) -> bool {
    born >> 31 == 1
}

/// More views than a group can have begun between an older copy and now: days of attempts.
const FORGOTTEN_VIEWS: u64 = 1 << 20;

/// What a directory knows of its replica's lives and of those of the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Past {
    /// Incarnations that it has had, in rows from the first to the last one.
    lives: Vec<(u32, u32)>,
    /// The latest incarnation in which each member was met; 0, or too short: never met.
    met: Vec<u32>,
    forgot: bool,
    /// The first view in which it can have promised nothing that it forgot.
    #[serde(default)]
    recovers_in: View,
    /// Number of the group's founding, 0: none yet (D8).
    #[serde(default)]
    founding: u64,
    /// Who votes since the last change that was applied here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    electorate: Option<Electorate>,
    /// Where the log has put members.
    #[serde(default, skip_serializing_if = "Places::is_empty")]
    pub(super) places: Places,
    /// With `forgot`: the replica may resume voting without the operator (D10).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_resume: bool,
    /// Members whose data directories are refused (D13).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    fenced: Vec<ReplicaId>,
}

impl Past {
    /// Life `incarnation` begins after `before`, 0 for the first one. Earlier releases kept no account: what lies between the last
    /// life of this list and `before` was theirs.
    pub fn begin_life(&mut self, before: u32, incarnation: u32) {
        let last = self.lives.last().map_or(0, |(_, last)| *last);
        if before > last {
            self.lives.push((last + 1, before));
        }
        self.add(incarnation);
    }

    /// Whether it found out that it is an older copy, and has not made up for that yet.
    pub fn forgot(&self) -> bool {
        self.forgot
    }

    /// It is an older copy. What it promised in any life up to now is made up for by one recovery, in this view or a later one.
    fn forget(&mut self, incarnation: u32, view: View) {
        // Also the life that nobody met, 0.
        self.lives = vec![(0, incarnation)];
        (self.forgot, self.may_resume, self.recovers_in) = (true, false, view);
    }

    /// The view in which it was normal last, or a later one if it has something to make up for.
    pub(super) fn recovers_in(&self, view: View) -> View {
        if self.forgot { view.max(self.recovers_in) } else { view }
    }

    /// Number of the founding that it is of, 0 if that has none.
    pub fn founding(&self) -> u64 {
        self.founding
    }

    /// Who votes, if that ever changed.
    pub fn electorate(&self) -> Option<Electorate> {
        self.electorate
    }

    pub(super) fn set_electorate(&mut self, electorate: Electorate) {
        self.electorate = Some(electorate);
    }

    /// It is of this founding.
    pub fn be_of(&mut self, founding: u64) {
        self.founding = founding;
    }

    /// Part of its log is lost, or all that it had, and may have been acknowledged.
    pub fn lose_log(&mut self) {
        self.degrade_log(LogState::Incomplete);
    }

    /// Records that the log is in `state`, unless it is in a worse one already.
    pub fn degrade_log(&mut self, state: LogState) {
        let state = state.max(self.log_state());
        if !self.forgot && state != LogState::Intact {
            (self.forgot, self.recovers_in) = (true, View(0));
        }
        self.may_resume = state == LogState::Uncertain;
    }

    /// Whether the log holds everything that the replica acknowledged.
    pub fn log_state(&self) -> LogState {
        match (self.forgot, self.may_resume) {
            (false, _) => LogState::Intact,
            (true, true) => LogState::Uncertain,
            (true, false) => LogState::Incomplete,
        }
    }

    /// Lets an incomplete log resume, and drops a membership change that no log holds any more.
    pub(super) fn accept_loss(&mut self, last_op: OpNumber) {
        self.may_resume = true;
        self.electorate.take_if(|electorate| electorate.since > last_op);
    }

    pub(super) fn fenced(&self) -> ReplicaSet {
        self.fenced.iter().copied().filter(|member| member.index() < electrode::abi::MEMBERS_MAX).collect()
    }

    pub(super) fn set_fenced(&mut self, members: ReplicaSet) {
        self.fenced = members.iter().collect();
    }

    fn add(&mut self, incarnation: u32) {
        self.lives.push((incarnation, incarnation));
        if self.lives.len() > ROWS_MAX {
            let (first, _) = self.lives.remove(0);
            self.lives[0].0 = first.min(self.lives[0].0);
        }
    }

    /// Whether this directory has lived that life.
    pub(super) fn knows(&self, incarnation: u32) -> bool {
        self.lives.iter().any(|(first, last)| (*first..=*last).contains(&incarnation))
    }

    /// The latest life in which a member was met, 0 if it never was.
    pub fn met(&self, peer: ReplicaId) -> u32 {
        self.met.get(peer.index()).copied().unwrap_or(0)
    }

    pub(super) fn meet(&mut self, peer: ReplicaId, incarnation: u32) {
        self.met.resize(self.met.len().max(peer.index() + 1), 0);
        self.met[peer.index()] = incarnation;
    }
}

/// Questions to the latest life of a member.
#[derive(Copy, Clone, Debug, Default)]
struct Inquiry {
    life: u32,
    asked: u8,
    remembers: bool,
}

/// What this replica does about the pasts of all.
#[derive(Debug)]
pub(super) struct Pasts {
    pub(super) own: Past,
    inquiries: Vec<Inquiry>,
    /// Last op that all members held, by the word of a leader. It is committed, so whoever held it once does so for ever.
    held_by_all: OpNumber,
    /// In this life, or in an earlier one that came to no end with it.
    has_forgotten: bool,
    /// The configuration is one that version 0.1.0 cannot join.
    excludes_first_release: bool,
}

impl Pasts {
    pub(super) fn new(own: Past, members: usize) -> Self {
        let inquiries = vec![Inquiry::default(); members];
        let has_forgotten = own.forgot;
        Self { own, inquiries, held_by_all: OpNumber(0), has_forgotten, excludes_first_release: false }
    }

    pub(super) fn add_member(&mut self) {
        self.inquiries.push(Inquiry::default());
    }

    /// All members hold this.
    pub(super) fn held_by_all(&mut self, op: OpNumber) {
        self.held_by_all = self.held_by_all.max(op);
    }
}

impl<M: StateMachine> Replica<M> {
    /// Tells the replica that version 0.1.0 cannot run with the group's configuration.
    pub(crate) fn exclude_first_release(&mut self) {
        self.pasts.excludes_first_release = true;
    }

    /// Whether this incarnation of a member may run version 0.1.0, which answers neither rollback nor cluster-ID queries. That version
    /// knows only founders and no view from [`CHANGEABLE`] on. Later ones send `Voters` with every `Welcome`.
    pub(super) fn may_run_first_release(&self, peer: ReplicaId, incarnation: u32) -> bool {
        !self.pasts.excludes_first_release
            && self.view < CHANGEABLE
            && !self.formation.late
            && peer.index() < self.config.members
            && self.changeable.in_life(peer, Some(incarnation)).is_none()
    }

    /// Whether this life of a member remembers the one in which it was met last, or cannot be asked. If that is open, it is asked.
    pub(super) fn remembers_its_past(
        &mut self,
        peer: ReplicaId,
        incarnation: u32,
        born: u32,
        answers: bool,
    ) -> bool {
        let life = self.pasts.own.met(peer);
        // One that is known has answered before.
        let replaces = is_replacement(born) && self.formation.memory_of(peer) != born;
        let passes = self.planted(if replaces { Plant::P17 } else { Plant::P15 });
        if (life == 0 && !replaces) || life == incarnation || passes || !self.may_have_promised(peer) {
            return true;
        }
        let may_be_silent = !replaces && self.may_run_first_release(peer, incarnation);
        let inquiry = &mut self.pasts.inquiries[peer.index()];
        if inquiry.life != incarnation {
            *inquiry = Inquiry { life: incarnation, ..Inquiry::default() };
        }
        if inquiry.remembers || inquiry.asked >= QUESTIONS_MAX && may_be_silent {
            return true;
        }
        // Otherwise it may not have heard the question.
        inquiry.asked = inquiry.asked.saturating_add(answers.into());
        let held = self.known_to_hold(peer);
        let in_view = self.view;
        self.outbox.send(peer, PeerMessage::Met { incarnation, life, in_view, held });
        self.say_hello(peer);
        false
    }

    /// The last op that a member held, as far as this replica knows.
    fn known_to_hold(&self, peer: ReplicaId) -> OpNumber {
        self.acked_by(peer).max(self.pasts.held_by_all)
    }

    /// The last op that it acknowledged to this replica as its leader.
    pub(super) fn acked_by(&self, peer: ReplicaId) -> OpNumber {
        match &self.role {
            Role::Leader(leader) => leader.resender.acked_by(peer),
            _ => OpNumber(0),
        }
    }

    /// From now on a member is known in this life.
    pub(super) fn note_life(&mut self, peer: ReplicaId, incarnation: u32) {
        if self.pasts.own.met(peer) != incarnation {
            self.pasts.own.meet(peer, incarnation);
            self.save_past();
        }
    }

    /// A member says in which life it met this replica last, and what this replica held then.
    pub(super) fn on_met(&mut self, from: ReplicaId, life: u32, in_view: View, held: OpNumber) {
        // Of a log in memory nothing was promised that outlives it.
        let has_log = self.config.durable && !self.pasts.has_forgotten;
        // In a later view less may have been kept than it held in one before.
        let lacks = has_log && self.last_normal_view <= in_view && self.log.last_op() < held;
        // Who asked before may have been away for long.
        let recovers_in = self.pasts.own.recovers_in(View(0));
        let is_further = recovers_in > View(0) && in_view > recovers_in;
        if !self.pasts.own.knows(life) || lacks || is_further {
            self.forget(life, in_view);
        }
        self.outbox.send(from, PeerMessage::Remembers { life });
        self.say_hello(from);
    }

    pub(super) fn on_remembers(&mut self, from: ReplicaId, incarnation: u32, life: u32) {
        let inquiry = &mut self.pasts.inquiries[from.index()];
        if inquiry.life == incarnation && life == self.pasts.own.met(from) {
            inquiry.remembers = true;
        } else {
            self.counters.ignored += 1;
        }
    }

    /// This replica's memory is older than what it promised.
    fn forget(&mut self, life: u32, in_view: View) {
        let view = View(self.view.max(in_view).0 + FORGOTTEN_VIEWS);
        let knew = std::mem::replace(&mut self.pasts.has_forgotten, true);
        self.pasts.own.forget(self.config.incarnation, view);
        // Before anybody welcomes it: in its next life it must know.
        self.save_past();
        if !knew {
            self.outbox.push(Action::Warn(Warning::Forgot { life }));
            if self.is_led() {
                self.outbox.push(Action::Warn(Warning::ServedFromCopy));
            }
        }
        self.freeze_for(Intent::Forget { view });
    }

    /// Gate frozen: looks for its state, in a view that is none of those that it forgot.
    pub(super) fn recover_from(&mut self, view: View) {
        self.go_to(view);
        self.save_state();
        self.role = Role::Recovering(Box::new(Recovery::again(self.now, &self.config)));
    }

    /// What was forgotten is here again.
    pub(super) fn is_whole_again(&mut self) {
        if std::mem::take(&mut self.pasts.own.forgot) {
            self.pasts.own.may_resume = false;
            self.save_past();
        }
    }

    pub(super) fn save_past(&mut self) {
        self.outbox.push(Action::SavePast(self.pasts.own.clone()));
    }
}
