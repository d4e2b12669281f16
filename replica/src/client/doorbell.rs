//! A doorbell that wakes a thread blocked in `poll`, and costs no system call while that thread is awake.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering, fence};

use crate::platform::EventFd;

/// The notifying side, which any thread may ring.
#[derive(Debug)]
pub(crate) struct Doorbell {
    fd: EventFd,
    /// Whether the listener is asleep or about to sleep.
    armed: AtomicBool,
}

impl Doorbell {
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self { fd: EventFd::new()?, armed: AtomicBool::new(false) })
    }

    /// Wakes the listener if it is armed. Call this after publishing the work.
    pub(crate) fn ring(&self) {
        fence(Ordering::SeqCst);
        if self.armed.swap(false, Ordering::SeqCst) {
            // The eventfd cannot overflow, because it is signalled at most once per arming.
            let _ = self.fd.signal();
        }
    }
}

impl AsFd for Doorbell {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// The waiting side, owned by a single thread.
#[derive(Debug, Default)]
pub(crate) struct Listener {
    /// Signals not yet read from the eventfd. A ringer may have cleared `armed` but not written yet.
    unread: u64,
}

impl Listener {
    /// Makes the next ring signal the descriptor. The caller must check for work once more before sleeping.
    pub(crate) fn arm(&mut self, doorbell: &Doorbell) {
        doorbell.armed.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }

    /// Disarms the doorbell after a wake-up, and drains the descriptor.
    pub(crate) fn disarm(&mut self, doorbell: &Doorbell) {
        self.unread += u64::from(!doorbell.armed.swap(false, Ordering::SeqCst));
        if self.unread > 0 {
            self.unread -= doorbell.fd.take().unwrap_or(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    fn is_readable(doorbell: &Doorbell) -> bool {
        let mut fds = [PollFd::new(doorbell, PollFlags::IN)];
        poll(&mut fds, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).unwrap() == 1
    }

    #[test]
    fn signals_only_when_armed() {
        let (doorbell, mut listener) = (Doorbell::new().unwrap(), Listener::default());
        doorbell.ring();
        assert!(!is_readable(&doorbell), "not armed");
        for _ in 0..3 {
            listener.arm(&doorbell);
            assert!(!is_readable(&doorbell));
            doorbell.ring();
            doorbell.ring();
            assert!(is_readable(&doorbell));
            listener.disarm(&doorbell);
            assert!(!is_readable(&doorbell), "disarming drains the descriptor");
        }
        listener.arm(&doorbell);
        listener.disarm(&doorbell);
        doorbell.ring();
        assert!(!is_readable(&doorbell));
    }

    /// A ring between the last check and the sleep is not lost, and a late ring does not keep the listener awake.
    #[test]
    fn no_lost_wakeups() {
        let (doorbell, sent) = (Doorbell::new().unwrap(), std::sync::atomic::AtomicU64::new(0));
        const RINGS: u64 = 50_000;
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..RINGS {
                    sent.fetch_add(1, Ordering::Relaxed);
                    doorbell.ring();
                }
            });
            let (mut listener, mut seen) = (Listener::default(), 0);
            while seen < RINGS {
                listener.arm(&doorbell);
                if sent.load(Ordering::Relaxed) == seen {
                    let mut fds = [PollFd::new(&doorbell, PollFlags::IN)];
                    let ready = poll(&mut fds, Some(&Timespec { tv_sec: 10, tv_nsec: 0 })).unwrap();
                    assert_eq!(ready, 1, "lost a wake-up after ring {seen}");
                }
                listener.disarm(&doorbell);
                seen = sent.load(Ordering::Relaxed);
            }
        });
    }
}
