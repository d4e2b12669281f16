//! Replay protection: only a packet with new information counts as a heartbeat (U9).
//!
//! Packets can be duplicated, delayed or replayed, and their authentication tags never expire. That does not
//! affect agreement. But replays could make a dead leader appear alive, or make an isolated leader believe
//! that it has followers.
//!
//! Each incarnation of a member numbers its Commits and messages in one sequence. One recent message thus
//! marks all earlier Commits as old, even for a receiver that has just started or changed view.

use std::cmp::Ordering;

use crate::abi::{Header, MEMBERS_MAX};
use crate::backend::LeaderProgress;
use crate::rules::{Progress, progress};
use crate::types::{OpNumber, ReplicaId};

/// Detects replays by tracking the highest op and sequence numbers received from the leader and from each member.
#[derive(Debug, Default)]
pub(super) struct ReplayGuard {
    leader: LeaderProgress,
    /// The highest sequence number in messages from each member's expected incarnation.
    messages: [u64; MEMBERS_MAX],
    /// The latest unexpected incarnation of each member.
    unexpected: [UnexpectedIncarnation; MEMBERS_MAX],
}

/// A member's incarnation that has sent messages, but that the application has not accepted yet.
#[derive(Copy, Clone, Debug, Default)]
struct UnexpectedIncarnation {
    incarnation: u32,
    /// The highest sequence number in its messages.
    seq: u64,
}

impl ReplayGuard {
    pub(crate) fn leader(&self) -> LeaderProgress {
        self.leader
    }

    /// Called when the endpoint starts to lead or follow. The leader's progress is kept if the view is unchanged.
    pub(crate) fn open(&mut self, same_view: bool, leader: ReplicaId, last_op: OpNumber) {
        if !same_view {
            self.leader = LeaderProgress::default();
        }
        // Ops in the log are not new, nor are Commits sent before the leader's latest message.
        self.leader.op = self.leader.op.max(last_op);
        self.leader.count = self.leader.count.max(self.messages[leader.index()]);
    }

    /// Merges the progress that the kernel saw.
    pub(crate) fn merge(&mut self, kernel: LeaderProgress) {
        self.leader.op = self.leader.op.max(kernel.op);
        self.leader.count = self.leader.count.max(kernel.count);
    }

    /// Switches to a member's new incarnation, continuing from any sequence number already received from it.
    pub(crate) fn set_incarnation(&mut self, member: ReplicaId, incarnation: u32, is_leader: bool) {
        let UnexpectedIncarnation { incarnation: seen, seq } = self.unexpected[member.index()];
        let seq = if seen == incarnation { seq } else { 0 };
        self.messages[member.index()] = seq;
        if is_leader {
            self.leader.count = seq;
        }
    }

    /// Records a message from an unexpected incarnation, and returns whether it is that member's newest.
    ///
    /// A restarted member's first messages arrive before the application can accept its incarnation. Only the
    /// highest incarnation is tracked, so replaying an older one cannot reset the state.
    pub(crate) fn is_new_from_unexpected(&mut self, member: ReplicaId, incarnation: u32, seq: u64) -> bool {
        let known = &mut self.unexpected[member.index()];
        match incarnation.cmp(&known.incarnation) {
            Ordering::Greater => {
                *known = UnexpectedIncarnation { incarnation, seq };
                true
            }
            Ordering::Equal => raise(&mut known.seq, seq),
            Ordering::Less => false,
        }
    }

    /// Records a Prepare or Commit from the leader, and returns whether it is new.
    pub(crate) fn is_new_from_leader(&mut self, header: &Header) -> bool {
        match progress(header) {
            Progress::Op(op) => raise(&mut self.leader.op, op),
            Progress::Count(seq) => raise(&mut self.leader.count, seq),
        }
    }

    /// Records a member's message, and returns whether it is the newest.
    pub(crate) fn is_new_message(&mut self, member: ReplicaId, seq: u64) -> bool {
        raise(&mut self.messages[member.index()], seq)
    }
}

