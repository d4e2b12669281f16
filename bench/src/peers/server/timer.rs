//! A precise timer for open-loop arrivals. tokio's timers round up to a millisecond, which would count as latency.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

pub struct Timer(AsyncFd<OwnedFd>);

impl Timer {
    pub fn new() -> io::Result<Self> {
        // SAFETY: the call takes no pointers.
        let fd = unsafe { libc::timerfd_create(libc::CLOCK_MONOTONIC, libc::TFD_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is open and has no other owner, so it stays open until the timer is dropped.
        Ok(Self(unsafe { AsyncFd::register_with_interest(OwnedFd::from_raw_fd(fd), Interest::READABLE) }?))
    }

    pub async fn sleep(&self, time: Duration) -> io::Result<()> {
        let timespec = |time: Duration| libc::timespec {
            tv_sec: time.as_secs() as _,
            tv_nsec: time.subsec_nanos().into(),
        };
        // A time of zero would disarm the timer.
        let it_value = timespec(time.max(Duration::from_nanos(1)));
        let once = libc::itimerspec { it_interval: timespec(Duration::ZERO), it_value };
        // SAFETY: the kernel only reads `once`, and the pointer for the previous setting may be null.
        if unsafe { libc::timerfd_settime(self.0.as_raw_fd(), 0, &once, std::ptr::null_mut()) } < 0 {
            return Err(io::Error::last_os_error());
        }
        self.0.readable().await?.clear_ready();
        Ok(())
    }
}
