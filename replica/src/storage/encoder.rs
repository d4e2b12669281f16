//! Encodes snapshots off the driver's thread.

use bytes::Bytes;
use electrode::types::OpNumber;
use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};

use crate::core::snapshot::{Snapshot, SnapshotStream};
use crate::machine::panic_message;
use crate::platform::lower_thread_priority;

/// Encodes snapshots in the background.
pub trait Encoder: Send {
    /// Starts to encode a snapshot into memory.
    fn encode(&mut self, snapshot: Box<Snapshot>);

    /// Takes an encoded snapshot, with its op.
    fn take(&mut self) -> Option<(OpNumber, Bytes)>;

    /// Starts to encode a snapshot as a stream of chunks.
    fn write(&mut self, snapshot: Box<Snapshot>) {
        self.encode(snapshot);
    }

    /// Takes a stream that has started, with its op.
    fn take_stream(&mut self) -> Option<(OpNumber, SnapshotStream)> {
        None
    }

    /// Takes the reason why a snapshot has failed.
    fn failure(&mut self) -> Option<String> {
        None
    }
}

/// Spawns a thread per snapshot, as there is rarely more than one at a time.
#[derive(Debug)]
pub struct ThreadEncoder {
    done: Receiver<EncodeResult>,
    sender: Sender<EncodeResult>,
    in_memory: VecDeque<(OpNumber, Bytes)>,
    streams: VecDeque<(OpNumber, SnapshotStream)>,
    failure: Option<String>,
}

#[derive(Debug)]
enum EncodeResult {
    InMemory(OpNumber, Bytes),
    Stream(OpNumber, SnapshotStream),
    Failed(String),
}

impl Default for ThreadEncoder {
    fn default() -> Self {
        let (sender, done) = channel();
        Self { done, sender, in_memory: VecDeque::new(), streams: VecDeque::new(), failure: None }
    }
}

impl ThreadEncoder {
    /// Runs `work` on a low-priority thread. Its result is dropped if the replica has stopped.
    fn run(&self, work: impl FnOnce(&Sender<EncodeResult>) -> io::Result<()> + Send + 'static) {
        let sender = self.sender.clone();
        std::thread::spawn(move || {
            lower_thread_priority();
            let failure = match catch_unwind(AssertUnwindSafe(|| work(&sender))) {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error.to_string(),
                Err(panic) => panic_message(&*panic),
            };
            let _ = sender.send(EncodeResult::Failed(failure));
        });
    }

    fn collect_results(&mut self) {
        for done in self.done.try_iter() {
            match done {
                EncodeResult::InMemory(op, bytes) => self.in_memory.push_back((op, bytes)),
                EncodeResult::Stream(op, stream) => self.streams.push_back((op, stream)),
                EncodeResult::Failed(reason) => self.failure = Some(reason),
            }
        }
    }
}

impl Encoder for ThreadEncoder {
    fn encode(&mut self, snapshot: Box<Snapshot>) {
        self.run(move |done| {
            let (op, bytes) = (snapshot.op(), snapshot.encode_verified()?);
            let _ = done.send(EncodeResult::InMemory(op, bytes));
            Ok(())
        });
    }

    fn take(&mut self) -> Option<(OpNumber, Bytes)> {
        self.collect_results();
        self.in_memory.pop_front()
    }

    fn write(&mut self, snapshot: Box<Snapshot>) {
        self.run(move |done| {
            let on_start = |stream| {
                let _ = done.send(EncodeResult::Stream(snapshot.op(), stream));
            };
            snapshot.write(on_start)
        });
    }

    fn take_stream(&mut self) -> Option<(OpNumber, SnapshotStream)> {
        self.streams.pop_front()
    }

    fn failure(&mut self) -> Option<String> {
        self.failure.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::service::Service;
    use crate::machine::Image;
    use crate::test_store::Store;

    /// Encodes a snapshot whose image calls `write`.
    fn encode_with(write: fn() -> std::io::Result<()>) -> Result<OpNumber, String> {
        let mut snapshot = Service::<Store>::new(8).snapshot(OpNumber(3));
        snapshot.image = Image::new(0, move |_| write());
        let mut encoder = ThreadEncoder::default();
        encoder.encode(Box::new(snapshot));
        loop {
            match (encoder.take(), encoder.failure()) {
                (Some((op, _)), None) => return Ok(op),
                (None, Some(reason)) => return Err(reason),
                _ => std::thread::yield_now(),
            }
        }
    }

    #[test]
    fn errors_and_panics_are_reported() {
        assert_eq!(encode_with(|| Ok(())), Ok(OpNumber(3)));
        assert_eq!(
            encode_with(|| Err(std::io::Error::other("a map with odd keys"))),
            Err("a map with odd keys".into())
        );
        assert_eq!(encode_with(|| panic!("a lock is poisoned")), Err("a lock is poisoned".into()));
    }
}
