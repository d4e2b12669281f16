//! Supervises the application code that other threads run: encoding, verifying, hashing and dropping images of the state.
//!
//! Each image (a point-in-time snapshot) is wrapped, so that the driver sees its progress, can cancel it at
//! its next read or write, and knows when it has been dropped.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use electrode::types::OpNumber;

use super::Driver;
use super::events::Events;
use crate::ambient;
use crate::core::{PinnedState, Replica, hang_timeout_ns};
use crate::machine::{Image, StateMachine, catch_app_panic};
use crate::platform::lower_thread_priority;
use crate::wire::peer::StateReport;

/// An outgoing snapshot is cancelled after this many hang timeouts (ten leader timeouts each) without
/// progress. Each cancellation multiplies the limit by `TIMEOUT_GROWTH`, so a slow snapshot eventually
/// succeeds.
const SNAPSHOT_STALLS_MAX: u64 = 10;
const TIMEOUT_GROWTH: u64 = 4;

#[derive(Default)]
struct Progress {
    /// A sequence number that increases whenever application code starts or stops running. It is odd while application code runs.
    sequence: AtomicU64,
    is_cancelled: AtomicBool,
}

impl Progress {
    /// Calls `run`. If `is_application` is true, `run` enters application code. Otherwise it is I/O that the
    /// application has called, which does not count towards a hang.
    fn track<T>(&self, is_application: bool, run: impl FnOnce() -> T) -> T {
        let step = |is_odd: bool| {
            self.sequence.store((self.sequence.load(Relaxed) | 1) + 1 + u64::from(is_odd), Relaxed)
        };
        step(is_application);
        let result = run();
        step(!is_application);
        result
    }

    fn run_io<T>(&self, run: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        if self.is_cancelled.load(Relaxed) {
            Err(io::Error::other("the node cancelled it"))
        } else {
            self.track(false, run)
        }
    }
}

struct TrackedStream<'a, T>(T, &'a Progress);

impl<T: Write> Write for TrackedStream<'_, T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.run_io(|| self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl<T: Read> Read for TrackedStream<'_, T> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.1.run_io(|| self.0.read(bytes))
    }
}

/// An application closure and its progress. The closure is dropped first, so that a hanging destructor is detected.
struct Supervised<F>(Option<F>, Arc<Progress>);

impl<F> Supervised<F> {
    fn call<T>(&self, call: impl FnOnce(&F, &Progress) -> T) -> T {
        self.1.track(true, || call(self.0.as_ref().expect("only `drop` takes it"), &self.1))
    }
}

impl<F> Drop for Supervised<F> {
    fn drop(&mut self) {
        // Ignore a panic, which the panic hook has already reported. It must not propagate, because this
        // thread may already be unwinding.
        let _ = self.1.track(true, || catch_app_panic(|| drop(self.0.take())));
    }
}

struct Entry {
    progress: Arc<Progress>,
    /// The op of a snapshot that a member or a backup waits for.
    outgoing_op: Option<OpNumber>,
    /// The progress sequence number at the last check.
    sequence: u64,
    /// The time of the last check.
    checked_at: u64,
    /// The number of consecutive checks that found no progress.
    stalls: u64,
}

impl Entry {
    fn is_in_use(&mut self) -> bool {
        Arc::get_mut(&mut self.progress).is_none()
    }
}

#[derive(Default)]
pub(crate) struct Background {
    images: Vec<Entry>,
    abandoned_snapshots: u32,
    hashing: Option<Receiver<(Result<StateReport, String>, Duration)>>,
}

impl Background {
    pub(crate) fn supervise(&mut self, image: &mut Image, outgoing_op: Option<OpNumber>) {
        let progress = Arc::<Progress>::default();
        let write = Supervised(Some(Arc::clone(&image.write)), Arc::clone(&progress));
        image.write =
            Arc::new(move |out| write.call(|write, progress| write(&mut TrackedStream(out, progress))));
        if let verifier @ Some(_) = image.verifier.take() {
            let verify = Supervised(verifier, Arc::clone(&progress));
            image.verifier = Some(Arc::new(move |version, bytes| {
                verify.call(|verify, progress| verify(version, &mut TrackedStream(bytes, progress)))
            }));
        }
        self.images.push(Entry { progress, outgoing_op, sequence: 0, checked_at: 0, stalls: 0 });
    }

