//! Waking a thread that sleeps on descriptors, with no system call while it is awake.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering, fence};

use crate::platform::EventFd;

/// Rung by many, heard by one.
#[derive(Debug)]
pub(crate) struct Bell {
    fd: EventFd,
    /// Whether somebody listens.
    armed: AtomicBool,
}

impl Bell {
    pub fn new() -> io::Result<Self> {
        Ok(Self { fd: EventFd::new()?, armed: AtomicBool::new(false) })
    }

    /// Call it after what there is to tell is in its place.
    pub fn ring(&self) {
        fence(Ordering::SeqCst);
        if self.armed.swap(false, Ordering::SeqCst) {
            // It cannot be full: it is rung once for each time that it is armed.
            let _ = self.fd.signal();
        }
    }
}

impl AsFd for Bell {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Whoever sleeps.
#[derive(Debug, Default)]
pub(crate) struct Listener {
    /// Rings that were not read yet: whoever rang may still be about to write.
    unread: u64,
}

impl Listener {
    /// From now on a ring makes the descriptor readable. Look once more for what came before, then sleep.
    pub fn arm(&mut self, bell: &Bell) {
        bell.armed.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }

    /// Awake, for whatever reason.
    pub fn disarm(&mut self, bell: &Bell) {
        self.unread += u64::from(!bell.armed.swap(false, Ordering::SeqCst));
        if self.unread > 0 {
            self.unread -= bell.fd.take().unwrap_or(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    fn is_readable(bell: &Bell) -> bool {
        let mut fds = [PollFd::new(bell, PollFlags::IN)];
        poll(&mut fds, Some(&Timespec { tv_sec: 0, tv_nsec: 0 })).unwrap() == 1
    }

    #[test]
    fn only_a_sleeper_is_woken_and_once() {
        let (bell, mut listener) = (Bell::new().unwrap(), Listener::default());
        bell.ring();
        assert!(!is_readable(&bell), "nobody sleeps");
        for _ in 0..3 {
            listener.arm(&bell);
            assert!(!is_readable(&bell));
            bell.ring();
            bell.ring();
            assert!(is_readable(&bell));
            listener.disarm(&bell);
            assert!(!is_readable(&bell), "or it would never sleep again");
        }
        listener.arm(&bell);
        listener.disarm(&bell);
        bell.ring();
        assert!(!is_readable(&bell));
    }

    /// A ring between the last look and the sleep is not lost, and a late one does not keep the sleeper awake.
    #[test]
    fn nothing_is_missed() {
        let (bell, sent) = (Bell::new().unwrap(), std::sync::atomic::AtomicU64::new(0));
        const ALL: u64 = 50_000;
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..ALL {
                    sent.fetch_add(1, Ordering::Relaxed);
                    bell.ring();
                }
            });
            let (mut listener, mut seen) = (Listener::default(), 0);
            while seen < ALL {
                listener.arm(&bell);
                if sent.load(Ordering::Relaxed) == seen {
                    let mut fds = [PollFd::new(&bell, PollFlags::IN)];
                    let ready = poll(&mut fds, Some(&Timespec { tv_sec: 10, tv_nsec: 0 })).unwrap();
                    assert_eq!(ready, 1, "slept through what was sent after {seen}");
                }
                listener.disarm(&bell);
                seen = sent.load(Ordering::Relaxed);
            }
        });
    }
}
