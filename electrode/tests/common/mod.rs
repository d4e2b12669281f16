//! Helpers for privileged tests. Each test binary compiles its own copy and uses only a part.
#![allow(dead_code)]

#[cfg(all(feature = "fabric", feature = "ebpf"))]
pub mod attacker;
#[cfg(all(feature = "fabric", feature = "ebpf"))]
pub mod bpf_objects;
#[cfg(feature = "fabric")]
pub mod broadcaster;
#[cfg(feature = "fabric")]
pub mod capture;
#[cfg(all(feature = "fabric", feature = "ebpf"))]
pub mod counting;
#[cfg(all(feature = "fabric", feature = "ebpf"))]
pub mod foreign;
#[cfg(feature = "fabric")]
pub mod foreign_frames;
#[cfg(feature = "fabric")]
pub mod group;
#[cfg(feature = "fabric")]
pub mod hosts;
#[cfg(all(feature = "fabric", feature = "ebpf"))]
pub mod map_snapshot;
#[cfg(feature = "fabric")]
pub mod mock_peer;
pub mod raw;
#[cfg(feature = "fabric")]
pub mod stress;
#[cfg(all(feature = "fabric", feature = "ebpf"))]
pub mod victim;
#[cfg(all(feature = "fabric", feature = "ebpf"))]
pub mod zerocopy;

use std::sync::atomic::{AtomicBool, Ordering};

use electrode::config::TcMechanism;

/// Sets a stop flag even if the test panics, so that `thread::scope` does not wait forever.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Like `electrode_testkit::has_root!`, for tests that also build without the feature `fabric`.
pub fn has_root() -> bool {
    #[cfg(feature = "fabric")]
    let probe = electrode::fabric::available;
    #[cfg(not(feature = "fabric"))]
    let probe = || Ok::<(), std::convert::Infallible>(());
    electrode_testkit::check_root(probe)
}

/// Whether the kernel has tcx.
pub fn has_tcx() -> bool {
    electrode::probe::kernel_version().is_some_and(|version| version >= electrode::probe::TCX)
}

/// Returns the TC attachment mechanisms that this kernel supports.
pub fn mechanisms() -> Vec<TcMechanism> {
    if has_tcx() { vec![TcMechanism::Tcx, TcMechanism::Clsact] } else { vec![TcMechanism::Clsact] }
}