    #[inline]
    pub(super) fn poll(&mut self, replica: &mut Replica<impl StateMachine>, events: &mut Events, now: u64) {
        if let Some(failure) = replica.take_failure() {
            events.warn(&failure);
        }
        if let Some((report, time)) = self.hashing.as_ref().and_then(|result| result.try_recv().ok()) {
            self.hashing = None;
            finish_hashing(replica, events, now, report, time);
        }
        if self.hashing.is_none()
            && let Some(pinned) = replica.take_pinned_state()
            && let Err(error) = self.start_hashing(pinned)
        {
            finish_hashing(replica, events, now, Err(error.to_string()), Duration::ZERO);
        }
        if !self.images.is_empty() {
            self.check_progress(replica, events, now);
        }
    }

    #[cold]
    fn start_hashing(&mut self, PinnedState { op, history, mut digest, .. }: PinnedState) -> io::Result<()> {
        self.supervise(&mut digest.0, None);
        let (sender, result) = channel();
        let hash = move || {
            let (start, version) = (ambient::now(), digest.0.version);
            let digest = catch_app_panic(|| digest.compute())
                .and_then(|result| result.map_err(|error| error.to_string()));
            let report = digest.map(|digest| StateReport { op, version, digest, history, has_alarm: false });
            // The node may have stopped.
            let _ = sender.send((report, ambient::elapsed(start)));
        };
        let thread =
            thread::Builder::new().name("state-digest".into()).stack_size(crate::machine::STACK_BYTES);
        ambient::spawn(thread, lower_thread_priority, hash)?;
        self.hashing = Some(result);
        Ok(())
    }

    fn check_progress(&mut self, replica: &mut Replica<impl StateMachine>, events: &mut Events, now: u64) {
        let Self { images, abandoned_snapshots, .. } = self;
        let timeout = hang_timeout_ns(replica.config());
        images.retain_mut(Entry::is_in_use);
        for entry in images.iter_mut().filter(|entry| now.saturating_sub(entry.checked_at) >= timeout) {
            let sequence = entry.progress.sequence.load(Relaxed);
            let is_stalled = sequence == entry.sequence && sequence % 2 == 1;
            (entry.sequence, entry.checked_at, entry.stalls) =
                (sequence, now, if is_stalled { entry.stalls + 1 } else { 0 });
            if is_stalled {
                let text = format!(
                    "a snapshot or digest has made no progress in the application for over {} ms",
                    timeout / 1_000_000
                );
                events.warn(&text);
            }
            let stalls_max =
                TIMEOUT_GROWTH.saturating_pow(*abandoned_snapshots).saturating_mul(SNAPSHOT_STALLS_MAX);
            if let stalled @ Some(_) = entry.outgoing_op.take_if(|_| entry.stalls >= stalls_max) {
                entry.progress.is_cancelled.store(true, Relaxed);
                *abandoned_snapshots += 1;
                events.warn("gave up a snapshot that hangs, so that another member sends one");
                replica.on_snapshot_fault(now, stalled);
            }
        }
    }
}

impl Driver {
    /// Drops the driver and then `other_resources`, and waits until no thread holds an image any more. Fails
    /// if the application panics.
    pub(crate) fn release(mut self, other_resources: impl Sized) -> Result<(), String> {
        let mut images = std::mem::take(&mut self.background.images);
        images.iter().for_each(|entry| entry.progress.is_cancelled.store(true, Relaxed));
        let dropped = catch_app_panic(|| drop(self)).and(catch_app_panic(|| drop(other_resources)));
        while images.iter_mut().any(Entry::is_in_use) {
            thread::sleep(Duration::from_millis(1));
        }
        dropped
    }
}

#[cold]
fn finish_hashing(
    replica: &mut Replica<impl StateMachine>,
    events: &mut Events,
    now: u64,
    report: Result<StateReport, String>,
    time: Duration,
) {
    let report =
        report.inspect_err(|cause| events.warn(&format!("cannot check the state for divergence: {cause}")));
    replica.on_state_hashed(now, report.ok(), time.as_nanos() as u64);
}
