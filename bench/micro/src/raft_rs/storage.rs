//! The Raft log: in memory and, unless the durability is `memory`, in a file that is never compacted.

use std::collections::VecDeque;
use std::io;
use std::path::Path;

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState, Message, Snapshot};
use raft::{GetEntriesContext, RaftState, Ready, Storage, StorageError};

use super::Durability;
use crate::node::Result;
use crate::wal::{Record, Wal};

/// The interval between snapshots, and the number of applied entries that stay in memory.
const SNAPSHOT_ENTRIES: u64 = 8192;

pub struct Log {
    state: RaftState,
    snapshot: Snapshot,
    /// The log. As in etcd, the first entry is a dummy that holds the index and term of the last compacted entry.
    entries: VecDeque<Entry>,
    wal: Option<Wal<Message>>,
}

/// The changes of one `Ready`. They reuse the protobuf type `Message`, whose `to` field holds the vote.
impl Record for Message {
    fn encode(&self, out: &mut Vec<u8>) -> io::Result<()> {
        self.write_to_vec(out).map_err(io::Error::other)
    }
}

impl Log {
    pub fn open(dir: &Path, durability: Durability, voters: u64) -> Result<Self> {
        let state = RaftState::new(HardState::default(), (1..=voters, []).into());
        let mut log =
            Self { state, snapshot: Snapshot::default(), entries: [Entry::default()].into(), wal: None };
        let before_sync = match durability {
            Durability::Memory => return Ok(log),
            Durability::Process => None,
            Durability::Disk { before_sync } => Some(before_sync),
        };
        let (wal, records) = Wal::open(&dir.join("raft-log"), before_sync)?;
        for record in records {
            log.update(Message::parse_from_carllerche_bytes(&record)?);
        }
        Ok(Self { wal: Some(wal), ..log })
    }

    pub fn latest_snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Stores a `Ready`, and waits for its sync.
    pub fn persist(&mut self, ready: &mut Ready) -> Result<()> {
        let change = self.take_change(ready);
        if let Some(wal) = self.wal.as_ref().filter(|_| ready.must_sync()) {
            wal.write(&change)?;
        }
        self.update(change);
        Ok(())
    }

    /// Stores a `Ready`. Returns whether it needs a sync, after which the log's thread calls `on_sync`.
    pub fn submit(
        &mut self,
        ready: &mut Ready,
        on_sync: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> Result<bool> {
        let change = self.take_change(ready);
        let wal = self.wal.as_ref().filter(|_| ready.must_sync());
        let is_submitted = wal.map(|wal| wal.submit(change.clone(), on_sync)).transpose()?.is_some();
        self.update(change);
        Ok(is_submitted)
    }

    fn take_change(&self, ready: &mut Ready) -> Message {
        let HardState { term, vote, commit, .. } = *ready.hs().unwrap_or(&self.state.hard_state);
        let snapshot = (!ready.snapshot().is_empty()).then(|| ready.snapshot().clone()).into();
        Message {
            term,
            to: vote,
            commit,
            snapshot,
            entries: ready.take_entries().into(),
            ..Message::default()
        }
    }

    fn update(&mut self, change: Message) {
        self.state.hard_state =
            HardState { term: change.term, vote: change.to, commit: change.commit, ..HardState::default() };
        if let Some(snapshot) = change.snapshot.into_option() {
            let metadata = snapshot.get_metadata();
            self.entries = [Entry { index: metadata.index, term: metadata.term, ..Entry::default() }].into();
            self.snapshot = snapshot;
        }
        if let Some(first) = change.entries.first() {
            self.entries.truncate((first.index - self.compacted_index()) as usize);
        }
        self.entries.extend(change.entries.into_vec());
    }

    pub fn compact(&mut self, applied: u64, encode: impl FnOnce() -> Bytes) -> Result<()> {
        if applied >= self.snapshot.get_metadata().index + SNAPSHOT_ENTRIES {
            let (term, metadata) = (self.term(applied)?, self.snapshot.mut_metadata());
            (metadata.index, metadata.term) = (applied, term);
            metadata.set_conf_state(self.state.conf_state.clone());
            self.snapshot.data = encode();
        }
        self.entries.drain(..applied.saturating_sub(self.compacted_index() + SNAPSHOT_ENTRIES) as usize);
        Ok(())
    }

    fn compacted_index(&self) -> u64 {
        self.entries[0].index
    }

    fn position(&self, index: u64) -> raft::Result<usize> {
        Ok(index.checked_sub(self.compacted_index()).ok_or(StorageError::Compacted)? as usize)
    }
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.state.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let mut entries =
            self.entries.range(self.position(low - 1)? + 1..self.position(high)?).cloned().collect();
        raft::util::limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        Ok(self.entries.get(self.position(index)?).ok_or(StorageError::Unavailable)?.term)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.compacted_index() + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.compacted_index() + self.entries.len() as u64 - 1)
    }

    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        Ok(self.snapshot.clone())
    }
}
