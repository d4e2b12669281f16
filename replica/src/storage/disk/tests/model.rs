//! A reference model of the storage's contents, and test fixtures.

use std::io::{self, Write};
use std::sync::Arc;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, View};

use crate::core::log::LogEntry;
use crate::core::service::Service;
use crate::core::snapshot::Snapshot;
use crate::machine::Image;
use crate::storage::disk::{Stepper, segment};
use crate::storage::files::SimFiles;
use crate::storage::whole::{self, open_stepped};
use crate::storage::{Opened, StorageError};
use crate::test_store::Store;

pub(super) const ID: ReplicaId = ReplicaId(2);
pub(super) const HASH: u64 = 0x0123_4567_89ab_cdef;
/// A small segment size, so that segments rotate often.
pub(super) const SEGMENT_BYTES: u64 = 1500;

pub(super) fn open(files: &SimFiles) -> Result<(Opened, Stepper), StorageError> {
    open_stepped(Arc::new(files.clone()), ID, HASH, true, SEGMENT_BYTES)
}

/// A segment without its padding. The last payload must not end in the padding byte.
pub(super) fn unpadded(bytes: &[u8]) -> &[u8] {
    let end = bytes.iter().rposition(|byte| *byte != segment::PADDING).map_or(0, |last| last + 1);
    &bytes[..end.max(segment::HEADER_BYTES)]
}

/// Returns a batch of ops `first..=last` whose contents depend on `nonce`.
pub(super) fn batch(first: u64, last: u64, nonce: u64) -> LogEntry {
    let length = (nonce as usize * 37) % 300;
    let payload = nonce.to_le_bytes().into_iter().cycle().take(8 + length).collect();
    LogEntry { view: View(nonce % 7), first: OpNumber(first), last: OpNumber(last), payload }
}

/// Returns a snapshot at `op` whose contents depend on `nonce`.
pub(super) fn snapshot_at(op: u64, nonce: u64) -> Box<Snapshot> {
    whole::snapshot(OpNumber(op), format!("state {nonce} at {op} ").repeat(20).into())
}

/// Returns that snapshot's op and bytes.
pub(super) fn state_at(op: u64, nonce: u64) -> (OpNumber, Bytes) {
    (OpNumber(op), snapshot_at(op, nonce).encode())
}

/// Returns a snapshot at `op` that `write` encodes.
pub(super) fn snapshot_of(
    op: u64,
    write: impl Fn(&mut dyn Write) -> io::Result<()> + Send + Sync + 'static,
) -> Box<Snapshot> {
    let mut snapshot = Service::<Store>::new(8).snapshot(OpNumber(op));
    snapshot.image = Image::new(1, write);
    Box::new(snapshot)
}

/// The expected contents of the log at one point in time.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct LogModel {
    /// The last snapshot passed to `install`.
    pub(super) installed: Option<(OpNumber, Bytes)>,
    pub(super) batches: Vec<LogEntry>,
}

impl LogModel {
    pub(super) fn base(&self) -> u64 {
        self.installed.as_ref().map_or(0, |(op, _)| op.0)
    }

    pub(super) fn end(&self) -> u64 {
        self.batches.last().map_or(self.base(), |batch| batch.last.0)
    }

    /// Returns the last batch boundary at or before `op`.
    pub(super) fn boundary(&self, op: u64) -> u64 {
        self.batches.iter().rev().map(|b| b.last.0).find(|last| *last <= op).unwrap_or(self.base())
    }

    pub(super) fn append(&mut self, batch: LogEntry) {
        self.batches.push(batch);
    }

    /// Replaces the log after op `keep` with `entries`, and the log up to the snapshot's op with the snapshot.
    pub(super) fn install(&mut self, keep: u64, snapshot: Option<(OpNumber, Bytes)>, entries: &[LogEntry]) {
        self.batches.retain(|batch| batch.last.0 <= keep);
        if let Some((op, bytes)) = snapshot {
            self.batches.retain(|batch| batch.last > op);
            self.installed = Some((op, bytes));
        }
        self.batches.extend_from_slice(entries);
    }

    /// Returns whether the opened storage matches. Any of the local snapshots in `own` may replace a prefix of the log.
    pub(super) fn matches(&self, found: &Opened, own: &[(OpNumber, Bytes)]) -> bool {
        let base = found.snapshot.as_ref().map_or(OpNumber(0), |(op, _)| *op);
        let snapshot_known = found.snapshot == self.installed
            || (base.0 > self.base() && own.iter().any(|own| found.snapshot.as_ref() == Some(own)));
        let suffix: Vec<_> = self.batches.iter().filter(|batch| batch.last > base).collect();
        snapshot_known && base.0 <= self.end() && suffix == found.log.iter().collect::<Vec<_>>()
    }
}

/// Whether the state file did not fit. Unlike any other error, that leaves the storage usable.
pub(super) fn is_state_file_error(error: &StorageError) -> bool {
    let is_state_file = |path: &std::path::Path| path.to_string_lossy().contains(crate::storage::STATE_FILE);
    error.is_out_of_space() && matches!(error, StorageError::Io { path, .. } if is_state_file(path))
}
