//! State transfer, the giving side: answers questions in bounded portions.
//!
//! Batches of an uncommitted log are given to whoever needs them in the view they belong to: by the leader
//! in its view, and by a voter to the leader of the view that it voted for. A snapshot holds committed ops
//! only and is good for anybody; while there are commits, only a little of it leaves at a time.

use super::fetch::SNAPSHOT_WINDOW_BYTES;
use super::gifts::{Gift, Offer, Reader, SNAPSHOT_KEPT_NS};
use super::pace::{Meanwhile, PAUSE_NS};
use super::{Action, Replica, Role};
use crate::core::snapshot::SnapshotStream;
use crate::machine::StateMachine;
use crate::wire::message::{COPY_HEADER_BYTES, CopyPart, GetCopy};
use crate::wire::peer::PeerMessage;
use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, View};
use std::net::SocketAddr;
use std::num::NonZeroU64;

/// Between two looks whether more is written.
const LOOK_NS: u64 = 1_000_000;
/// The least that leaves at once while there are commits: some 25 MB/s.
const AT_ONCE_CHUNKS: u64 = 4;
/// A snapshot goes so many times as fast as the log behind it grows, which is kept only up to the snapshot's own size.
const AHEAD_OF_LOG: u64 = 3;
/// Batches that are looked at to know how fast that is.
const LOOK_BATCHES: usize = 256;

impl<M: StateMachine> Replica<M> {
    pub(super) fn on_get_state(&mut self, from: ReplicaId, view: View, after: OpNumber, upto: OpNumber) {
        let may = view == self.view
            && match &self.role {
                Role::Leader(_) => true,
                // What was voted for does not change while the vote stands (U6).
                Role::ViewChange(change) => change.voted && from == self.leader(),
                _ => false,
            };
        if !may {
            self.counters.ignored += 1;
            return;
        }
        self.note_help(from);
        self.donor.fetches(self.now, from, after);
        let oldest = self.log.first_op();
        if after.next() < oldest && after < self.log.last_op() {
            return self.outbox.send(from, PeerMessage::StateGone { view, oldest });
        }
        if let Some(last) = self.out_of_reach(from, after) {
            return self.outbox.send(from, PeerMessage::StateGone { view, oldest: last.next() });
        }
        let mut ops = 0;
        for entry in self.log.entries_from(after.next()) {
            if entry.first > upto || ops >= self.config.repair_ops {
                break;
            }
            ops += entry.last.0 - entry.first.0 + 1;
            let message = PeerMessage::NewState {
                view,
                ordered_in: entry.view,
                first: entry.first,
                last: entry.last,
                payload: entry.payload.clone(),
            };
            self.outbox.send(from, message);
        }
    }

    pub(super) fn on_get_snapshot(&mut self, from: ReplicaId, op: OpNumber, offset: u64) {
        if matches!(self.role, Role::Recovering(_) | Role::Stopped) {
            self.counters.ignored += 1;
            return;
        }
        self.note_help(from);
        // What follows the snapshot must still be in the log, and must reach that member. Whoever reads one already goes on.
        let beyond_reach = if offset == 0 { self.last_out_of_reach(from) } else { OpNumber(0) };
        let oldest = self.log.first_op().max(beyond_reach.next());
        let is_useful = |gift: &Gift| gift.op.next() >= oldest && (op == gift.op || !gift.forgot(0));
        let now = self.now;
        match self.gift(Reader::Member(from), is_useful) {
            Offer::None => {}
            Offer::Later(op) => self.have_wait(from, op),
            Offer::Gift(gift) => {
                let total_bytes = gift.bytes.as_ref().map_or(0, SnapshotStream::total_bytes);
                let offset = if op == gift.op { offset } else { 0 };
                if std::mem::replace(&mut gift.read_at, offset) != offset {
                    gift.moved_at = now;
                }
                gift.owed = offset..total_bytes.min(offset.saturating_add(SNAPSHOT_WINDOW_BYTES));
                self.give();
                let silent = |gift: &&Gift| gift.to == Reader::Member(from) && gift.is_silent(now);
                if let Some(op) = self.donor.gifts.iter().find(silent).map(|gift| gift.op) {
                    self.have_wait(from, op);
                }
            }
        }
    }

