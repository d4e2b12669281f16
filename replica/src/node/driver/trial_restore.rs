//! Verifies the snapshots of a state machine that has no verifier, by restoring each into a scratch machine (D11).
//!
//! The scratch machine exists beside the live one. A trial therefore needs the machine's promise that the two share no state, and
//! memory for a second copy of the state. Without either, the snapshot replaces the log unverified, because the log
//! would otherwise fill the volume.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::core::snapshot::Snapshot;
use crate::machine::{At, Factory, RestoreError, StateMachine, catch_app_panic};
use crate::node::memory::FreeMemory;

/// A trial needs this multiple of the state's size, which allows for an estimate that is too low.
const MEMORY_FACTOR: u64 = 2;
/// A trial checks the free memory again after this much of the snapshot, because a machine may report a wrong size or none.
const CHECK_INTERVAL_BYTES: u64 = 1 << 20;

const SHARES_STATE: &str = "the log is compacted without a check that the snapshot can be restored. Return true from \
    `restores_concurrently` if two instances of the state machine share no state, or use `Image::with_verifier`";
const LACKS_MEMORY: &str = "the log is compacted without a check that the snapshot can be restored, because a second copy of the \
    state may not fit the memory. Give the process more memory, or use `Image::with_verifier`";

pub(super) struct TrialRestore {
    /// `None` if a second machine may share state with the live one.
    factory: Option<Factory<Box<dyn StateMachine>>>,
    /// Set, possibly by the storage's thread, when a snapshot goes unverified.
    has_skipped: Arc<AtomicBool>,
}

impl TrialRestore {
    pub(super) fn new(factory: Option<Factory<Box<dyn StateMachine>>>) -> Self {
        Self { factory, has_skipped: Arc::default() }
    }

    /// Makes a trial the verifier of a snapshot that has none. `state_bytes` is 0 if the machine reports no size.
    pub(super) fn add_to(&self, snapshot: &mut Snapshot, state_bytes: u64, memory: Option<FreeMemory>) {
        if snapshot.image.verifier.is_some() {
            return;
        }
        let has_skipped = Arc::clone(&self.has_skipped);
        let (Some(factory), Some(memory)) = (self.factory.clone(), memory) else {
            return has_skipped.store(true, Ordering::Relaxed);
        };
        let (at, digest) = (At::new(snapshot.op.0, snapshot.clock_ms), snapshot.state_digest);
        snapshot.image.verifier = Some(Arc::new(move |version, image| {
            let mut image = WithinMemory::new(image, &memory, state_bytes);
            if image.fits {
                let restored = catch_app_panic(|| restore(factory.make(), at, digest, version, &mut image));
                if image.fits {
                    return restored.map_err(RestoreError::Unreadable)?;
                }
            }
            has_skipped.store(true, Ordering::Relaxed);
            // A verifier has to read the whole image.
            Ok(io::copy(image.image, &mut io::sink()).map(drop)?)
        }));
    }

    /// Returns why a snapshot was not verified.
    #[inline]
    pub(super) fn take_warning(&self) -> Option<&'static str> {
        // Each step calls this, and a load is cheaper than a swap.
        (self.has_skipped.load(Ordering::Relaxed) && self.has_skipped.swap(false, Ordering::Relaxed))
            .then_some(if self.factory.is_some() { LACKS_MEMORY } else { SHARES_STATE })
    }
}

/// Restores as a restart would, which also compares the digests if both exist.
fn restore(
    mut machine: impl StateMachine,
    at: At,
    digest: u64,
    version: u32,
    image: &mut dyn Read,
) -> Result<(), RestoreError> {
    machine.advance(at);
    machine.restore(version, image)?;
    let restored = machine.stats().digest;
    if restored != digest && restored != 0 && digest != 0 {
        return Err(RestoreError::Unreadable("the restored state has the wrong digest".into()));
    }
    Ok(())
}

