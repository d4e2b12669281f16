//! A waker with which other threads interrupt a node that is sleeping in `wait`.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;

pub(crate) struct Doorbell {
    /// Whether a wake-up is pending. Further wake-ups then skip the system call.
    is_rung: AtomicBool,
    sender: UnixDatagram,
    receiver: UnixDatagram,
}

impl Doorbell {
    pub(crate) fn new() -> io::Result<Self> {
        let (sender, receiver) = UnixDatagram::pair()?;
        receiver.set_nonblocking(true)?;
        Ok(Self { is_rung: AtomicBool::new(false), sender, receiver })
    }

    pub(crate) fn fd(&self) -> BorrowedFd<'_> {
        self.receiver.as_fd()
    }

    /// Consumes a pending wake-up. Everything that the waking threads wrote before they called `wake` is then
    /// visible to the caller.
    pub(crate) fn clear(&self) {
        if self.is_rung.load(Ordering::Acquire) && self.receiver.recv(&mut [0]).is_ok() {
            self.is_rung.swap(false, Ordering::AcqRel);
        }
    }
}

impl Wake for Doorbell {
    fn wake(self: Arc<Self>) {
        if !self.is_rung.swap(true, Ordering::AcqRel) && self.sender.send(&[0]).is_err() {
            self.is_rung.store(false, Ordering::Release);
        }
    }
}
