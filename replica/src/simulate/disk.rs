//! The disk of a machine.
//!
//! What is queued and not yet synced is partly there after a crash: any beginning of it. What storage promises
//! to be on disk is on disk; that the real one keeps this promise is for its own tests.

use bytes::Bytes;
use electrode::types::{OpNumber, View};
use fastrand::Rng;

use crate::core::log::LogEntry;
use crate::core::plant::{Plant, Plants};
use crate::core::snapshot::Snapshot;
use crate::core::{LogState, Past};
use crate::wire::batch::{self, BatchEntry};

/// What is on one disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    /// Incarnation of the first life here, once there was one.
    pub born: Option<u32>,
    /// Incarnation in which each member was first met.
    pub met: Vec<u32>,
    /// The last life here, and what is known of lives.
    pub incarnation: u32,
    pub past: Past,
    /// Current view and last normal view, once anything was promised (D3).
    pub state: Option<(View, View)>,
    pub snapshot: Option<(OpNumber, Bytes)>,
    pub log: Vec<LogEntry>,
    /// Last op that is safe.
    pub durable: OpNumber,
    /// Durability `disk`: the host lost power since the last start.
    pub lost_power: bool,
    /// The disk has dropped a synced batch at some time.
    pub has_lost_synced_data: bool,
    /// Last op that the sync under way will make safe.
    pub syncing: Option<OpNumber>,
    pub writing: Option<Writing>,
}

/// A snapshot on its way to the disk.
#[derive(Clone, Debug)]
pub(super) enum Writing {
    Encoded(OpNumber, Bytes),
    /// Encoded only at the end: what was committed meanwhile must not show in it.
    State(Box<Snapshot>),
}

impl Writing {
    pub(super) fn op(&self) -> OpNumber {
        match self {
            Self::Encoded(op, _) => *op,
            Self::State(snapshot) => snapshot.op(),
        }
    }
}

impl Disk {
    /// What a replica had in a group of the same name: another history, with members that began at other times.
    pub(super) fn of_the_past(node: usize, members: usize) -> Self {
        const BEGAN: u32 = 1_000_000;
        const FOUNDING: u64 = 1;
        let mut payload = Vec::new();
        batch::encode_header(FOUNDING, &mut payload);
        BatchEntry::NO_OP.encode(&mut payload);
        let (view, op) = (View(members as u64), OpNumber(1));
        let entry = LogEntry { view, first: op, last: op, payload: payload.into() };
        let met = (0..members).map(|member| if member == node { 0 } else { BEGAN }).collect();
        let mut past = Past::default();
        past.be_of(FOUNDING);
        Self { met, past, state: Some((view, view)), log: vec![entry], durable: op, ..Self::default() }
    }

    /// In place of one that is lost (D9).
    pub(super) fn of_replacement(number: u32) -> Self {
        let mut past = Past::default();
        past.lose_log();
        Self { born: Some(1 << 31 | number), past, ..Self::default() }
    }

    /// A life begins.
    pub(super) fn begin_life(&mut self, incarnation: u32) {
        self.born.get_or_insert(incarnation);
        self.past.begin_life(self.incarnation, incarnation);
        self.incarnation = incarnation;
    }

    /// Last op, safe or not.
    pub(super) fn end(&self) -> OpNumber {
        let snapshot = self.snapshot.as_ref().map_or(OpNumber(0), |(op, _)| *op);
        self.log.last().map_or(snapshot, |entry| entry.last.max(snapshot))
    }

    /// The process is gone: what was not safe is there up to some point.
    pub(super) fn crash(&mut self, rng: &mut Rng) {
        let safe = self.log.iter().take_while(|entry| entry.last <= self.durable).count();
        let kept = rng.usize(safe..=self.log.len());
        self.log.truncate(kept);
        self.durable = self.end();
        self.syncing = None;
        self.writing = None;
    }

    /// The last batch of the log cannot be read any more. Storage has noted how far it had synced, and so tells that from a torn end.
    pub(super) fn damage(&mut self, plants: Plants) {
        self.log.pop();
        self.durable = self.end();
        if !plants.has(Plant::S3) {
            self.past.lose_log();
        }
    }

    /// The same after a power loss that set the watermark back, so storage cannot tell whether the batch was acknowledged.
    pub(super) fn tear(&mut self) {
        self.log.pop();
        self.has_lost_synced_data = true;
        self.durable = self.end();
        self.past.degrade_log(LogState::Uncertain);
    }

    pub(super) fn put_snapshot(&mut self, op: OpNumber, bytes: Bytes) {
        if self.snapshot.as_ref().is_none_or(|(old, _)| op > *old) {
            self.log.retain(|entry| entry.last > op);
            self.snapshot = Some((op, bytes));
            self.durable = self.durable.max(op);
        }
    }
}
