//! Encodes snapshots off the driver's thread.

use electrode::types::OpNumber;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};

use crate::core::snapshot::{Snapshot, SnapshotStream};
use crate::machine::panic_message;
use crate::platform::lower_thread_priority;

/// Encodes snapshots in the background, for a peer or a backup.
pub(crate) trait Encoder: Send {
    /// Starts to encode a snapshot as a stream of chunks.
    fn start(&mut self, snapshot: Box<Snapshot>);

    /// Takes a stream that has started, with its op, or the reason why a snapshot has failed.
    fn poll(&mut self) -> Option<Encoded>;
}

pub(crate) type Encoded = Result<(OpNumber, SnapshotStream), String>;

/// Spawns a low-priority thread per snapshot, as there is rarely more than one at a time.
#[derive(Debug)]
pub(crate) struct ThreadEncoder {
    done: Receiver<Encoded>,
    sender: Sender<Encoded>,
}

impl Default for ThreadEncoder {
    fn default() -> Self {
        let (sender, done) = channel();
        Self { done, sender }
    }
}

impl Encoder for ThreadEncoder {
    fn start(&mut self, snapshot: Box<Snapshot>) {
        // A send fails only if the replica has stopped.
        let sender = self.sender.clone();
        std::thread::spawn(move || {
            lower_thread_priority();
            let write = || snapshot.write(|stream| _ = sender.send(Ok((snapshot.op(), stream))));
            let failure = match catch_unwind(AssertUnwindSafe(write)) {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error.to_string(),
                Err(panic) => panic_message(&*panic),
            };
            let _ = sender.send(Err(failure));
        });
    }

    fn poll(&mut self) -> Option<Encoded> {
        self.done.try_recv().ok()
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
        encoder.start(Box::new(snapshot));
        encoder.done.recv().unwrap().map(|(op, _)| op)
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
