//! Restores a snapshot into a new state machine while it arrives.
//!
//! [`StateMachine::restore`] pulls its input, so it runs on a thread that reads from a bounded queue. The replica waits while the queue
//! is full, and requests nothing meanwhile. It learns the outcome only by joining the thread, so the thread's timing never changes
//! what the core does.
//!
//! The receiver holds less than 13 MiB of encoded bytes: [`QUEUED_BYTES`], a request window of 4 MiB, and a few parts.
//! A machine without [`StateMachine::restores_concurrently`] is restored only when the whole snapshot is installed.

use std::any::Any;
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::{fmt, io, iter};

use bytes::Bytes;
use electrode::types::OpNumber;

use crate::core::service::Service;
use crate::core::snapshot::{PART_BYTES, Staged, Staging};
use crate::machine::{Maker, StateMachine, message_of};

/// Enough to keep receiving while the storage syncs.
const QUEUED_BYTES: usize = 8 << 20;
/// That of a main thread, because decoders recurse.
const STACK_BYTES: usize = 8 << 20;
const PART: u64 = PART_BYTES as u64;

/// A restored `Service`, whose type is erased so that the protocol's components need no type parameter.
type Outcome = Result<(Box<dyn Any + Send>, Box<dyn Staged>), String>;
type Restore = Box<dyn FnOnce(&mut dyn Iterator<Item = Vec<u8>>) -> Outcome + Send>;

/// Provides the state machine and the storage for each snapshot.
#[derive(Debug)]
pub struct Restorer<M> {
    pub machines: Maker<M>,
    pub staging: Staging,
    is_concurrent: bool,
}

impl<M: StateMachine> Restorer<M> {
    /// `current` is one of the `machines`.
    pub fn new(machines: Maker<M>, current: &M) -> Self {
        Self { machines, staging: Staging::default(), is_concurrent: current.restores_concurrently() }
    }

    pub fn start(&self, op: OpNumber, total_bytes: u64, client_sessions_max: usize) -> IncomingSnapshot {
        let (machines, mut staged) = (self.machines.clone(), self.staging.begin());
        let restore = move |parts: &mut dyn Iterator<Item = Vec<u8>>| -> Outcome {
            let parts = parts.inspect(|part| staged.write(part));
            match Service::restore_parts(machines.make(), parts, total_bytes, client_sessions_max) {
                Ok((service, last)) if last == op => Ok((Box::new(service), staged)),
                Ok(_) => Err(format!("it does not end at the declared op {op}")),
                Err(error) => Err(error.to_string()),
            }
        };
        let is_abandoned = Arc::new(AtomicBool::new(false));
        let worker = if self.is_concurrent {
            let (queue, parts) = sync_channel(QUEUED_BYTES / PART_BYTES);
            let stop = Arc::clone(&is_abandoned);
            let run = move || restore(&mut parts.iter().take_while(|_| !stop.load(Ordering::Relaxed)));
            let thread = thread::Builder::new().name("restore".into()).stack_size(STACK_BYTES).spawn(run);
            Worker::Thread { queue, thread }
        } else {
            Worker::Deferred { bytes: Vec::new(), restore: Mutex::new(Box::new(restore)) }
        };
        let worker = Some(AssertUnwindSafe(worker));
        IncomingSnapshot { op, total_bytes, parts: BTreeMap::new(), released: 0, is_abandoned, worker }
    }
}

enum Worker {
    Thread {
        queue: SyncSender<Vec<u8>>,
        thread: io::Result<JoinHandle<Outcome>>,
    },
    /// The snapshot becomes a single part, so its checksum is verified first. The mutex only keeps the replica `Sync`.
    Deferred {
        bytes: Vec<u8>,
        restore: Mutex<Restore>,
    },
}

impl fmt::Debug for Worker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Worker")
    }
}

/// A snapshot that has no effect until [`Self::finish`]. Dropping it frees its state machine and its staged bytes.
#[derive(Debug)]
pub struct IncomingSnapshot {
    op: OpNumber,
    total_bytes: u64,
    /// The parts that are being reassembled, by offset.
    parts: BTreeMap<u64, Vec<u8>>,
    /// The bytes before this offset have gone to the worker.
    released: u64,
    is_abandoned: Arc<AtomicBool>,
    worker: Option<AssertUnwindSafe<Worker>>,
}

impl IncomingSnapshot {
    pub fn op(&self) -> OpNumber {
        self.op
    }

    /// Adds a chunk, with which everything before `received` has arrived. Waits while the queue is full.
    pub fn write(&mut self, offset: u64, chunk: &[u8], received: u64) {
        let (mut at, end) = (offset.max(self.released), self.total_bytes.min(offset + chunk.len() as u64));
        while at < end {
            let start = at - at % PART;
            let part = self
                .parts
                .entry(start)
                .or_insert_with(|| vec![0; PART.min(self.total_bytes - start) as usize]);
            let length = (end.min(start + PART) - at) as usize;
            part[(at - start) as usize..][..length]
                .copy_from_slice(&chunk[(at - offset) as usize..][..length]);
            at += length as u64;
        }
        // The last part waits for `finish`, so no work is spent on a small snapshot that is abandoned.
        while self.released + PART < received.min(self.total_bytes) {
            self.release_part();
        }
    }

    fn release_part(&mut self) {
        if let Some((worker, part)) = self.worker.as_deref_mut().zip(self.parts.remove(&self.released)) {
            match worker {
                // If the thread has failed, `finish` reports why.
                Worker::Thread { queue, .. } => drop(queue.send(part)),
                Worker::Deferred { bytes, .. } => bytes.extend(part),
            }
        }
        self.released += PART;
    }

    /// Waits for the verified state. The caller must install it, and pass the bytes on to the storage.
    pub fn finish<M: StateMachine>(mut self) -> Result<(Service<M>, Bytes), String> {
        self.release_part();
        let (service, staged) = self.join().expect("only `finish` and `drop` join")?;
        Ok((*service.downcast().expect("a replica has one type of state machine"), staged.commit(self.op)))
    }

    fn join(&mut self) -> Option<Outcome> {
        let (queue, thread) = match self.worker.take()?.0 {
            Worker::Thread { queue, thread } => (queue, thread),
            Worker::Deferred { .. } if self.is_abandoned.load(Ordering::Relaxed) => return None,
            Worker::Deferred { bytes, restore } => {
                return Some(restore.into_inner().ok()?(&mut iter::once(bytes)));
            }
        };
        drop(queue);
        Some(match thread.map(JoinHandle::join) {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(panic)) => Err(format!("the state machine panicked: {}", message_of(&*panic))),
            Err(error) => Err(format!("cannot start a thread: {error}")),
        })
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
        self.join();
    }
}

#[cfg(test)]
mod tests;
