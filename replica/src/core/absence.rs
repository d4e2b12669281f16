//! Members that do not answer. An operator hears of each once, and once more when it is back, or when
//! another replica looks after it.
//!
//! Whether a quorum is there is another matter ([`super::contact`]); this is about the one whose cable is out, or whose port a
//! firewall closes.

use super::stages::Stages;
use super::tally::Tally;
use super::{Action, NEVER, News, Replica, Role, Warning};
use crate::machine::StateMachine;
use electrode::types::{ReplicaId, ReplicaSet};

/// So many times the silence that makes a leader suspicious: long enough for a restart.
const PATIENCE: u64 = 10;

/// When the members were heard.
#[derive(Debug)]
pub(super) struct Absence {
    heard_at: Vec<u64>,
    /// Since when a leader has asked each in vain.
    asked_at: Vec<u64>,
    told: ReplicaSet,
    look_at: u64,
}

impl Absence {
    pub fn new(now: u64, members: usize) -> Self {
        Self {
            heard_at: vec![now; members],
            asked_at: vec![NEVER; members],
            told: ReplicaSet::EMPTY,
            look_at: now,
        }
    }

    pub(super) fn add_member(&mut self, now: u64) {
        self.heard_at.push(now);
        self.asked_at.push(NEVER);
    }
}

impl<M: StateMachine> Replica<M> {
    /// Whether a member should have answered long ago.
    pub fn is_silent(&self, member: ReplicaId) -> bool {
        self.absence.told.contains(member)
    }

    /// Ops that a member has not acknowledged to this replica, its leader.
    pub fn lag_ops(&self, member: ReplicaId) -> Option<u64> {
        let Role::Leader(leader) = &self.role else { return None };
        let lag = || self.log.last_op().0.saturating_sub(leader.resender.acked_by(member).0);
        (member != self.config.me).then(lag)
    }

    /// What clients were answered.
    pub fn answers(&self) -> &Tally {
        &self.outbox.tally
    }

    /// How long the batches of this replica took when it led, as far as it can know.
    pub fn stages(&self) -> &Stages {
        &self.stages
    }

    /// A member said something that it had not said before. A leader has to be heard, too: there an answer to its question counts, and
    /// no ack of a kernel that stands before a closed port.
    pub(super) fn is_heard(&mut self, member: ReplicaId) {
        if !self.is_leading() {
            self.is_there(member);
        }
    }

    /// A member answers this replica.
    pub(super) fn is_there(&mut self, member: ReplicaId) {
        let Some(heard_at) = self.absence.heard_at.get_mut(member.index()) else { return };
        *heard_at = self.now;
        self.absence.asked_at[member.index()] = NEVER;
        if self.absence.told.contains(member) {
            self.absence.told = self.absence.told.without(member);
            self.outbox.push(Action::Say(News::Back { member }));
        }
    }

    /// Looks for members that should have answered.
    pub(super) fn look_for_the_absent(&mut self) {
        let patience = PATIENCE * self.config.leader_timeout_ns;
        if self.now < self.absence.look_at {
            return;
        }
        self.absence.look_at = self.now + patience / 8;
        let leads = self.is_leading();
        for member in self.config.others().iter() {
            let is_told = self.absence.told.contains(member);
            let Some(heard_at) = self.awaited_since(member) else {
                self.is_not_awaited(member);
                continue;
            };
            // One that was stopped for long has not asked yet.
            let asked_at = &mut self.absence.asked_at[member.index()];
            let is_asked = !leads || self.now >= asked_at.saturating_add(patience / 4);
            if leads && self.now >= heard_at + patience / 2 {
                *asked_at = self.now.min(*asked_at);
                self.say_hello(member);
            }
            if self.now < heard_at + patience || !is_asked {
                if is_told && self.now < heard_at + patience {
                    self.is_there(member);
                }
            } else if !is_told {
                self.absence.told = self.absence.told.with(member);
                self.outbox.push(Action::Warn(Warning::Silent { member }));
            }
        }
    }

    /// A member need not be heard now. One that was missed stays missed, until it is heard or this replica follows: whoever leads
    /// knows better.
    fn is_not_awaited(&mut self, member: ReplicaId) {
        let is_missed = self.absence.told.contains(member);
        if is_missed && !matches!(self.role, Role::Follower(_)) {
            return;
        }
        self.absence.heard_at[member.index()] = self.now;
        if is_missed {
            self.absence.told = self.absence.told.without(member);
            self.outbox.push(Action::Say(News::LeftToLeader { member, leader: self.leader() }));
        }
    }

    /// When a member was heard last, if it would be heard all the time were it there.
    fn awaited_since(&self, member: ReplicaId) -> Option<u64> {
        let heard_at = self.absence.heard_at[member.index()];
        // Those without a vote speak to nobody but their leader.
        let votes = self.votes(member);
        let is_awaited = match &self.role {
            // Those who have introduced themselves have said what they had to say.
            Role::Forming(_) => votes && self.formation.incarnation(member).is_none(),
            Role::Leader(_) => true,
            Role::ViewChange(_) => votes,
            // The state comes from one of them.
            Role::Recovering(recovery) => votes && recovery.goal.is_none(),
            Role::Follower(follower) if member == self.leader() => {
                return Some(follower.silence.heard_at().max(heard_at));
            }
            Role::Follower(_) | Role::Freezing(_) | Role::Stopped => false,
        };
        is_awaited.then_some(heard_at)
    }
}
