//! Restores a snapshot into a new state machine while it arrives.
//!
//! [`StateMachine::restore`] blocks on its input, so it runs on a thread that reads from a bounded queue. The
//! replica requests no more data while the queue is full. It polls the thread, and never blocks on it.
//!
//! The receiver holds less than 13 MiB of encoded bytes: [`QUEUED_BYTES`], a request window of 4 MiB, and a few chunks.
//! A machine without [`StateMachine::restores_concurrently`] is restored only when the whole snapshot is installed.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::{fmt, io, iter};

use bytes::Bytes;
use electrode::types::OpNumber;

use crate::ambient::Consumer;
use crate::core::service::Service;
use crate::core::snapshot::{CHUNK_BYTES, StagedSnapshot, Staging};
use crate::machine::{Factory, STACK_BYTES, StateMachine, catch_app_panic, panic_message};
use crate::wire::info::Version;

/// The capacity of the restore thread's queue. It is enough to keep receiving while the storage syncs.
const QUEUED_BYTES: usize = 8 << 20;
const CHUNK_LEN: u64 = CHUNK_BYTES as u64;

/// A restored `Service`, whose type is erased so that the protocol's components need no type parameter.
type Outcome = Result<(Box<dyn Any + Send>, Box<dyn StagedSnapshot>), String>;
type Restore = Box<dyn FnOnce(&mut dyn Iterator<Item = Vec<u8>>) -> Outcome + Send>;

/// Provides the state machine and the storage for each snapshot.
#[derive(Debug)]
pub(crate) struct Restorer<M> {
    pub factory: Factory<M>,
    pub staging: Staging,
    pub is_concurrent: bool,
    abandoned_threads: Arc<AbandonedThreads>,
}

/// The threads of abandoned restores. They use the data directory, so they are joined when the replica is dropped.
#[derive(Debug, Default)]
struct AbandonedThreads(Mutex<Vec<JoinHandle<Outcome>>>);

impl Drop for AbandonedThreads {
    fn drop(&mut self) {
        self.0
            .get_mut()
            .into_iter()
            .flat_map(|threads| threads.drain(..))
            .for_each(|thread| drop(thread.join()));
    }
}

impl<M: StateMachine> Restorer<M> {
    /// Creates a restorer. `current`, a state machine from the same factory, determines whether restores may run concurrently.
    pub(crate) fn new(factory: Factory<M>, current: &M) -> Self {
        Self {
            factory,
            staging: Staging::default(),
            is_concurrent: current.restores_concurrently(),
            abandoned_threads: Arc::default(),
        }
    }

    pub(crate) fn start(
        &self,
        op: OpNumber,
        total_bytes: u64,
        client_sessions_max: usize,
    ) -> IncomingSnapshot {
        let (factory, staging, mut staged) =
            (self.factory.clone(), self.staging.clone(), self.staging.begin());
        let lacks_space = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&lacks_space);
        let check = move |fits: bool| {
            flag.fetch_or(!fits, Ordering::Relaxed);
            if fits { Ok(()) } else { Err("it does not fit on the volume".to_owned()) }
        };
        let restore = move |chunks: &mut dyn Iterator<Item = Vec<u8>>| -> Outcome {
            let mut machine = factory.make();
            let stages_checkpoint = machine.as_on_disk().is_some_and(|machine| machine.is_durable());
            let directories = machine.as_on_disk().map(|machine| Arc::clone(machine.directories()));
            // A state machine on disk writes files of about this size itself, so their space is only tried out.
            check(if stages_checkpoint {
                staging.begin().allocate(total_bytes)
            } else {
                staged.allocate(total_bytes)
            })?;
            let mut left = total_bytes;
            // The last chunk is stored before the machine gets it. A deferred restore, which may change resources that
            // the old machine shares, has only that chunk.
            let chunks = chunks.take_while(|chunk| {
                left = left.saturating_sub(chunk.len() as u64);
                stages_checkpoint || check(staged.write(chunk) && (left > 0 || staged.seal(op))).is_ok()
            });
            let explain = |error: String| {
                check(!directories.as_ref().is_some_and(|it| it.take_overflow())).err().unwrap_or(error)
            };
            let (mut service, last) =
                Service::restore_chunks(machine, chunks, total_bytes, client_sessions_max)
                    .map_err(|error| explain(error.to_string()))?;
            if last != op {
                return Err(format!("it does not end at the declared op {op}"));
            }
            if stages_checkpoint {
                let checkpoint =
                    service.checkpoint(op, Version::FIRST).map_err(|error| explain(error.to_string()))?;
                check(staged.write(&checkpoint.encode()) && staged.seal(op))?;
            }
            Ok((Box::new(service), staged))
        };
        let is_abandoned = Arc::new(AtomicBool::new(false));
        let worker = if self.is_concurrent {
            let stop = Arc::clone(&is_abandoned);
            let run = move |chunks: &mut dyn Iterator<Item = Vec<u8>>| {
                let is_wanted = || !stop.load(Ordering::Relaxed);
                let restored = restore(&mut chunks.take_while(|_| is_wanted()));
                if is_wanted() { restored } else { Err("the transfer was abandoned".into()) }
            };
            let thread = thread::Builder::new().name("restore".into()).stack_size(STACK_BYTES);
            Worker::Thread(Consumer::spawn(thread, QUEUED_BYTES / CHUNK_BYTES, run))
        } else {
            Worker::Deferred { bytes: Vec::new(), restore: Mutex::new(Box::new(restore)) }
        };
        let worker = Some(worker);
        IncomingSnapshot {
            op,
            total_bytes,
            chunks: BTreeMap::new(),
            released: 0,
            is_abandoned,
            lacks_space,
            worker,
            abandoned_threads: Arc::clone(&self.abandoned_threads),
        }
    }
}

