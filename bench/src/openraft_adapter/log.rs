//! A member's log and vote. Reads are served from memory; writes can also go to a write-ahead log.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use microbench::wal::{self, Wal};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{EntryPayload, LogIdOptionExt, RaftLogReader};
use paxos_demo::lab::sync_delay;
use serde::Serialize;

use super::Types;
use super::frames::encode;

/// Soft size limit of an AppendEntries request, which its last entry may exceed. The limit lets a follower
/// sync one request while the next arrives.
const REQUEST_BYTES: usize = 1 << 20;

#[derive(Serialize)]
enum Record {
    Entries(Vec<EntryOf<Types>>),
    Vote(VoteOf<Types>),
    TruncateAfter(Option<LogIdOf<Types>>),
}

impl wal::Record for Record {
    fn encode(&self, out: &mut Vec<u8>) -> io::Result<()> {
        encode(self, out).map(drop)
    }
}

#[derive(Clone, Default)]
pub struct Log {
    memory: Arc<Mutex<Memory>>,
    wal: Option<Arc<Wal<Record>>>,
}

#[derive(Default)]
struct Memory {
    vote: Option<VoteOf<Types>>,
    purged: Option<LogIdOf<Types>>,
    /// The entries after `purged`.
    entries: VecDeque<EntryOf<Types>>,
}

impl Memory {
    /// Converts a log index to a position in `entries`, clamped to its length.
    fn position(&self, index: u64) -> usize {
        (index.saturating_sub(self.purged.next_index()) as usize).min(self.entries.len())
    }

    fn range(&self, range: impl RangeBounds<u64>) -> impl Iterator<Item = &EntryOf<Types>> {
        let begin = match range.start_bound() {
            Bound::Included(index) => self.position(*index),
            Bound::Excluded(index) => self.position(index + 1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => self.position(index + 1),
            Bound::Excluded(index) => self.position(*index),
            Bound::Unbounded => self.entries.len(),
        };
        self.entries.range(begin..end.max(begin))
    }
}

impl Log {
    /// Creates a log that syncs to a new file.
    pub fn on_disk(path: &Path) -> io::Result<Self> {
        // A member cannot restart, so it must not find a log.
        File::create_new(path)?;
        let (wal, _) = Wal::open(path, Some(sync_delay::wait))?;
        Ok(Self { memory: Arc::default(), wal: Some(Arc::new(wal)) })
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().expect("the lock is not poisoned")
    }

    async fn persist(&self, record: Record) -> io::Result<()> {
        let Some(wal) = &self.wal else { return Ok(()) };
        let (sender, synced) = tokio::sync::oneshot::channel();
        wal.submit(record, |result| drop(sender.send(result)))?;
        synced.await.map_err(io::Error::other)?
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64>>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        Ok(self.memory().range(range).cloned().collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<EntryOf<Types>>> {
        let mut bytes = 0;
        let fits = |entry: &&EntryOf<Types>| {
            let has_room = bytes < REQUEST_BYTES;
            if let EntryPayload::Normal(command) = &entry.payload {
                bytes += command.0.len();
            }
            has_room
        };
        Ok(self.memory().range(start..end).take_while(fits).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.memory().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let memory = self.memory();
        let last_log_id = memory.entries.back().map(|entry| entry.log_id).or(memory.purged);
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.memory().vote = Some(*vote);
        self.persist(Record::Vote(*vote)).await
    }

    /// Returns before the sync, so that the leader replicates while it syncs.
    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>>,
    {
        let Some(wal) = &self.wal else {
            self.memory().entries.extend(entries);
            flushed.io_completed(Ok(()));
            return Ok(());
        };
        let entries = Vec::from_iter(entries);
        self.memory().entries.extend(entries.iter().cloned());
        wal.submit(Record::Entries(entries), |result| flushed.io_completed(result))
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.persist(Record::TruncateAfter(last)).await?;
        let mut memory = self.memory();
        let position = memory.position(last.next_index());
        memory.entries.truncate(position);
        Ok(())
    }

    async fn purge(&mut self, last: LogIdOf<Types>) -> io::Result<()> {
        let mut memory = self.memory();
        let position = memory.position(last.index + 1);
        memory.entries.drain(..position);
        memory.purged = Some(last);
        Ok(())
    }
}
