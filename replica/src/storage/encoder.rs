//! Encoding snapshots away from the thread that commits.

use bytes::Bytes;
use electrode::types::OpNumber;
use std::collections::VecDeque;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};

use crate::core::snapshot::{Snapshot, SnapshotStream};
use crate::machine::message_of;
use crate::platform::lower_thread_priority;

/// Encodes snapshots while commits go on.
pub trait Encoder: Send {
    /// Begins to encode.
    fn encode(&mut self, snapshot: Box<Snapshot>);

    /// A snapshot that is done, with its op.
    fn take(&mut self) -> Option<(OpNumber, Bytes)>;

    /// Begins to write one for somebody who reads it in parts.
    fn write(&mut self, snapshot: Box<Snapshot>) {
        self.encode(snapshot);
    }

    /// One that is being written, with its op.
    fn take_stream(&mut self) -> Option<(OpNumber, SnapshotStream)> {
        None
    }

    /// Why one was not done: it will never come.
    fn failure(&mut self) -> Option<String> {
        None
    }
}

/// One thread each: there is seldom more than one.
#[derive(Debug)]
pub struct ThreadEncoder {
    done: Receiver<Done>,
    sender: Sender<Done>,
    whole: VecDeque<(OpNumber, Bytes)>,
    streams: VecDeque<(OpNumber, SnapshotStream)>,
    failure: Option<String>,
}

#[derive(Debug)]
enum Done {
    Whole(OpNumber, Bytes),
    Stream(OpNumber, SnapshotStream),
    Failed(String),
}

impl Default for ThreadEncoder {
    fn default() -> Self {
        let (sender, done) = channel();
        Self { done, sender, whole: VecDeque::new(), streams: VecDeque::new(), failure: None }
    }
}

impl ThreadEncoder {
    /// Does the work on a thread that leaves the CPU to all others. What it tells after the replica's end is heard by nobody.
    fn run(&self, work: impl FnOnce(&Sender<Done>) -> io::Result<()> + Send + 'static) {
        let sender = self.sender.clone();
        std::thread::spawn(move || {
            lower_thread_priority();
            let failure = match catch_unwind(AssertUnwindSafe(|| work(&sender))) {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error.to_string(),
                Err(panic) => message_of(&*panic),
            };
            let _ = sender.send(Done::Failed(failure));
        });
    }

    fn hear(&mut self) {
        for done in self.done.try_iter() {
            match done {
                Done::Whole(op, bytes) => self.whole.push_back((op, bytes)),
                Done::Stream(op, stream) => self.streams.push_back((op, stream)),
                Done::Failed(reason) => self.failure = Some(reason),
            }
        }
    }
}

impl Encoder for ThreadEncoder {
    fn encode(&mut self, snapshot: Box<Snapshot>) {
        self.run(move |done| {
            let (op, bytes) = (snapshot.op(), snapshot.encode_verified()?);
            let _ = done.send(Done::Whole(op, bytes));
            Ok(())
        });
    }

    fn take(&mut self) -> Option<(OpNumber, Bytes)> {
        self.hear();
        self.whole.pop_front()
    }

    fn write(&mut self, snapshot: Box<Snapshot>) {
        self.run(move |done| {
            let begin = |stream| {
                let _ = done.send(Done::Stream(snapshot.op(), stream));
            };
            snapshot.write(begin)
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

    /// What one that is written so comes to.
    fn encoded(write: fn() -> std::io::Result<()>) -> Result<OpNumber, String> {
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
    fn a_state_that_cannot_be_written_down_ends_nobody() {
        assert_eq!(encoded(|| Ok(())), Ok(OpNumber(3)));
        assert_eq!(
            encoded(|| Err(std::io::Error::other("a map with odd keys"))),
            Err("a map with odd keys".into())
        );
        assert_eq!(encoded(|| panic!("a lock is poisoned")), Err("a lock is poisoned".into()));
    }
}