    /// A member hears that its snapshot is on its way, by an empty part.
    fn have_wait(&mut self, member: ReplicaId, op: OpNumber) {
        let (view, total_bytes, offset, bytes) = (self.view, 0, 0, Bytes::new());
        self.outbox.send(member, PeerMessage::SnapshotChunk { view, op, total_bytes, offset, bytes });
    }

    /// Sends what is owed and due.
    fn give(&mut self) {
        let (now, view) = (self.now, self.view);
        for gift in &mut self.donor.gifts {
            let (Reader::Member(to), Some(stream)) = (gift.to, &mut gift.bytes) else { continue };
            let chunk_bytes = self.reach.chunk_bytes(self.config.me, to) as u64;
            if gift.owed.is_empty() || now < gift.next_at {
                continue;
            }
            let (before, mut upto, mut pause_ns) = (gift.owed.start, gift.owed.end, 0);
            self.donor.rate = None;
            if let Some(Meanwhile { after, ns }) = gift.pace.look(now, self.commit) {
                let entries = self.log.entries_from(after.next().max(self.log.first_op()));
                let grown: u64 = entries.take(LOOK_BATCHES).map(|entry| entry.payload.len() as u64).sum();
                let (least, wanted) = (AT_ONCE_CHUNKS * chunk_bytes, AHEAD_OF_LOG * grown);
                if self.donor.device_paces {
                    let rate = |bytes: u64, ns: u64| bytes * 1_000_000_000 / ns.max(1);
                    self.donor.rate = NonZeroU64::new(rate(least, PAUSE_NS).max(rate(wanted, ns)));
                } else {
                    upto = upto.min(before + least.max(wanted).next_multiple_of(chunk_bytes));
                    pause_ns = PAUSE_NS;
                }
            }
            while gift.owed.start < upto {
                let offset = gift.owed.start;
                let Some(bytes) = stream.portion(offset, chunk_bytes.min(upto - offset) as usize) else {
                    if offset >= stream.begin() {
                        gift.moved_at = now;
                    }
                    break;
                };
                gift.owed.start += bytes.len() as u64;
                let (op, total_bytes) = (gift.op, stream.total_bytes());
                self.outbox.send(to, PeerMessage::SnapshotChunk { view, op, total_bytes, offset, bytes });
            }
            if gift.owed.start > before {
                gift.given_at = now;
            }
            gift.next_at = now + if gift.owed.start < upto { LOOK_NS } else { pause_ns };
        }
    }

    /// Whether the device spreads snapshots over time, at [`Self::transfer_bytes_per_s`], and not this replica.
    pub(crate) fn leave_pace_to_device(&mut self, device_paces: bool) {
        (self.donor.device_paces, self.donor.rate) = (device_paces, None);
    }

    /// `None`: as fast as it can.
    pub(crate) fn transfer_bytes_per_s(&self) -> Option<NonZeroU64> {
        self.donor.rate
    }

