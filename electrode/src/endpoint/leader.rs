//! The leader's broadcasts that await a quorum, called rounds. A round completes only after user space has
//! recounted its acks (L4).

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};

use super::PlantedBugs;
use super::unused_ops::UnusedOps;
use crate::abi::{self, Header};
use crate::backend::FastPath;
use crate::error::{Error, WINDOW_FULL};
use crate::quorum::majority;
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};

/// A broadcast and the quorum that completes it. For a replicated log, use [`Round::majority`].
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Round {
    /// First op of the batch.
    pub first: OpNumber,
    /// Last op of the batch.
    pub last: OpNumber,
    /// The highest committed op, piggybacked on the Prepare (F10). Followers report it unchanged, and it may exceed
    /// `last`, as it does when an old batch is resent.
    pub commit: OpNumber,
    /// A value chosen by the caller and echoed in acks, to distinguish this round from older ones.
    pub tag: u64,
    /// The members that receive the Prepare.
    pub targets: ReplicaSet,
    /// The members whose acks count, excluding the sender.
    pub voters: ReplicaSet,
    /// The number of acks that complete the round. The sender is not counted: where
    /// [`quorum::majority`](crate::quorum::majority) is 2 of 3, this is 1.
    ///
    /// It must not exceed the number of `voters`. It may be 0 only if there are none: the sender is then the only
    /// voter, and the round needs no ack.
    pub threshold: u32,
    /// If `false`, acks are cumulative and rounds complete in order, as in a replicated log. If `true`, each
    /// round completes by its own acks, as in EPaxos or Accord.
    pub independent: bool,
}

impl Round {
    /// Creates a round that goes to all peers and completes once a majority, including the sender, has it.
    ///
    /// `members` is the size of the group, `me` is the sender, and `commit` is the highest committed op.
    ///
    /// # Panics
    ///
    /// Panics if `me` is not a member, or if `members` exceeds [`abi::MEMBERS_MAX`].
    ///
    /// # Examples
    ///
    /// ```
    /// use electrode::Round;
    /// use electrode::types::{OpNumber, ReplicaId};
    ///
    /// let (op, commit) = (OpNumber(8), OpNumber(7));
    /// let round = Round::majority(5, ReplicaId(0), op..=op, commit);
    /// assert_eq!(round.targets.len(), 4);
    /// assert_eq!(round.threshold, 2); // two others and the sender are three of five
    /// ```
    pub fn majority(members: usize, me: ReplicaId, ops: RangeInclusive<OpNumber>, commit: OpNumber) -> Self {
        assert!(me.index() < members, "member {me} of {members}");
        let others = ReplicaSet::all(members).without(me);
        Self {
            first: *ops.start(),
            last: *ops.end(),
            commit,
            tag: 0,
            targets: others,
            voters: others,
            threshold: majority(members) as u32 - 1,
            independent: false,
        }
    }

    fn ops(&self) -> Range<u64> {
        self.first.0..self.last.next().0
    }

    #[cold]
    pub(super) fn error(&self, reason: &'static str) -> Error {
        Error::Round { first: self.first.0, last: self.last.0, reason }
    }
}

/// The part of a [`FastPath`] that a recount reads.
pub(crate) trait KernelAcks {
    fn acked(&self, epoch: Epoch, peer: ReplicaId) -> OpNumber;
    fn round_acks(&self, epoch: Epoch, op: OpNumber) -> ReplicaSet;
}

impl<P: FastPath + ?Sized> KernelAcks for P {
    fn acked(&self, epoch: Epoch, peer: ReplicaId) -> OpNumber {
        FastPath::acked(self, epoch, peer)
    }

    fn round_acks(&self, epoch: Epoch, op: OpNumber) -> ReplicaSet {
        FastPath::votes(self, epoch, op)
    }
}

struct InFlight {
    round: Round,
    /// The members whose acks user space has counted, rather than the kernel.
    acks: ReplicaSet,
}

/// A round that has its quorum.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Completed {
    pub first: OpNumber,
    pub last: OpNumber,
    pub tag: u64,
}

