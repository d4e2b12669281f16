//! Inner part: the clock that kernel programs read too, and who else wants the CPU while it is looked at.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::sys::{CLOCK_AWAKE, CLOCK_WITH_SLEEP};

/// A yield that takes longer has let somebody else run.
const YIELD_CONTENDED: Duration = Duration::from_micros(5);

/// Allowance for the lag of the kernel programs' coarse clock behind [`monotonic_ns`].
///
/// The coarse clock is updated once per tick, and only by whole ticks, so it lags by up to two. This covers two ticks at `HZ=100`
/// while the clock is slewed.
pub const COARSE_LAG_NS: u64 = 25_000_000;

/// CLOCK_MONOTONIC in nanoseconds.
pub fn monotonic_ns() -> u64 {
    read(CLOCK_AWAKE)
}

/// CLOCK_BOOTTIME in nanoseconds: it goes on while the machine sleeps.
pub fn boot_ns() -> u64 {
    read(CLOCK_WITH_SLEEP)
}

/// Whether this process sees another CLOCK_MONOTONIC than the kernel's programs, as it does in some time namespaces.
#[cfg(ebpf)]
pub fn is_shifted() -> bool {
    offsets().is_some_and(|offsets| shifts(&offsets, "monotonic"))
}

/// The same of CLOCK_BOOTTIME.
#[cfg(ebpf)]
pub fn is_boot_shifted() -> bool {
    offsets().is_some_and(|offsets| shifts(&offsets, "boottime"))
}

#[cfg(ebpf)]
fn offsets() -> Option<String> {
    std::fs::read_to_string("/proc/self/timens_offsets").ok()
}

#[cfg(any(ebpf, test))]
fn shifts(offsets: &str, clock: &str) -> bool {
    let line = offsets.lines().find_map(|line| line.strip_prefix(clock));
    line.is_some_and(|line| line.split_whitespace().any(|number| number != "0"))
}

fn read(clock: libc::clockid_t) -> u64 {
    // SAFETY: all-zero is a valid timespec.
    let mut now: libc::timespec = unsafe { std::mem::zeroed() };
    // SAFETY: a valid pointer; the clocks that are asked for always exist.
    unsafe { libc::clock_gettime(clock, &raw mut now) };
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

/// Offers this CPU to whoever waits for it; whether somebody took it. For loops that look for something without sleeping:
/// they should end then.
pub fn gave_way() -> bool {
    let before = Instant::now();
    std::thread::yield_now();
    before.elapsed() > YIELD_CONTENDED
}

/// The time of day at which virtual time begins: as good as any.
const VIRTUAL_EPOCH_MS: u64 = 1_700_000_000_000;

/// What an endpoint takes for the time.
#[derive(Clone, Debug, Default)]
pub enum Clock {
    /// CLOCK_MONOTONIC.
    #[default]
    Monotonic,
    /// A time that somebody else moves.
    Virtual(Arc<AtomicU64>),
    /// The same, on a machine whose time of day is wrong.
    Wrong {
        /// The time that somebody else moves.
        now: Arc<AtomicU64>,
        /// By how many milliseconds the time of day is ahead.
        ahead_ms: i64,
    },
    /// One of these on a machine whose nanoseconds are shorter or longer; its time of day is kept as it is.
    Drifting {
        /// The other one.
        of: Box<Clock>,
        /// What it counts while that one counts a thousand.
        per_mille: u64,
    },
}

impl Clock {
    /// Nanoseconds from the clock's origin.
    pub fn now_ns(&self) -> u64 {
        match self {
            Self::Monotonic => monotonic_ns(),
            Self::Virtual(now) | Self::Wrong { now, .. } => now.load(Ordering::Relaxed),
            Self::Drifting { of, per_mille } => of.now_ns() * per_mille / 1000,
        }
    }

    /// Grows by the time for which the machine is suspended, which [`Self::now_ns`] leaves out: about, and never by less.
    pub fn slept_ns(&self) -> u64 {
        match self {
            Self::Monotonic => {
                let awake = monotonic_ns();
                // In a time namespace either may be ahead.
                (1 << 62) + boot_ns() - awake
            }
            Self::Virtual(_) | Self::Wrong { .. } | Self::Drifting { .. } => 0,
        }
    }

    /// The time of day in milliseconds since 1970; a clock before that is a clock that was not set.
    pub fn unix_ms(&self) -> u64 {
        match self {
            Self::Monotonic => {
                let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
                since.map_or(0, |since| since.as_millis() as u64)
            }
            Self::Drifting { of, .. } => of.unix_ms(),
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

    const PATIENCE: Duration = Duration::from_secs(60);

    /// Keeps the calling thread on the first CPU that it may use.
    fn stay_on_one_cpu() {
        // SAFETY: an all-zero set is empty; the pointers are to sets of the size that is given; thread 0 is the caller.
        unsafe {
            let mut allowed: libc::cpu_set_t = std::mem::zeroed();
            let mut one = allowed;
            let size = size_of::<libc::cpu_set_t>();
            assert_eq!(libc::sched_getaffinity(0, size, &raw mut allowed), 0);
            let first = (0..libc::CPU_SETSIZE as usize).find(|cpu| libc::CPU_ISSET(*cpu, &allowed)).unwrap();
            libc::CPU_SET(first, &mut one);
            assert_eq!(libc::sched_setaffinity(0, size, &raw const one), 0);
        }
    }

    /// Whether a yield ever has this answer.
    fn ever(answer: bool) -> bool {
        let since = Instant::now();
        while since.elapsed() < PATIENCE {
            if gave_way() == answer {
                return true;
            }
        }
        false
    }

    #[test]
    fn another_clock_is_noticed() {
        let boot = "monotonic           0         0\nboottime            5         0\n";
        assert!(!shifts(boot, "monotonic") && shifts(boot, "boottime"));
        assert!(shifts("monotonic           0    500000\nboottime            0         0\n", "monotonic"));
        assert!(!shifts("", "monotonic"), "a kernel without time namespaces");
    }

    #[test]
    fn a_yield_tells_whether_somebody_else_ran() {
        assert!(ever(false), "sometimes nobody waits for this CPU");
        let done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                stay_on_one_cpu();
                while !done.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
            let gave_way = scope.spawn(|| {
                stay_on_one_cpu();
                ever(true)
            });
            let gave_way = gave_way.join();
            done.store(true, Ordering::Relaxed);
            assert!(gave_way.unwrap(), "the other thread wants this CPU all the time");
        });
    }
}
