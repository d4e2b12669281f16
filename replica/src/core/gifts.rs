//! The snapshots that are being given away. Each is written elsewhere (`Action::EncodeSnapshot`), for the one who asked, and no
//! further ahead than he reads.

use super::NEVER;
use super::pace::Pace;
use crate::core::snapshot::SnapshotStream;
use electrode::types::{OpNumber, ReplicaId};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::ops::Range;

/// A snapshot that its reader did not ask for during this time is dropped.
pub(super) const SNAPSHOT_KEPT_NS: u64 = 10_000_000_000;
/// What a slow member takes to take over a MiB of state.
const RESTORE_MIB_NS: u64 = 50_000_000;
/// A member that reads no further for so long leaves its turn to one that waits.
const STALLED_NS: u64 = 3_000_000_000;
/// Who gets nothing for so long, because nothing is written, is told to wait.
const SILENCE_NS: u64 = 50_000_000;

/// Who reads a snapshot.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Reader {
    Member(ReplicaId),
    Client(SocketAddr),
}

impl Reader {
    pub(super) fn is_client(self) -> bool {
        matches!(self, Self::Client(_))
    }
}

/// What somebody who wants a snapshot gets.
pub(super) enum Offer<'a> {
    Gift(&'a mut Gift),
    /// One of at least this op, when others have theirs.
    Later(OpNumber),
    None,
}

/// A snapshot on its way to somebody.
#[derive(Debug)]
pub(super) struct Gift {
    pub(super) to: Reader,
    pub(super) op: OpNumber,
    /// What comes after this is wanted from the log: the snapshot's op, and later what was fetched behind it.
    pub(super) holds: OpNumber,
    /// `None`: it is not written yet.
    pub(super) bytes: Option<SnapshotStream>,
    /// What a member asked for and has not been sent yet.
    pub(super) owed: Range<u64>,
    /// Not before this more is sent.
    pub(super) next_at: u64,
    pub(super) pace: Pace,
    pub(super) used_at: u64,
    /// When something of it was given last.
    pub(super) given_at: u64,
    /// The offset that a member asked for last.
    pub(super) read_at: u64,
    /// When that changed last, or the member had to wait for the writer.
    pub(super) moved_at: u64,
}

/// The snapshots that are being given away.
#[derive(Debug, Default)]
pub(super) struct Donor {
    pub(super) gifts: Vec<Gift>,
    /// The last one could not be written: not before this is it tried again.
    pub(super) again_at: u64,
    /// What is asked for leaves in one go, and the device is to spread it at this rate, in bytes a second.
    pub(super) device_paces: bool,
    pub(super) rate: Option<NonZeroU64>,
}

impl Donor {
    pub(super) fn deadline(&self) -> u64 {
        let deadline = |gift: &Gift| {
            let next_at = if gift.owed.is_empty() { NEVER } else { gift.next_at };
            next_at.min(gift.kept_until())
        };
        self.gifts.iter().map(deadline).min().unwrap_or(NEVER)
    }

    /// Length of the longest one, about that of the state where it is not known yet.
    pub(super) fn snapshot_bytes(&self, state_bytes: u64) -> usize {
        let length = |gift: &Gift| gift.bytes.as_ref().map_or(state_bytes, SnapshotStream::total_bytes);
        self.gifts.iter().map(length).max().map_or(0, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX))
    }

    /// Ops after this one are wanted behind the snapshots. A client wants none.
    pub(super) fn keeps_after(&self) -> Option<OpNumber> {
        self.gifts.iter().filter(|gift| !gift.to.is_client()).map(|gift| gift.holds).min()
    }

    /// A member fetches the log after `have`. Who had a snapshot needs the rest as well; one that it left unread is not kept for that.
    pub(super) fn fetches(&mut self, now: u64, member: ReplicaId, have: OpNumber) {
        let was_read = |gift: &&mut Gift| gift.to == Reader::Member(member) && gift.is_written();
        if let Some(gift) = self.gifts.iter_mut().find(was_read) {
            (gift.holds, gift.used_at) = (gift.holds.max(have), now);
        }
    }
}

impl Gift {
    pub(super) fn new(now: u64, to: Reader, op: OpNumber) -> Self {
        Self {
            to,
            op,
            holds: op,
            bytes: None,
            owed: 0..0,
            next_at: 0,
            pace: Pace::default(),
            used_at: now,
            given_at: now,
            read_at: 0,
            moved_at: now,
        }
    }

    /// Whether its member is gone, cannot hear, or has no need of it any more.
    pub(super) fn is_stalled(&self, now: u64) -> bool {
        self.bytes.is_some() && now >= self.moved_at + STALLED_NS
    }

    /// A member is silent while it takes a state over, and needs the log behind it then.
    pub(super) fn kept_until(&self) -> u64 {
        let is_taken_over = !self.to.is_client() && self.is_written() && self.holds == self.op;
        let bytes = self.bytes.as_ref().filter(|_| is_taken_over).map_or(0, SnapshotStream::total_bytes);
        self.used_at + SNAPSHOT_KEPT_NS + (bytes >> 20) * RESTORE_MIB_NS
    }

    pub(super) fn is_written(&self) -> bool {
        self.bytes.as_ref().is_some_and(SnapshotStream::is_written)
    }

    /// Whether its reader has waited long for something to be written.
    pub(super) fn is_silent(&self, now: u64) -> bool {
        self.bytes.is_none() || now >= self.given_at + SILENCE_NS
    }

    /// Whether what is there begins later.
    pub(super) fn forgot(&self, offset: u64) -> bool {
        self.bytes.as_ref().is_some_and(|stream| stream.begin() > offset)
    }
}
