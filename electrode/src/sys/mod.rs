//! Wrappers for system calls that differ between Linux and macOS. They are public only for the other crates
//! of this workspace, and are not a stable API.

pub mod files;
#[cfg(target_os = "linux")]
mod mount;
#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(target_os = "macos", path = "macos.rs")]
mod os;
pub mod socket;

#[cfg(target_os = "linux")]
pub use mount::mount_id;
pub use os::boot_id;
#[cfg(target_os = "macos")]
pub use os::mount_id;
#[cfg(all(test, target_os = "linux", target_arch = "x86_64"))]
pub(crate) use os::tests::forbid_system_call;
pub(crate) use os::{CLOCK_AWAKE, CLOCK_WITH_SLEEP, ebpf_unavailable};

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::time::Duration;

/// Whether this build avoids Linux's extensions. It is true on macOS, and in the tests of `scripts/targets`.
pub const PORTABLE: bool = cfg!(portable);

/// A level-triggered epoll set or kqueue. Its own descriptor is readable while one of its sources is.
pub(crate) struct Poller(OwnedFd);

/// The most sources that one wait reports.
const READY_MAX: usize = 4;

/// The sources that a wait found readable.
pub(crate) struct Ready {
    sources: [RawFd; READY_MAX],
    len: usize,
}

impl Ready {
    pub(crate) fn any(&self) -> bool {
        self.len > 0
    }

    /// Returns whether `source` is known not to have been readable. A full list may be incomplete.
    pub(crate) fn excludes(&self, source: RawFd) -> bool {
        self.len < READY_MAX && !self.sources[..self.len].contains(&source)
    }
}

#[cfg(feature = "tokio")]
impl Poller {
    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        self.0.try_clone().map(Self)
    }
}

impl AsFd for Poller {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for Poller {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Starts to load `bytes` bytes from `start` into the CPU's cache, on x86-64. Any address is allowed.
#[inline]
pub fn prefetch(start: *const u8, bytes: usize) {
    const LINE_BYTES: usize = 64;
    for _line in (0..bytes).step_by(LINE_BYTES).map(|offset| start.wrapping_add(offset)) {
        // SAFETY: every x86-64 CPU has this instruction, and it neither faults nor changes memory.
        #[cfg(target_arch = "x86_64")]
        unsafe {
            std::arch::x86_64::_mm_prefetch::<{ std::arch::x86_64::_MM_HINT_T1 }>(_line.cast());
        }
    }
}

/// Converts the return value of a system call that sets `errno`.
pub(crate) fn checked<T: Default + PartialOrd>(result: T) -> io::Result<T> {
    if result < T::default() { Err(io::Error::last_os_error()) } else { Ok(result) }
}

fn timespec(timeout: Duration) -> libc::timespec {
    // About three years. macOS rejects longer timeouts.
    const SECONDS_MAX: u64 = 100_000_000;
    libc::timespec { tv_sec: timeout.as_secs().min(SECONDS_MAX) as _, tv_nsec: timeout.subsec_nanos().into() }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::*;

    #[test]
    fn poller_is_level_triggered() {
        let (poller, (sender, receiver)) = (Poller::new().unwrap(), UnixDatagram::pair().unwrap());
        poller.add(receiver.as_fd()).unwrap();
        assert_eq!(poller.wait(Duration::from_micros(10)).unwrap().len, 0);
        sender.send(&[1]).unwrap();
        assert_eq!(poller.wait(Duration::MAX).unwrap().len, 1);
        assert_eq!(poller.wait(Duration::ZERO).unwrap().len, 1);
        receiver.recv(&mut [0]).unwrap();
        assert_eq!(poller.wait(Duration::ZERO).unwrap().len, 0);
    }
}
