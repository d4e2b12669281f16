//! The asynchronous `Ready`s that wait for the log's thread.
//!
//! A member syncs a small group itself, which saves two wake-ups and lets the next requests gather. It leaves a large one to the
//! log's thread, and meanwhile receives, replicates and applies.

use std::collections::VecDeque;
use std::io;
use std::sync::mpsc;
use std::task::Waker;

use raft::Ready;
use raft::eraftpb::{Entry, Message};

use super::storage::Log;
use crate::node::Result;

/// A group of at least this weight is large. Twice or eight times as much was slower.
const LARGE_GROUP_WEIGHT: usize = 32 << 10;
/// Handling an entry takes about as long as handling this many bytes.
const ENTRY_WEIGHT: usize = 512;

fn is_large(entries: &[Entry]) -> bool {
    entries.iter().map(|entry| entry.data.len() + ENTRY_WEIGHT).sum::<usize>() >= LARGE_GROUP_WEIGHT
}

struct Waiting {
    number: u64,
    needs_sync: bool,
    /// These may be sent once this `Ready` and all earlier ones are durable.
    messages: Vec<Message>,
}

pub struct Unsynced {
    readies: VecDeque<Waiting>,
    /// The log's thread reports one result for each `Ready` that needs a sync, in order.
    results: (mpsc::Sender<io::Result<()>>, mpsc::Receiver<io::Result<()>>),
    waker: Waker,
}

impl Unsynced {
    pub fn new(waker: Waker) -> Self {
        Self { readies: VecDeque::new(), results: mpsc::channel(), waker }
    }

    /// Returns whether the leader should hold these proposals, until more have arrived or its syncs have ended.
    pub fn holds(&self, proposals: &[Entry]) -> bool {
        !self.readies.is_empty() && !is_large(proposals)
    }

    /// Returns whether `ready` should go to the log's thread.
    pub fn takes(&self, ready: &Ready) -> bool {
        !self.readies.is_empty() || ready.must_sync() && is_large(ready.entries())
    }

    pub fn submit(&mut self, log: &mut Log, ready: &mut Ready) -> Result<()> {
        let (results, waker) = (self.results.0.clone(), self.waker.clone());
        let needs_sync = log.submit(ready, move |result| {
            // The member may have stopped.
            let _ = results.send(result);
            waker.wake();
        })?;
        let messages = ready.take_persisted_messages();
        self.readies.push_back(Waiting { number: ready.number(), needs_sync, messages });
        Ok(())
    }

    /// Returns the number of the last durable `Ready` and the messages that waited, if there is a new one.
    pub fn next_synced(&mut self) -> io::Result<Option<(u64, Vec<Message>)>> {
        let mut synced: Option<(u64, Vec<Message>)> = None;
        while let Some(first) = self.readies.front()
            && (!first.needs_sync || self.results.1.try_recv().ok().transpose()?.is_some())
            && let Some(Waiting { number, messages, .. }) = self.readies.pop_front()
        {
            let all = synced.get_or_insert_default();
            all.0 = number;
            all.1.extend(messages);
        }
        Ok(synced)
    }
}