fn raise<T: Ord>(highest: &mut T, value: T) -> bool {
    let is_higher = value > *highest;
    if is_higher {
        *highest = value;
    }
    is_higher
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Epoch, ReplicaSet, View};
    use crate::wire::{Batch, Origin};

    const LEADER: Origin = Origin { group: 1, config_hash: 0, sender: Some(ReplicaId(0)), incarnation: 1 };

    fn prepare(last: u64) -> Header {
        let [first, last] = [OpNumber(last); 2];
        let batch = Batch { view: View(0), first, last, round_tag: 99, leader_epoch: Epoch(1) };
        LEADER.prepare(&batch, OpNumber(0), ReplicaSet::EMPTY, 0)
    }

    fn commit(seq: u64) -> Header {
        let header = LEADER.commit(View(0), Epoch(1), OpNumber(7), ReplicaSet::EMPTY);
        Header { round_tag: seq.into(), ..header }
    }

    #[test]
    fn duplicate_does_not_count_as_heartbeat() {
        let mut replay = ReplayGuard::default();
        replay.open(false, ReplicaId(0), OpNumber(5));
        let mut is_new = |header: &Header| replay.is_new_from_leader(header);
        assert!(!is_new(&prepare(5)), "already in the log");
        assert!(is_new(&prepare(7)), "ahead of a gap");
        assert!(!is_new(&prepare(7)) && !is_new(&prepare(6)), "a duplicate and an earlier op");
        assert!(is_new(&commit(1)) && !is_new(&commit(1)));
        assert!(is_new(&commit(4)) && !is_new(&commit(3)), "overtaken");
        assert!(is_new(&prepare(8)));
    }

    /// If reopening after a leader timeout reset the state, replayed packets would count as heartbeats again.
    #[test]
    fn reopening_in_same_view_keeps_state() {
        let mut replay = ReplayGuard::default();
        replay.open(false, ReplicaId(0), OpNumber(5));
        replay.merge(LeaderProgress { op: OpNumber(8), count: 3 });
        replay.open(true, ReplicaId(0), OpNumber(6));
        assert!(!replay.is_new_from_leader(&prepare(8)) && !replay.is_new_from_leader(&commit(3)));
        assert!(replay.is_new_from_leader(&prepare(9)) && replay.is_new_from_leader(&commit(4)));
        replay.open(false, ReplicaId(0), OpNumber(6));
        assert!(replay.is_new_from_leader(&prepare(8)) && replay.is_new_from_leader(&commit(1)));
    }

    #[test]
    fn new_incarnation_restarts_sequence() {
        let mut replay = ReplayGuard::default();
        assert!(replay.is_new_message(ReplicaId(2), 9) && !replay.is_new_message(ReplicaId(2), 9));
        assert!(replay.is_new_message(ReplicaId(1), 1), "sequences are per member");
        assert!(replay.is_new_from_leader(&commit(5)));
        replay.set_incarnation(ReplicaId(2), 7, false);
        assert!(replay.is_new_message(ReplicaId(2), 1) && !replay.is_new_message(ReplicaId(1), 1));
        assert!(!replay.is_new_from_leader(&commit(5)), "the leader did not restart");
        replay.set_incarnation(ReplicaId(0), 7, true);
        assert!(replay.is_new_from_leader(&commit(1)));
    }

    /// A replica that has restarted or changed view must also reject replayed Commits that it has never seen.
    #[test]
    fn commit_older_than_a_message_is_stale() {
        let mut replay = ReplayGuard::default();
        replay.set_incarnation(ReplicaId(0), 7, false);
        assert!(replay.is_new_message(ReplicaId(0), 20) && replay.is_new_message(ReplicaId(1), 90));
        replay.open(false, ReplicaId(0), OpNumber(5));
        assert!(!replay.is_new_from_leader(&commit(1)) && !replay.is_new_from_leader(&commit(19)));
        assert!(replay.is_new_from_leader(&commit(21)));
        assert!(replay.is_new_message(ReplicaId(0), 40));
        replay.open(true, ReplicaId(0), OpNumber(5));
        assert!(!replay.is_new_from_leader(&commit(39)), "after reopening in the same view");
    }

    /// The handshake message arrives before its incarnation is accepted, and marks all earlier messages as old.
    #[test]
    fn sequence_is_tracked_before_incarnation_is_accepted() {
        let mut replay = ReplayGuard::default();
        assert!(replay.is_new_from_unexpected(ReplicaId(2), 7, 30));
        assert!(!replay.is_new_from_unexpected(ReplicaId(2), 7, 12));
        // Replaying an earlier incarnation does not reset the state.
        assert!(!replay.is_new_from_unexpected(ReplicaId(2), 6, 99));
        replay.set_incarnation(ReplicaId(2), 7, true);
        assert!(!replay.is_new_message(ReplicaId(2), 30) && replay.is_new_message(ReplicaId(2), 31));
        assert!(!replay.is_new_from_leader(&commit(30)) && replay.is_new_from_leader(&commit(31)));
        // Each incarnation has its own sequence.
        assert!(replay.is_new_from_unexpected(ReplicaId(2), 8, 3));
        replay.set_incarnation(ReplicaId(2), 9, false);
        assert!(replay.is_new_message(ReplicaId(2), 1));
    }
}
