//! The Raft log: in memory and, unless the durability is `memory`, in a file that is never compacted.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use bytes::{Buf, Bytes, BytesMut};
use protobuf::Message as _;
use raft::eraftpb::{Entry, HardState, Message, Snapshot};
use raft::{GetEntriesContext, RaftState, Ready, Storage, StorageError};

use super::Durability;
use crate::node::Result;

/// The interval between snapshots, and the number of applied entries that stay in memory.
const SNAPSHOT_ENTRIES: u64 = 8192;

pub struct Log {
    state: RaftState,
    snapshot: Snapshot,
    /// The log. As in etcd, the first entry is a dummy that holds the index and term of the last compacted entry.
    entries: VecDeque<Entry>,
    file: Option<File>,
    sync_writes: bool,
    /// Waits for an emulated disk before each sync.
    pub delay_sync: fn(),
}

pub fn put_frame(out: &mut Vec<u8>, body: &[u8]) {
    out.extend((body.len() as u32).to_le_bytes());
    out.extend_from_slice(body);
}

pub fn take_frame(input: &mut BytesMut) -> Option<Bytes> {
    let length = u32::from_le_bytes(*input.first_chunk()?) as usize;
    (4 + length <= input.len()).then(|| {
        input.advance(4);
        input.split_to(length).freeze()
    })
}

impl Log {
    pub fn open(dir: &Path, durability: Durability, voters: u64) -> Result<Self> {
        let state = RaftState::new(HardState::default(), (1..=voters, []).into());
        let (entries, sync_writes) = ([Entry::default()].into(), durability == Durability::Disk);
        let mut log = Self {
            state,
            snapshot: Snapshot::default(),
            entries,
            file: None,
            sync_writes,
            delay_sync: || {},
        };
        if durability != Durability::Memory {
            let path = dir.join("raft-log");
            let file = File::options().create(true).append(true).open(&path)?;
            let mut rest = BytesMut::from(Bytes::from(std::fs::read(path)?));
            while let Some(frame) = take_frame(&mut rest) {
                log.update(Message::parse_from_carllerche_bytes(&frame)?);
            }
            file.set_len(file.metadata()?.len() - rest.len() as u64)?;
            log.file = Some(file);
        }
        Ok(log)
    }

    pub fn latest_snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Stores a `Ready` as one frame. The frame reuses the protobuf type `Message`, whose `to` field holds the vote.
    pub fn persist(&mut self, ready: &mut Ready) -> Result<()> {
        let HardState { term, vote, commit, .. } = *ready.hs().unwrap_or(&self.state.hard_state);
        let snapshot = (!ready.snapshot().is_empty()).then(|| ready.snapshot().clone()).into();
        let change = Message {
            term,
            to: vote,
            commit,
            snapshot,
            entries: ready.take_entries().into(),
            ..Message::default()
        };
        if let Some(file) = self.file.as_mut().filter(|_| ready.must_sync()) {
            let mut frame = Vec::new();
            put_frame(&mut frame, &change.write_to_bytes()?);
            file.write_all(&frame)?;
            if self.sync_writes {
                (self.delay_sync)();
                file.sync_data()?;
            }
        }
        self.update(change);
        Ok(())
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
