//! Long work that nobody waits for, such as a follower's turn at what the kernel has logged. Whoever is woken on the same CPU meanwhile,
//! a client or a leader, would wait for milliseconds, as the scheduler lets a thread use up its time. So the CPU is offered in between.
//! On a busy machine that may halve a thread's share: a follower whose turns grow should offer nothing until it has caught up.
//!
//! ```
//! # let (logged, apply) = ([1, 2, 3], drop::<u8>);
//! let mut courtesy = electrode::courtesy::Courtesy::default();
//! for op in logged {
//!     apply(op);
//!     courtesy.after_step();
//! }
//! ```

use std::io::{self, Read};
use std::time::{Duration, Instant};

/// Work between two offers.
const SLICE: Duration = Duration::from_micros(15);
/// Others get so much more time by offers than the work has had: beside a program that never sleeps it must not fall behind.
const ADVANCE: Duration = Duration::from_millis(2);
/// What is read between two looks at the clock.
const STEP_BYTES: usize = 4096;

/// One piece of such work, without a sleep in it: take a new one for the next.
#[derive(Debug, Default)]
pub struct Courtesy {
    slice_began: Option<Instant>,
    worked: Duration,
    given: Duration,
    offers: u64,
}

impl Courtesy {
    /// To be called every few microseconds of work.
    pub fn after_step(&mut self) {
        self.after(Instant::now, std::thread::yield_now);
    }

    /// How often the CPU was offered; each time is a system call.
    pub fn offers(&self) -> u64 {
        self.offers
    }

    fn after(&mut self, clock: impl Fn() -> Instant, offer: impl FnOnce()) {
        let now = clock();
        let slice = now - *self.slice_began.get_or_insert(now);
        if slice < SLICE {
            return;
        }
        self.worked += slice;
        if self.given < self.worked + ADVANCE {
            offer();
            self.offers += 1;
        }
        self.given += *self.slice_began.insert(clock()) - now;
    }

    /// Reading from there is the work.
    pub fn read<R: Read>(self, from: R) -> impl Read {
        Reading { from, bytes: 0, courtesy: self }
    }
}

struct Reading<R> {
    from: R,
    /// Since the last step.
    bytes: usize,
    courtesy: Courtesy,
}

impl<R: Read> Read for Reading<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.from.read(into)?;
        self.bytes += bytes;
        if self.bytes >= STEP_BYTES {
            self.bytes = 0;
            self.courtesy.after_step();
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Offers in so many slices of work, if others take the CPU for so long each time.
    fn offers(slices: u32, taken: Duration) -> u64 {
        let (mut courtesy, now) = (Courtesy::default(), Cell::new(Instant::now()));
        for _ in 0..slices * 5 {
            now.set(now.get() + SLICE / 5);
            courtesy.after(|| now.get(), || now.set(now.get() + taken));
        }
        courtesy.offers
    }

    #[test]
    fn the_cpu_is_offered_between_slices() {
        assert_eq!(offers(1, Duration::ZERO), 0);
        assert_eq!(offers(1000, SLICE), 999);
    }

    #[test]
    fn a_program_that_never_sleeps_gets_half_of_the_time() {
        assert_eq!(offers(10, 2 * ADVANCE), 1);
        let second = Duration::from_secs(1).div_duration_f64(SLICE) as u32;
        assert_eq!(offers(second, Duration::from_millis(10)), 101);
    }
}