enum Worker {
    Thread(io::Result<Consumer<Vec<u8>, Outcome>>),
    /// Buffers the whole snapshot, and restores it at install time after verifying its checksum. The mutex
    /// exists only to keep the replica `Sync`.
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
pub(crate) struct IncomingSnapshot {
    op: OpNumber,
    total_bytes: u64,
    /// The chunks that are being reassembled, by offset.
    chunks: BTreeMap<u64, Vec<u8>>,
    /// The bytes before this offset have gone to the worker.
    released: u64,
    is_abandoned: Arc<AtomicBool>,
    lacks_space: Arc<AtomicBool>,
    worker: Option<Worker>,
    abandoned_threads: Arc<AbandonedThreads>,
}

impl IncomingSnapshot {
    pub(crate) fn op(&self) -> OpNumber {
        self.op
    }

    /// Whether the restore has failed because the volume is full, so that further bytes are useless.
    pub(crate) fn lacks_space(&self) -> bool {
        self.lacks_space.load(Ordering::Relaxed)
    }

    /// Adds the bytes of one datagram.
    pub(crate) fn write(&mut self, offset: u64, fragment: &[u8]) {
        let (mut at, end) = (offset.max(self.released), self.total_bytes.min(offset + fragment.len() as u64));
        while at < end {
            let start = at - at % CHUNK_LEN;
            let chunk = self
                .chunks
                .entry(start)
                .or_insert_with(|| vec![0; CHUNK_LEN.min(self.total_bytes - start) as usize]);
            let length = (end.min(start + CHUNK_LEN) - at) as usize;
            chunk[(at - start) as usize..][..length]
                .copy_from_slice(&fragment[(at - offset) as usize..][..length]);
            at += length as u64;
        }
    }

    /// Passes the data before offset `received` to the worker. Returns false
    /// if the worker's queue is full, or if all data has arrived and [`Self::finish`] would still block.
    pub(crate) fn feed(&mut self, received: u64) -> bool {
        // Hold back the latest chunk, so that no work is wasted on a small snapshot that is later abandoned.
        while self.released + CHUNK_LEN < received.min(self.total_bytes) {
            if !self.release_chunk() {
                return false;
            }
        }
        received < self.total_bytes || (self.release_chunk() && self.close())
    }

    fn release_chunk(&mut self) -> bool {
        let Some(chunk) = self.chunks.remove(&self.released) else {
            self.released = self.total_bytes.min(self.released + CHUNK_LEN);
            return true;
        };
        // If the thread has failed, `finish` reports why.
        match self.worker.as_mut() {
            Some(Worker::Thread(Ok(thread))) => {
                if let Err(chunk) = thread.try_send(chunk) {
                    self.chunks.insert(self.released, chunk);
                    return false;
                }
            }
            Some(Worker::Deferred { bytes, .. }) => bytes.extend(chunk),
            _ => {}
        }
        self.released += CHUNK_LEN;
        true
    }

    /// Ends the thread's input. Returns whether no thread is left to wait for.
    fn close(&mut self) -> bool {
        let Some(Worker::Thread(Ok(thread))) = self.worker.as_mut() else { return true };
        thread.close()
    }

    /// Waits for the verified state, once. The caller must install it, and pass the bytes on to the storage.
    pub(crate) fn finish<M: StateMachine>(&mut self) -> Result<(Service<M>, Bytes), String> {
        let (service, staged) = self.join()?;
        let mut service: Service<M> = *service.downcast().expect("a replica has one type of state machine");
        service.on_disk().into_iter().for_each(|machine| machine.keep_files());
        Ok((service, staged.commit()))
    }

    fn join(&mut self) -> Outcome {
        match self.worker.take().expect("a snapshot is finished once") {
            Worker::Thread(Ok(thread)) => thread.join().unwrap_or_else(|panic| {
                Err(format!("the state machine panicked: {}", panic_message(&*panic)))
            }),
            Worker::Thread(Err(error)) => Err(format!("cannot start a thread: {error}")),
            Worker::Deferred { bytes, restore } => {
                let restore = restore.into_inner().expect("it is never locked");
                catch_app_panic(|| restore(&mut iter::once(bytes))).unwrap_or_else(Err)
            }
        }
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
        if let Some(Worker::Thread(Ok(thread))) = self.worker.take()
            && let Ok(mut abandoned_threads) = self.abandoned_threads.0.lock()
        {
            abandoned_threads.extend(thread.into_thread());
            abandoned_threads.retain(|thread| !thread.is_finished());
        }
    }
}

#[cfg(test)]
mod tests;
