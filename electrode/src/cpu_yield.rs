//! Periodic yielding of the CPU during background work, such as applying the kernel log on a follower.
//!
//! The scheduler lets a running thread finish its time slice, so a client or leader that wakes on the same
//! CPU could wait for milliseconds. Yielding prevents that, but can halve the thread's CPU share on a busy
//! host. A follower that is falling behind should therefore not yield until it has caught up.
//!
//! ```
//! # let (logged, apply) = ([1, 2, 3], drop::<u8>);
//! let mut cpu_yield = electrode::cpu_yield::CpuYield::default();
//! for op in logged {
//!     apply(op);
//!     cpu_yield.after_step();
//! }
//! ```

use std::io::{self, Read};
use std::time::{Duration, Instant};

/// The duration of work between two yields.
const SLICE: Duration = Duration::from_micros(15);
/// How far the time yielded may exceed the time worked. The limit keeps another CPU-bound thread from starving this one.
const YIELD_CREDIT: Duration = Duration::from_millis(2);
/// The number of bytes read between two checks of the clock.
const STEP_BYTES: usize = 4096;

/// Yields periodically during one run of work. Create a new one after the thread has slept.
#[derive(Debug, Default)]
pub struct CpuYield {
    slice_start: Option<Instant>,
    worked: Duration,
    yielded: Duration,
    yields: u64,
}

impl CpuYield {
    /// Yields if a yield is due. Call this after every few microseconds of work.
    pub fn after_step(&mut self) {
        self.step(Instant::now, std::thread::yield_now);
    }

    /// Returns the number of yields, each of which is a system call.
    pub fn yields(&self) -> u64 {
        self.yields
    }

    fn step(&mut self, clock: impl Fn() -> Instant, yield_now: impl FnOnce()) {
        let now = clock();
        let slice = now - *self.slice_start.get_or_insert(now);
        if slice < SLICE {
            return;
        }
        self.worked += slice;
        if self.yielded < self.worked + YIELD_CREDIT {
            yield_now();
            self.yields += 1;
        }
        self.yielded += *self.slice_start.insert(clock()) - now;
    }

    /// Wraps a reader so that it yields periodically.
    pub fn read<R: Read>(self, reader: R) -> impl Read {
        YieldingReader { reader, bytes: 0, cpu_yield: self }
    }
}

struct YieldingReader<R> {
    reader: R,
    /// Bytes read since the last step.
    bytes: usize,
    cpu_yield: CpuYield,
}

impl<R: Read> Read for YieldingReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let bytes = self.reader.read(buf)?;
        self.bytes += bytes;
        if self.bytes >= STEP_BYTES {
            self.bytes = 0;
            self.cpu_yield.after_step();
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Returns the number of yields in `slices` slices of work, if each yield lasts for `yield_duration`.
    fn yields(slices: u32, yield_duration: Duration) -> u64 {
        let (mut cpu_yield, now) = (CpuYield::default(), Cell::new(Instant::now()));
        for _ in 0..slices * 5 {
            now.set(now.get() + SLICE / 5);
            cpu_yield.step(|| now.get(), || now.set(now.get() + yield_duration));
        }
        cpu_yield.yields
    }

    #[test]
    fn yields_between_slices() {
        assert_eq!(yields(1, Duration::ZERO), 0);
        assert_eq!(yields(1000, SLICE), 999);
    }

    #[test]
    fn cpu_bound_neighbour_gets_half_the_time() {
        assert_eq!(yields(10, 2 * YIELD_CREDIT), 1);
        let slices_per_second = Duration::from_secs(1).div_duration_f64(SLICE) as u32;
        assert_eq!(yields(slices_per_second, Duration::from_millis(10)), 101);
    }
}
