//! Results of raw libbpf calls, which return a negative errno on failure.

use std::io;
use std::os::fd::{FromRawFd, OwnedFd};

pub(crate) fn check(result: i32) -> io::Result<()> {
    if result < 0 { Err(io::Error::from_raw_os_error(-result)) } else { Ok(()) }
}

/// # Safety
/// `result` must be an error, or a new descriptor that nothing else owns.
pub(crate) unsafe fn owned_fd(result: i32) -> io::Result<OwnedFd> {
    // SAFETY: guaranteed by the caller.
    check(result).map(|()| unsafe { OwnedFd::from_raw_fd(result) })
}
