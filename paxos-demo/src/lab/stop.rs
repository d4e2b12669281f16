//! A cancellation flag, set by Ctrl-C, SIGTERM or SIGHUP. Long-running commands poll it and clean up before they exit.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A stop request, shared between clones.
#[derive(Clone, Debug, Default)]
pub struct Stop {
    flag: Arc<AtomicBool>,
}

impl Stop {
    /// Returns a flag that the signals set. A second signal exits immediately; the kernel still removes child
    /// processes and namespaces.
    pub fn on_signals() -> io::Result<Self> {
        let stop = Self::default();
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            let flag = stop.flag();
            let request = move || {
                if flag.swap(true, Ordering::Relaxed) {
                    signal_hook::low_level::exit(1);
                }
            };
            // One handler both sets the flag and exits on a second signal. With two handlers, a signal that
            // arrived between their registrations would be lost.
            // SAFETY: swapping an atomic and `_exit` are async-signal-safe, and nothing in it can panic.
            unsafe { signal_hook::low_level::register(signal, request) }?;
        }
        Ok(stop)
    }

    /// Returns whether a stop was requested.
    pub fn requested(&self) -> bool {
        self.flag.load(Ordering::Relaxed)
    }

    /// Requests a stop.
    pub fn request(&self) {
        self.flag.store(true, Ordering::Relaxed);
    }

    /// Returns the underlying flag.
    pub fn flag(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.flag)
    }

    /// Sleeps for `duration`, or until a stop is requested. Returns true if a stop was requested.
    pub fn sleep(&self, duration: Duration) -> bool {
        let deadline = Instant::now() + duration;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if self.requested() {
                return true;
            }
            if remaining.is_zero() {
                return false;
            }
            std::thread::sleep(remaining.min(POLL_INTERVAL));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleep_ends_on_timeout_or_request() {
        let stop = Stop::default();
        assert!(!stop.sleep(Duration::from_millis(1)));
        let other = stop.clone();
        let thread = std::thread::spawn(move || other.sleep(Duration::from_secs(600)));
        stop.request();
        assert!(thread.join().unwrap());
        assert!(stop.requested());
    }
}