    /// The snapshot that somebody reads, if it is one that he can use; else another one is begun.
    fn gift(&mut self, to: Reader, is_useful: impl Fn(&Gift) -> bool) -> Offer<'_> {
        let now = self.now;
        let is_broken = |gift: &Gift| gift.bytes.as_ref().is_some_and(SnapshotStream::is_broken);
        self.donor.gifts.retain(|gift| gift.to != to || (is_useful(gift) && !is_broken(gift)));
        let mut at = self.donor.gifts.iter().position(|gift| gift.to == to).unwrap_or(self.donor.gifts.len());
        if at == self.donor.gifts.len() {
            if !self.may_encode() {
                return Offer::None;
            }
            if let Reader::Member(member) = to {
                // The group may need it more than one without a vote. Who yields begins again.
                let electorate = self.electorate();
                let yields = |gift: &Gift| match gift.to {
                    Reader::Member(other) => {
                        gift.is_stalled(now) || (electorate.has(member) && !electorate.has(other))
                    }
                    Reader::Client(_) => false,
                };
                self.donor.gifts.retain(|gift| gift.is_written() || !yields(gift));
            }
            // A copy of the state for one member and one client at a time: there is no more room for them.
            if self.donor.gifts.iter().any(|gift| gift.to.is_client() == to.is_client() && !gift.is_written())
            {
                return Offer::Later(self.applied);
            }
            let mut snapshot = self.service.snapshot(self.applied);
            snapshot.in_parts = true;
            self.outbox.push(Action::EncodeSnapshot(Box::new(snapshot)));
            at = self.donor.gifts.len();
            self.donor.gifts.push(Gift::new(now, to, self.applied));
        }
        let gift = &mut self.donor.gifts[at];
        gift.used_at = now;
        Offer::Gift(gift)
    }

    /// A client makes a copy of the state.
    pub fn on_get_copy(&mut self, now: u64, from: SocketAddr, question: GetCopy) {
        self.advance(now);
        let GetCopy { nonce, op, oldest, offset, bytes: room } = question;
        if matches!(self.role, Role::Forming(_) | Role::Recovering(_) | Role::Stopped) {
            self.counters.ignored += 1;
            return;
        }
        let room = room.min(self.config.payload_bytes_max).saturating_sub(COPY_HEADER_BYTES);
        let is_useful =
            |gift: &Gift| (gift.op == op && !gift.forgot(offset)) || (gift.op >= oldest && !gift.forgot(0));
        let offer =
            if oldest <= self.applied { self.gift(Reader::Client(from), is_useful) } else { Offer::None };
        if let Offer::Gift(gift) = offer
            && let Some(stream) = &mut gift.bytes
        {
            let offset = if gift.op == op { offset } else { 0 };
            if let Some(bytes) = stream.portion(offset, room) {
                gift.given_at = now;
                let (op, total_bytes) = (gift.op, stream.total_bytes());
                let part = CopyPart { nonce, op, total_bytes, offset, bytes: &bytes };
                return self.outbox.message(from, COPY_HEADER_BYTES + bytes.len(), |out| part.encode(out));
            }
            if !gift.is_silent(now) {
                // It is asked for again, and will be written by then.
                return;
            }
        }
        let wait = CopyPart { nonce, op: self.applied, total_bytes: 0, offset: 0, bytes: &[] };
        self.outbox.message(from, COPY_HEADER_BYTES, |out| wait.encode(out));
    }

    /// Members that were given a snapshot lately, and the op that they are known to get to by it.
    pub(crate) fn fetchers(&self) -> impl Iterator<Item = (ReplicaId, OpNumber)> {
        self.donor.gifts.iter().filter_map(|gift| match gift.to {
            Reader::Member(member) => Some((member, gift.holds)),
            Reader::Client(_) => None,
        })
    }

    /// A leader whose quorum depends on one that misses much does not step down while that one gets it.
    fn note_help(&mut self, member: ReplicaId) {
        if self.votes(member)
            && let Role::Leader(leader) = &mut self.role
        {
            leader.helped(member);
        }
    }

    /// The snapshots that are waited for will not come: the machine could not write its state down. The replica goes on, and tries it
    /// again later.
    pub fn on_snapshot_failed(&mut self, now: u64) {
        self.advance(now);
        self.donor.gifts.retain(|gift| gift.bytes.is_some());
        self.donor.again_at = now + SNAPSHOT_KEPT_NS;
        self.no_snapshot_to_store();
    }

    /// Whether a snapshot may be tried now.
    pub(super) fn may_encode(&self) -> bool {
        self.applied > OpNumber(0) && self.now >= self.donor.again_at
    }

    /// The encoded snapshot of the state after `op`.
    pub fn on_snapshot(&mut self, now: u64, op: OpNumber, bytes: Bytes) {
        self.on_snapshot_stream(now, op, SnapshotStream::whole(&bytes));
        self.store_snapshot(op, bytes);
    }

    /// The snapshot of the state after `op`, while it is written, for the first one who waits for it.
    pub fn on_snapshot_stream(&mut self, now: u64, op: OpNumber, bytes: SnapshotStream) {
        self.advance(now);
        if let Some(gift) = self.donor.gifts.iter_mut().find(|gift| gift.op == op && gift.bytes.is_none()) {
            (gift.bytes, gift.moved_at) = (Some(bytes), now);
        }
    }

    pub(super) fn donor_tick(&mut self) {
        let now = self.now;
        self.donor.gifts.retain(|gift| now < gift.kept_until());
        self.give();
    }
}
