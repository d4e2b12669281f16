//! Read leases (L12): a leader answers reads from what it has applied, without a round, while nobody else can lead.
//!
//! ```text
//!  leader    an op leaves ------------------ acks of a quorum ------> reads are answered ------|
//!                  \                        /
//!  followers        `--> heard: a vow begins ------------------------- no vote for another view -----|
//! ```
//!
//! A follower's vow begins after the op left and is as long as it says, so the lease, counted from the moment at which the op left
//! first, ends earlier. A quorum of votes for another view shares a member with that of the acks: one under its vow, or this leader,
//! which knows that it has left.

use super::{Replica, ReplicaConfig, Role, leader_of};
use crate::core::plant::Plant;
use crate::machine::StateMachine;
use electrode::types::{OpNumber, ReplicaId, View};

/// A lease is shorter than its grants by one part in this many.
///
/// NTP daemons slew CLOCK_MONOTONIC: chrony by up to 1/12 by default, and the kernel's tick adjustment allows 1/10. If the leader's
/// clock is slow by `r` and a follower's is fast by `r`, the lease may last `(1 - r) / (1 + r)` of the grant. 4/5 covers `r` = 1/9.
const DRIFT: u64 = 5;

/// What this replica owes to the leader that it followed last. Once it follows another one, or leads, that is over: no view begins while
/// a lease lasts.
#[derive(Debug, Default)]
pub(super) struct Vow {
    /// The view that it led; `None`: that is forgotten.
    view: Option<View>,
    /// No vote before.
    pub(super) until: u64,
    /// A view that its own leader has left.
    forgiven: Option<View>,
}

/// How long a leader may answer reads by itself.
#[derive(Debug, Default)]
pub(super) struct Lease {
    until: u64,
    /// The op that is to renew it, and when that left first.
    evidence: Option<(OpNumber, u64)>,
    /// Not before this is it renewed.
    renew_at: u64,
    /// Somebody has read since it was renewed.
    is_wanted: bool,
}

impl Lease {
    fn wants_evidence(&self, now: u64) -> bool {
        self.is_wanted && self.evidence.is_none() && now >= self.renew_at
    }

    /// Whether an op should leave although nobody waits for one, so that reads need not wait for it later.
    pub(super) fn is_due(&self, now: u64) -> bool {
        self.wants_evidence(now) && now < self.until
    }

    /// Somebody reads by it.
    pub(super) fn want(&mut self) {
        self.is_wanted = true;
    }

    /// An op of this leader's leaves for the first time.
    pub(super) fn sends(&mut self, op: OpNumber, now: u64) {
        if self.wants_evidence(now) {
            self.evidence = Some((op, now));
        }
    }
}

impl<M: StateMachine> Replica<M> {
    /// A life begins after another one, which may have promised something until its programs were gone.
    pub(super) fn inherit_vow(&mut self) {
        let view = (!self.config.past.forgot()).then_some(self.last_normal_view);
        if view.is_some_and(|view| leader_of(view, self.config.members) == self.config.me) {
            return;
        }
        let until = self.now.max(self.config.recover_at_ns) + self.config.vow_ns_max;
        self.vow = Vow { view, until, ..Vow::default() };
    }

    /// For how long others may count on this member: the kernel's programs tell the time in steps.
    pub(super) fn own_vow(&self) -> u64 {
        self.config.vow_ns.saturating_sub(self.config.clock_step_ns)
    }

    /// This replica follows nobody any more; `heard_at`: when it heard its leader last, or began to follow it.
    pub(super) fn owe(&mut self, heard_at: u64) {
        let view = Some(self.view);
        let until = if self.vow.forgiven == view { 0 } else { heard_at + self.config.vow_ns };
        self.vow = Vow { view, until, ..self.vow };
    }

    pub(super) fn may_vote(&self) -> bool {
        self.now >= self.vow.until || self.planted(Plant::P19)
    }

    /// A member has left for this view, or is beyond it. If it was owed something, that is over: it answers no read any more.
    pub(super) fn has_left(&mut self, from: ReplicaId, view: View) {
        let follows = matches!(self.role, Role::Follower(_) | Role::Freezing(_));
        let Some(owed) = (if follows { Some(self.view) } else { self.vow.view }) else { return };
        if owed < view && leader_of(owed, self.config.members) == from {
            self.vow.forgiven = Some(owed);
            if self.vow.view == Some(owed) && !self.may_vote() {
                self.vow.until = 0;
                self.vote_when_free();
            }
        }
    }

    /// Whether the members' acks are to be told before reads are answered, here or by the kernel.
    pub fn awaits_acks(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        (!leader.reads.is_empty() || self.config.kernel_answers)
            && leader.lease.evidence.is_some_and(|(op, _)| op <= self.commit)
    }

    /// Until when this replica answers reads by itself, if it leads.
    pub fn lease_until(&self) -> u64 {
        if let Role::Leader(leader) = &self.role { leader.lease.until } else { 0 }
    }

    /// Whether somebody waits to read.
    pub fn has_reads(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if !leader.reads.is_empty())
    }

    /// Answers the reads that wait, if nobody else can lead yet. `now` must have been looked at after they arrived.
    pub fn read_by_lease(&mut self, now: u64) {
        self.advance(now);
        self.renew_lease();
        let Role::Leader(leader) = &mut self.role else { return };
        if leader.reads.is_empty() || self.config.vow_ns == 0 {
            return;
        }
        leader.lease.want();
        if now < leader.lease.until {
            let before = leader.reads.len();
            let time_ms = self.answers_end().then(|| self.group_time_ms());
            self.answer_reads_upto(OpNumber(u64::MAX), time_ms);
            if let Role::Leader(leader) = &self.role {
                self.counters.reads_by_lease += (before - leader.reads.len()) as u64;
            }
        }
    }

    /// What the lease rests on is gone: this machine slept, and its clock with it, or a member lives another life.
    pub fn lose_lease(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.lease = Lease::default();
        }
    }

    /// Looks whether a quorum, this leader among it, has acknowledged the op that is to show it.
    fn renew_lease(&mut self) {
        let ReplicaConfig { me, vow_ns_max, .. } = self.config;
        let electorate = self.electorate();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some((op, sent_at)) = leader.lease.evidence.filter(|(op, _)| *op <= self.commit) else { return };
        let owed = |peer: ReplicaId| {
            let ns = self.vows.in_life(peer, self.formation.incarnation(peer));
            ns.filter(|_| leader.resender.holds(peer, op)).map_or(0, |ns| ns.min(vow_ns_max))
        };
        let mut vows: Vec<u64> = electorate.voters().without(me).iter().map(owed).collect();
        vows.sort_unstable_by(|a, b| b.cmp(a));
        // The shortest of those that it takes beside this leader.
        let vow = match electorate.quorum() - 1 {
            0 => vow_ns_max,
            others => vows[others - 1],
        };
        let lease = &mut leader.lease;
        if vow > 0 {
            let from = if self.config.plants.has(Plant::P18) { self.now } else { sent_at };
            let margin = if self.config.plants.has(Plant::P26) { 0 } else { vow / DRIFT };
            lease.until = lease.until.max(from + vow - margin);
            lease.renew_at = sent_at + (vow - margin) / 2;
            (lease.evidence, lease.is_wanted) = (None, false);
        } else if self.now >= sent_at + vow_ns_max {
            // Too many members know of no vows, or are gone.
            (lease.evidence, lease.renew_at) = (None, self.now + vow_ns_max);
        }
    }
}
