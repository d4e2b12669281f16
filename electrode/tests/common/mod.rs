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

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use electrode::config::TcMechanism;
pub use electrode_testkit::skip;

/// Sets a stop flag even if the test panics, so that `thread::scope` does not wait forever.
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

const CAP_NET_ADMIN: u32 = 12;
const CAP_SYS_ADMIN: u32 = 21;

/// Returns whether this process can run a test that needs root. Use it as `if !privileged("name") { return; }`.
///
/// If it cannot, this prints `SKIPPED <name>: <reason>` to standard error. With `ELECTRODE_REQUIRE_EBPF=1`,
/// the test fails instead.
pub fn privileged(test_name: &str) -> bool {
    static SKIP_REASON: OnceLock<Option<String>> = OnceLock::new();
    match SKIP_REASON.get_or_init(skip_reason) {
        None => true,
        Some(reason) => {
            skip(test_name, reason);
            false
        }
    }
}

/// Whether the kernel has tcx.
pub fn has_tcx() -> bool {
    electrode::probe::kernel_version().is_some_and(|version| version >= electrode::probe::TCX)
}

/// Returns the TC attachment mechanisms that this kernel supports.
pub fn mechanisms() -> Vec<TcMechanism> {
    if has_tcx() { vec![TcMechanism::Tcx, TcMechanism::Clsact] } else { vec![TcMechanism::Clsact] }
}

/// Returns the reason why privileged tests cannot run, if any.
fn skip_reason() -> Option<String> {
    let effective = effective_capabilities();
    for (name, bit) in [("CAP_NET_ADMIN", CAP_NET_ADMIN), ("CAP_SYS_ADMIN", CAP_SYS_ADMIN)] {
        if effective & (1 << bit) == 0 {
            return Some(format!("no {name}: run as root"));
        }
    }
    #[cfg(feature = "fabric")]
    if let Err(e) = electrode::fabric::available() {
        return Some(e.to_string());
    }
    None
}

fn effective_capabilities() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("/proc is mounted");
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:")).expect("CapEff in status");
    u64::from_str_radix(line.trim(), 16).expect("CapEff is hexadecimal")
}