/// A reader that fails once the restored state may not fit the memory.
struct WithinMemory<'a> {
    image: &'a mut dyn Read,
    memory: &'a FreeMemory,
    /// The largest state for which there was memory at the start.
    state_bytes_max: u64,
    read_bytes: u64,
    next_check_bytes: u64,
    fits: bool,
}

impl<'a> WithinMemory<'a> {
    fn new(image: &'a mut dyn Read, memory: &'a FreeMemory, state_bytes: u64) -> Self {
        let state_bytes_max = memory.bytes() / MEMORY_FACTOR;
        let fits = state_bytes < state_bytes_max;
        Self { image, memory, state_bytes_max, read_bytes: 0, next_check_bytes: CHECK_INTERVAL_BYTES, fits }
    }
}

impl Read for WithinMemory<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.fits && self.read_bytes >= self.next_check_bytes {
            self.next_check_bytes = self.read_bytes + CHECK_INTERVAL_BYTES;
            self.fits = self.read_bytes < self.state_bytes_max && self.memory.bytes() > 0;
        }
        if !self.fits {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        // A short read keeps a large buffer from skipping the checks.
        let length = buffer.len().min(CHECK_INTERVAL_BYTES as usize);
        self.image.read(&mut buffer[..length]).inspect(|bytes| self.read_bytes += *bytes as u64)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicI64;

    use electrode::types::OpNumber;

    use super::*;
    use crate::core::service::Service;
    use crate::machine::{Halt, Image};

    const MIB: i64 = 1 << 20;
    const IMAGE_MIB: i64 = 8;

    /// Takes `growth` bytes of the free memory for each byte that it reads, and then fails.
    #[derive(Clone)]
    struct Unrestorable {
        free_bytes: Arc<AtomicI64>,
        growth: i64,
    }

    impl StateMachine for Unrestorable {
        fn apply(&mut self, _: &[u8], _: At, _: &mut Vec<u8>) -> Result<(), Halt> {
            Ok(())
        }

        fn read(&self, _: &[u8], _: &mut Vec<u8>) {}

        fn image(&self) -> Image {
            Image::new(1, |out| out.write_all(&vec![0; (IMAGE_MIB * MIB) as usize]))
        }

        fn restore(&mut self, _: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
            for _ in 0..IMAGE_MIB {
                image.read_exact(&mut vec![0; MIB as usize])?;
                self.free_bytes.fetch_sub(self.growth * MIB, Ordering::Relaxed);
            }
            Err(RestoreError::Unreadable("injected".into()))
        }
    }

    #[test]
    fn trial_runs_only_while_the_state_fits_the_memory() {
        for (reported_mib, free_mib, growth, is_tried, left_mib) in [
            (8, 100, 1, true, 92),
            (0, 100, 1, true, 92),
            (60, 100, 1, false, 100),
            (0, 0, 1, false, 0),
            // The machine reports no size, or one that is far too low.
            (0, 10, 1, false, 5),
            (1, 100, 50, false, 0),
        ] {
            let free_bytes = Arc::new(AtomicI64::new(free_mib * MIB));
            let (machine, free) =
                (Unrestorable { free_bytes: free_bytes.clone(), growth }, free_bytes.clone());
            let mut snapshot = Service::of(machine.clone(), 8).snapshot(OpNumber(1));
            let trial = TrialRestore::new(Some(Factory::boxed(move || machine.clone())));
            let memory = FreeMemory::new(move || free.load(Ordering::Relaxed));
            trial.add_to(&mut snapshot, reported_mib << 20, Some(memory));

            let bytes = snapshot.encode();
            let verified = snapshot.into_verifier().unwrap().decode(&bytes[..]);
            assert_eq!(
                verified.err().map(|error| error.to_string().contains("injected")),
                is_tried.then_some(true)
            );
            assert_eq!(trial.take_warning(), (!is_tried).then_some(LACKS_MEMORY));
            assert_eq!(free_bytes.load(Ordering::Relaxed), left_mib * MIB);
        }
    }
}