#[derive(Default)]
pub(crate) struct Leader {
    rounds: VecDeque<InFlight>,
    independent: usize,
    acked: [OpNumber; abi::MEMBERS_MAX],
    /// An ack has reached user space since the last check. Used only by the planted bug
    /// [`super::PlantedBugs::no_scan`], which skips periodic recounts.
    ack_arrived: bool,
    epoch: Epoch,
    /// The last op broadcast in this epoch. Acks for later ops are invalid.
    sent: OpNumber,
    /// The last op that existed when this epoch began: in the log, or broadcast earlier in this view.
    inherited: OpNumber,
    unused: UnusedOps,
}

impl Leader {
    pub(crate) fn new(epoch: Epoch) -> Self {
        Self { epoch, ..Self::default() }
    }

    /// Starts an epoch with a log that ends at `last_op`, and drops the rounds in flight.
    pub(crate) fn restart(&mut self, epoch: Epoch, same_view: bool, last_op: OpNumber) {
        let before = std::mem::replace(self, Self { inherited: last_op, ..Self::new(epoch) });
        if same_view {
            // L19: the followers still hold this view's ops, so a completed op that the log lacks stays used.
            self.inherited = last_op.max(before.inherited).max(before.sent);
            self.unused = before.unused;
            let dropped = before.rounds.iter().map(|in_flight| in_flight.round.ops());
            self.unused.extend(dropped.chain(std::iter::once(1..last_op.next().0)));
        }
    }

    /// A planted bug (L19): forgets which ops were broadcast.
    #[cfg(all(test, feature = "simulation"))]
    pub(crate) fn forget_used_ops(&mut self) {
        self.unused = UnusedOps::default();
    }

