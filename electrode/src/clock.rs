//! Internal: the clocks that user space shares with the kernel programs, and virtual clocks for simulation.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::sys::{CLOCK_AWAKE, CLOCK_WITH_SLEEP};

/// A yield that takes longer than this has let another thread run.
const YIELD_CONTENDED: Duration = Duration::from_micros(5);

/// Allowance for the lag of the kernel programs' coarse clock behind [`monotonic_ns`].
///
/// The coarse clock is updated once per tick, and only by whole ticks, so it lags by up to two ticks. The
/// value covers two ticks at `HZ=100`, with a margin for clock slewing.
pub const COARSE_LAG_NS: u64 = 25_000_000;

/// Returns `CLOCK_MONOTONIC` in nanoseconds.
pub fn monotonic_ns() -> u64 {
    read(CLOCK_AWAKE)
}

/// Returns `CLOCK_BOOTTIME` in nanoseconds, which includes time in suspend.
pub(crate) fn boot_ns() -> u64 {
    read(CLOCK_WITH_SLEEP)
}

/// Returns whether a time namespace shifts this process's `CLOCK_MONOTONIC` from that of the kernel programs.
#[cfg(ebpf)]
pub(crate) fn is_shifted() -> bool {
    offsets().is_some_and(|offsets| has_offset(&offsets, "monotonic"))
}

/// Like [`is_shifted`], for `CLOCK_BOOTTIME`.
#[cfg(ebpf)]
pub(crate) fn is_boot_shifted() -> bool {
    offsets().is_some_and(|offsets| has_offset(&offsets, "boottime"))
}

#[cfg(ebpf)]
fn offsets() -> Option<String> {
    std::fs::read_to_string("/proc/self/timens_offsets").ok()
}

#[cfg(any(ebpf, test))]
fn has_offset(offsets: &str, clock: &str) -> bool {
    let line = offsets.lines().find_map(|line| line.strip_prefix(clock));
    line.is_some_and(|line| line.split_whitespace().any(|number| number != "0"))
}

fn read(clock: libc::clockid_t) -> u64 {
    // SAFETY: all-zero is a valid timespec.
    let mut now: libc::timespec = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid, and both clocks always exist.
    unsafe { libc::clock_gettime(clock, &raw mut now) };
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// Yields the CPU, and returns whether another thread ran. If so, a busy-poll loop should stop.
pub fn yield_was_contended() -> bool {
    let before = Instant::now();
    std::thread::yield_now();
    before.elapsed() > YIELD_CONTENDED
}

/// The arbitrary wall-clock time at which virtual time starts.
const VIRTUAL_EPOCH_MS: u64 = 1_700_000_000_000;

/// An endpoint's time source.
#[derive(Clone, Debug, Default)]
#[cfg_attr(not(feature = "simulation"), allow(dead_code, reason = "only tests use virtual time"))]
pub enum Clock {
    /// CLOCK_MONOTONIC.
    #[default]
    Monotonic,
    /// A virtual time that the caller advances.
    Virtual(Arc<AtomicU64>),
    /// A virtual time whose wall clock is skewed by a fixed offset.
    Wrong {
        /// The virtual time.
        now: Arc<AtomicU64>,
        /// The wall clock's offset in milliseconds.
        ahead_ms: i64,
    },
    /// A clock that runs fast or slow. The wall clock is unaffected.
    Drifting {
        /// The underlying clock.
        of: Box<Clock>,
        /// The rate, in thousandths of the underlying clock's.
        per_mille: u64,
    },
}

impl Clock {
    /// Returns the nanoseconds since the clock's origin.
    pub fn now_ns(&self) -> u64 {
        match self {
            Self::Monotonic => monotonic_ns(),
            Self::Virtual(now) | Self::Wrong { now, .. } => now.load(Ordering::Relaxed),
            Self::Drifting { of: base, per_mille } => base.now_ns() * per_mille / 1000,
        }
    }

    /// Returns a counter of the time in suspend, which [`Self::now_ns`] excludes. It may overcount slightly,
    /// but never undercounts.
    pub fn slept_ns(&self) -> u64 {
        match self {
            Self::Monotonic => {
                let awake = monotonic_ns();
                // The bias prevents an underflow, because either clock may be ahead in a time namespace.
                (1 << 62) + boot_ns() - awake
            }
            Self::Virtual(_) | Self::Wrong { .. } | Self::Drifting { .. } => 0,
        }
    }

    /// Returns the wall-clock time in milliseconds since 1970, or 0 for an earlier time.
    pub fn unix_ms(&self) -> u64 {
        match self {
            Self::Monotonic => {
                let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
                since.map_or(0, |since| since.as_millis() as u64)
            }
            Self::Drifting { of: base, .. } => base.unix_ms(),
            Self::Virtual(_) => VIRTUAL_EPOCH_MS + self.now_ns() / 1_000_000,
            Self::Wrong { ahead_ms, .. } => {
                (VIRTUAL_EPOCH_MS + self.now_ns() / 1_000_000).saturating_add_signed(*ahead_ms)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Keeps the calling thread on the first CPU that it may use.
    fn pin_to_one_cpu() {
        // SAFETY: an all-zero set is empty; the pointers are to sets of the size that is given; thread 0 is the caller.
        unsafe {
            let mut allowed: libc::cpu_set_t = std::mem::zeroed();
            let mut pinned = allowed;
            let size = size_of::<libc::cpu_set_t>();
            assert_eq!(libc::sched_getaffinity(0, size, &raw mut allowed), 0);
            let first = (0..libc::CPU_SETSIZE as usize).find(|cpu| libc::CPU_ISSET(*cpu, &allowed)).unwrap();
            libc::CPU_SET(first, &mut pinned);
            assert_eq!(libc::sched_setaffinity(0, size, &raw const pinned), 0);
        }
    }

    /// Returns whether any yield before the timeout has the expected result.
    fn eventually(expected: bool) -> bool {
        let start = Instant::now();
        while start.elapsed() < TIMEOUT {
            if yield_was_contended() == expected {
                return true;
            }
        }
        false
    }

    #[test]
    fn time_namespace_offset_is_detected() {
        let boot = "monotonic           0         0\nboottime            5         0\n";
        assert!(!has_offset(boot, "monotonic") && has_offset(boot, "boottime"));
        assert!(has_offset(
            "monotonic           0    500000\nboottime            0         0\n",
            "monotonic"
        ));
        assert!(!has_offset("", "monotonic"), "a kernel without time namespaces");
    }

    #[test]
    fn yield_reports_contention() {
        assert!(eventually(false), "some yields are uncontended");
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                pin_to_one_cpu();
                while !done.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
            let contended = scope.spawn(|| {
                pin_to_one_cpu();
                eventually(true)
            });
            let contended = contended.join();
            done.store(true, Ordering::Relaxed);
            assert!(contended.unwrap(), "another thread is spinning on this CPU");
        });
    }
}
