//! Takes trial snapshots of an [`App`](crate::App) while its state is small, to report broken serialisation
//! before a snapshot is needed.
//!
//! In `memory` mode, the first real snapshot is taken when a member has already lost its state. In the other
//! modes, the state may by then be too large to reliably detect a clone that shares mutable state with the
//! original.

use std::io;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::task::Poll;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::core::MachineCall;
use crate::machine::{Image, panic_message};
use crate::machine_id;
use crate::node::driver::Driver;
use crate::platform::lower_thread_priority;
use crate::util::ChunkWriter;

/// The op of the first trial. The interval then doubles.
const FIRST_OP: u64 = 16;
const INTERVAL_OPS_MAX: u64 = 1 << 20;
/// After this op, only followers in `memory` mode take trial snapshots, because a clone may be slow.
const EARLY_OPS: u64 = 1 << 14;
/// The trials end once the encoded state exceeds this size.
const IMAGE_BYTES_MAX: usize = 16 << 20;
/// A trial snapshot is encoded only after this many further ops, or after [`HOLD_TIME`]. A clone that shares
/// state with the original changes meanwhile, which the encoding detects.
const HOLD_OPS: u64 = 8;
const HOLD_TIME: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) enum SnapshotProbe {
    Waiting { until_op: u64 },
    Cloning(Receiver<(Image, u64)>),
    Holding { image: Image, until_op: u64, deadline: Instant },
    Running(JoinHandle<Outcome>),
    Ended,
}

#[derive(Debug)]
pub(crate) enum Outcome {
    Passed,
    TooLarge,
    Failed(String),
}

impl SnapshotProbe {
    pub(crate) fn new() -> Self {
        Self::Waiting { until_op: FIRST_OP }
    }

    /// Advances the current trial. Returns a warning if it failed, after which no more trials run.
    #[inline]
    pub(crate) fn poll(&mut self, driver: &mut Driver) -> Option<String> {
        let applied = driver.replica().applied().0;
        let is_due = match self {
            Self::Waiting { until_op } => applied >= *until_op,
            Self::Holding { until_op, deadline, .. } => applied >= *until_op || Instant::now() >= *deadline,
            Self::Running(thread) => thread.is_finished(),
            Self::Cloning(_) => true,
            Self::Ended => false,
        };
        if is_due { self.advance(driver) } else { None }
    }

    #[cold]
    fn advance(&mut self, driver: &mut Driver) -> Option<String> {
        let (applied, replica) = (driver.replica().applied().0, driver.replica());
        let later = Self::Waiting { until_op: applied + applied.min(INTERVAL_OPS_MAX) };
        let is_skipped = replica.status().state_bytes > IMAGE_BYTES_MAX as u64
            || applied > EARLY_OPS && (replica.config().durable || replica.is_leading());
        *self = match std::mem::replace(self, Self::Ended) {
            Self::Waiting { .. } if is_skipped => later,
            Self::Waiting { .. } => {
                let (sender, image) = channel();
                driver.add_task(
                    Box::new(move |state| {
                        if machine_id::is_app(&state.machine.machine_id()) {
                            let _ = sender.send((Image::take(state.machine), state.applied));
                        }
                        Poll::Ready(())
                    }),
                    MachineCall::Snapshot,
                );
                Self::Cloning(image)
            }
            Self::Cloning(receiver) => match receiver.try_recv() {
                Ok((mut image, op)) => {
                    driver.background.supervise(&mut image, None);
                    Self::Holding { image, until_op: op + HOLD_OPS, deadline: Instant::now() + HOLD_TIME }
                }
                Err(TryRecvError::Empty) => Self::Cloning(receiver),
                Err(TryRecvError::Disconnected) => Self::Ended,
            },
            Self::Holding { image, .. } => thread::Builder::new()
                .name("snapshot-probe".into())
                .spawn(|| round_trip(image))
                .map_or(later, Self::Running),
            Self::Running(thread) => {
                match thread.join().unwrap_or_else(|panic| Outcome::Failed(panic_message(&*panic))) {
                    Outcome::Passed => later,
                    Outcome::TooLarge => Self::Ended,
                    Outcome::Failed(reason) => {
                        return Some(format!("a trial snapshot of the application failed: {reason}"));
                    }
                }
            }
            Self::Ended => Self::Ended,
        };
        None
    }
}

fn round_trip(image: Image) -> Outcome {
    lower_thread_priority();
    let Image { version, write, verifier, .. } = image;
    let mut bytes = Vec::new();
    let mut out = ChunkWriter::new(|chunk| {
        bytes.extend_from_slice(chunk);
        if bytes.len() > IMAGE_BYTES_MAX { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(()) }
    });
    let written = write(&mut out).and_then(|()| out.finish());
    drop(write);
    if let Err(error) = written {
        return if bytes.len() > IMAGE_BYTES_MAX {
            Outcome::TooLarge
        } else {
            Outcome::Failed(error.to_string())
        };
    }
    match verifier.map(|verify| verify(version, &mut &bytes[..])) {
        Some(Err(error)) => Outcome::Failed(format!(
            "the snapshot cannot be decoded ({error}). A member that loses its state or falls far behind cannot recover until \
             the application is fixed"
        )),
        _ => Outcome::Passed,
    }
}