    /// Returns the reason if `round` cannot begin now. A full window comes last, so that it hides no misuse.
    pub(crate) fn reject_reason(&self, round: &Round, window: u32) -> Option<&'static str> {
        if !self.unused.contains_all(round.ops()) {
            return Some(
                "an op was already broadcast or skipped: number new batches in order, and retransmit with \
                 `resend` (duty 3)",
            );
        }
        let (oldest, newest) = (self.rounds.front()?, self.rounds.back()?);
        if (self.independent > 0) != round.independent {
            return Some("independent and cumulative rounds cannot be in flight at the same time");
        }
        if !round.independent && round.first <= newest.round.last {
            return Some("cumulative rounds must start in order (duty 3)");
        }
        // L1: a slot is reused only when its round is over.
        let slot = |op: OpNumber| op.0 % u64::from(window);
        let taken = if round.independent {
            self.rounds.iter().any(|r| slot(r.round.last) == slot(round.last))
        } else {
            round.last.0 >= oldest.round.first.0 + u64::from(window)
        };
        taken.then_some(WINDOW_FULL)
    }

    /// Returns whether no later broadcast can give an op of `round` to a new batch (L19).
    pub(crate) fn may_resend(&self, round: &Round) -> bool {
        !self.unused.contains_any(round.first.max(self.inherited.next()).0..round.last.next().0)
    }

    pub(crate) fn begin(&mut self, round: Round) {
        assert!(
            self.independent == if round.independent { self.rounds.len() } else { 0 },
            "L4: rounds of both kinds are in flight"
        );
        self.independent += usize::from(round.independent);
        self.sent = self.sent.max(round.last);
        // Forgetting the new ops that a cumulative round skips bounds the memory.
        self.unused.remove(round.ops(), if round.independent { u64::MAX } else { self.inherited.next().0 });
        self.rounds.push_back(InFlight { round, acks: ReplicaSet::EMPTY });
    }

    pub(crate) fn abandon(&mut self, op: OpNumber) {
        while self.rounds.front().is_some_and(|oldest| !oldest.round.independent && oldest.round.last <= op) {
            self.rounds.pop_front();
        }
    }

    /// Returns the last op broadcast in this epoch.
    pub(crate) fn sent(&self) -> OpNumber {
        self.sent
    }

    /// Records an ack that user space has received and validated (L2).
    pub(crate) fn on_ack(&mut self, peer: ReplicaId, header: &Header) {
        self.ack_arrived = true;
        if header.last() > self.sent {
            return;
        }
        let acked = &mut self.acked[peer.index()];
        *acked = (*acked).max(header.last());
        if self.independent > 0 {
            let same =
                |r: &&mut InFlight| r.round.last == header.last() && r.round.tag == header.round_tag.get();
            if let Some(in_flight) = self.rounds.iter_mut().find(same) {
                in_flight.acks = in_flight.acks.with(peer);
            }
        }
    }

    /// Records that this leader has synced the ops up to `op`. Passes the last op of each round that gains its ack to `on_added`.
    pub(crate) fn on_synced(&mut self, me: ReplicaId, op: OpNumber, mut on_added: impl FnMut(OpNumber)) {
        let op = op.min(self.sent);
        if op <= self.acked[me.index()] {
            return;
        }
        self.acked[me.index()] = op;
        for InFlight { round, acks } in &mut self.rounds {
            if round.last <= op && round.voters.contains(me) && !acks.contains(me) {
                *acks = acks.with(me);
                on_added(round.last);
            }
        }
    }

    /// Returns a peer's match index in this epoch, from the acks seen by the kernel and by user space.
    pub(crate) fn acked(&self, fast_path: &(impl KernelAcks + ?Sized), peer: ReplicaId) -> OpNumber {
        self.acked[peer.index()].max(fast_path.acked(self.epoch, peer))
    }

    pub(crate) fn take_ack_arrived(&mut self) -> bool {
        std::mem::take(&mut self.ack_arrived)
    }

    /// Recounts the acks, and passes each completed round to `done` (L4).
    pub(crate) fn recount(
        &mut self,
        fast_path: &(impl KernelAcks + ?Sized),
        members: usize,
        bugs: PlantedBugs,
        mut done: impl FnMut(Completed),
    ) {
        if self.rounds.is_empty() {
            return;
        }
        let mut acked = [OpNumber(0); abi::MEMBERS_MAX];
        for (peer, acked) in acked.iter_mut().enumerate().take(members) {
            *acked = self.acked(fast_path, ReplicaId(peer as u8));
        }
        while let Some(InFlight { round, .. }) = self.rounds.front() {
            let holders = round.voters.iter().filter(|p| acked[p.index()] >= round.last).count();
            let threshold = if bugs.single_vote_commits { 1 } else { round.threshold as usize };
            // This planted bug trusts the kernel's ack bitmap as well as the match indexes.
            let holders = match bugs.count_by_bits {
                true => holders.max(fast_path.round_acks(self.epoch, round.last).len()),
                false => holders,
            };
            if round.independent || holders < threshold {
                break;
            }
            done(Completed { first: round.first, last: round.last, tag: round.tag });
            self.rounds.pop_front();
        }
        if self.independent > 0 {
            let epoch = self.epoch;
            let before = self.rounds.len();
            self.rounds.retain(|in_flight| {
                let round = &in_flight.round;
                let kernel = fast_path.round_acks(epoch, round.last);
                let acks = ReplicaSet::from_mask(kernel.mask() | in_flight.acks.mask());
                let complete =
                    round.independent && acks.intersection(round.voters).len() >= round.threshold as usize;
                if complete {
                    done(Completed { first: round.first, last: round.last, tag: round.tag });
                }
                !complete
            });
            self.independent -= before - self.rounds.len();
        }
    }

    /// Returns whether a recount would complete a round.
    pub(crate) fn would_complete(&self, fast_path: &(impl KernelAcks + ?Sized)) -> bool {
        let complete = |in_flight: &InFlight| {
            let round = &in_flight.round;
            let acks = if round.independent {
                let kernel = fast_path.round_acks(self.epoch, round.last).mask();
                ReplicaSet::from_mask(kernel | in_flight.acks.mask()).intersection(round.voters).len()
            } else {
                round.voters.iter().filter(|p| self.acked(fast_path, *p) >= round.last).count()
            };
            acks >= round.threshold as usize
        };
        let candidates = if self.independent > 0 { self.rounds.len() } else { 1 };
        self.rounds.iter().take(candidates).any(complete)
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.rounds.len()
    }

    /// Returns whether an ack belongs to this view and epoch (L2).
    pub(crate) fn is_current(&self, view: View, header: &Header) -> bool {
        header.view() == view && crate::rules::admit_leader_epoch(self.epoch, header.leader_epoch()).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::udp::Udp;
    use crate::wire::{Batch, Origin};

    fn round(op: u64, threshold: u32, independent: bool) -> Round {
        let base = Round::majority(5, ReplicaId(0), OpNumber(op)..=OpNumber(op), OpNumber(0));
        Round { tag: if independent { op } else { 0 }, threshold, independent, ..base }
    }

    fn ack(op: u64, tag: u64, from: u8) -> Header {
        let origin = Origin { group: 1, config_hash: 0, sender: Some(ReplicaId(from)), incarnation: 1 };
        let batch = Batch {
            view: View(0),
            first: OpNumber(op),
            last: OpNumber(op),
            round_tag: tag,
            leader_epoch: Epoch(1),
        };
        origin.prepare_ok(&batch, Some(ReplicaId(0)), 0)
    }

    fn completed(leader: &mut Leader) -> Vec<u64> {
        let mut ops = vec![];
        leader.recount(&Udp { multicast: None }, abi::MEMBERS_MAX, PlantedBugs::default(), |c| {
            ops.push(c.last.0)
        });
        ops
    }

    #[test]
    fn cumulative_rounds_complete_in_order_despite_lost_acks() {
        let mut leader = Leader::new(Epoch(1));
        (1..=3).for_each(|op| leader.begin(round(op, 2, false)));
        leader.on_ack(ReplicaId(1), &ack(3, 0, 1));
        assert!(completed(&mut leader).is_empty());
        leader.on_ack(ReplicaId(2), &ack(2, 0, 2));
        assert_eq!(completed(&mut leader), [1, 2], "the ack for 2 covers 1, whose own was lost");
        leader.on_ack(ReplicaId(2), &ack(3, 0, 2));
        assert_eq!(completed(&mut leader), [3]);
    }

    #[test]
    fn majority_counts_leader_once() {
        for members in 1..=abi::MEMBERS_MAX {
            for me in (0..members as u8).map(ReplicaId) {
                let op = OpNumber(1);
                let round = Round::majority(members, me, op..=op, OpNumber(0));
                assert_eq!(round.voters.with(me), ReplicaSet::all(members));
                assert_eq!((round.targets, round.voters.contains(me)), (round.voters, false));
                for lost in 0..members {
                    let mut leader = Leader::new(Epoch(1));
                    leader.begin(round);
                    round.voters.iter().skip(lost).for_each(|peer| leader.on_ack(peer, &ack(1, 0, peer.0)));
                    let complete = 2 * (members - lost) > members;
                    assert_eq!(completed(&mut leader) == [1], complete, "{lost} of {members} lost");
                }
            }
        }
    }

    #[test]
    fn duplicate_ack_counts_once() {
        let mut leader = Leader::new(Epoch(1));
        leader.begin(round(1, 2, false));
        leader.on_ack(ReplicaId(1), &ack(1, 0, 1));
        leader.on_ack(ReplicaId(1), &ack(1, 0, 1));
        assert!(completed(&mut leader).is_empty());
    }

    #[test]
    fn independent_rounds_complete_by_their_own_acks() {
        let mut leader = Leader::new(Epoch(1));
        (1..=2).for_each(|op| leader.begin(round(op, 1, true)));
        leader.on_ack(ReplicaId(1), &ack(2, 2, 1));
        assert_eq!(completed(&mut leader), [2], "an ack of round 2 does not cover round 1");
        leader.on_ack(ReplicaId(1), &ack(1, 7, 1));
        assert!(completed(&mut leader).is_empty(), "another tag is another round");
        leader.on_ack(ReplicaId(3), &ack(1, 1, 3));
        assert_eq!(completed(&mut leader), [1]);
    }

    #[test]
    fn window_bounds_rounds_in_flight() {
        let mut leader = Leader::new(Epoch(1));
        leader.begin(round(1, 1, false));
        assert_eq!(leader.reject_reason(&round(16, 1, false), 16), None);
        assert!(leader.reject_reason(&round(17, 1, false), 16).unwrap().contains("window"));
        assert!(leader.reject_reason(&round(1, 1, false), 16).unwrap().contains("already"));
        assert!(leader.reject_reason(&round(2, 1, true), 16).unwrap().contains("at the same time"));
    }

    #[test]
    fn independent_rounds_share_no_slot() {
        let mut leader = Leader::new(Epoch(1));
        leader.begin(round(21, 1, true));
        assert!(leader.reject_reason(&round(5, 1, true), 16).unwrap().contains("window"));
        assert_eq!(leader.reject_reason(&round(6, 1, true), 16), None);
    }

    #[test]
    fn ack_for_unsent_op_is_ignored() {
        let mut leader = Leader::new(Epoch(1));
        leader.begin(round(1, 1, false));
        leader.on_ack(ReplicaId(1), &ack(1 << 40, 0, 1));
        assert!(completed(&mut leader).is_empty());
    }
}
