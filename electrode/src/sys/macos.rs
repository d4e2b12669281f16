//! Clocks, the boot ID and polling on macOS.

use std::ffi::CStr;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::time::Duration;
use std::{io, mem, ptr};

use super::{Poller, READY_MAX, Ready, checked, timespec};

// Unlike on Linux, the monotonic clocks keep running while the system is suspended. The two clocks below run
// at the same rate, so their difference changes only during a suspend.
pub(crate) const CLOCK_AWAKE: libc::clockid_t = libc::CLOCK_UPTIME_RAW;
pub(crate) const CLOCK_WITH_SLEEP: libc::clockid_t = libc::CLOCK_MONOTONIC_RAW;

/// Returns an ID that changes when the host reboots.
pub fn boot_id() -> io::Result<String> {
    let mut id = [0u8; 64];
    let (name, mut length) = (c"kern.bootsessionuuid", id.len());
    // SAFETY: the name is a C string, and `id` holds `length` bytes.
    checked(unsafe {
        libc::sysctlbyname(name.as_ptr(), id.as_mut_ptr().cast(), &raw mut length, ptr::null_mut(), 0)
    })?;
    match CStr::from_bytes_until_nul(&id) {
        Ok(id) if !id.is_empty() => Ok(id.to_string_lossy().into_owned()),
        _ => Err(io::Error::other("kern.bootsessionuuid is not a UUID")),
    }
}

/// Returns a constant, so a new mount goes unnoticed.
pub fn mount_id(_: &std::fs::File) -> io::Result<String> {
    Ok(String::new())
}

pub(crate) fn ebpf_unavailable() -> Option<crate::Error> {
    Some(crate::Error::Unavailable { reason: "eBPF needs Linux".into(), hint: "use backend udp".into() })
}

impl Poller {
    pub(crate) fn new() -> io::Result<Self> {
        // SAFETY: the descriptor is new, so it has no other owner. Child processes do not inherit a kqueue.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(checked(libc::kqueue())?) }))
    }

    pub(crate) fn add(&self, source: BorrowedFd<'_>) -> io::Result<()> {
        let change = libc::kevent {
            ident: source.as_raw_fd() as usize,
            filter: libc::EVFILT_READ,
            flags: libc::EV_ADD,
            fflags: 0,
            data: 0,
            udata: ptr::null_mut(),
        };
        // SAFETY: the change list points to one valid `kevent`. The event list is empty, so the call does not block.
        checked(unsafe {
            libc::kevent(self.as_raw_fd(), &raw const change, 1, ptr::null_mut(), 0, ptr::null())
        })
        .map(drop)
    }

    /// Does nothing, because this system has no separate queue for clients.
    pub(crate) fn mute(&self, _: BorrowedFd<'_>, _: bool) -> io::Result<()> {
        Ok(())
    }

    /// Waits until a source is readable or `timeout` elapses.
    pub(crate) fn wait(&self, timeout: Duration) -> io::Result<Ready> {
        // SAFETY: all-zero is a valid `kevent`.
        let mut events: [libc::kevent; READY_MAX] = unsafe { mem::zeroed() };
        let timeout = timespec(timeout);
        // SAFETY: there is room for `READY_MAX` events, and the timeout outlives the call.
        let ready = unsafe {
            libc::kevent(
                self.as_raw_fd(),
                ptr::null(),
                0,
                events.as_mut_ptr(),
                READY_MAX as _,
                &raw const timeout,
            )
        };
        Ok(Ready { len: checked(ready)? as usize, sources: events.map(|event| event.ident as _) })
    }
}
