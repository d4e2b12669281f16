//! A BPF file system without a mount point.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::PathBuf;

use crate::sys::checked;

/// From `enum fsconfig_command`.
const FSCONFIG_CMD_CREATE: libc::c_uint = 6;

/// A temporary BPF file system for [pinned logs](crate::pinned_log). Child processes inherit it, and it
/// disappears with the last process that has it open.
#[derive(Debug)]
pub struct BpfFs(OwnedFd);

impl BpfFs {
    /// Creates the file system. Needs CAP_SYS_ADMIN.
    pub fn new() -> io::Result<Self> {
        // SAFETY: the only pointer is to a static C string.
        let context = descriptor(unsafe { libc::syscall(libc::SYS_fsopen, c"bpf".as_ptr(), 1) })?;
        let (null, context_fd) = (std::ptr::null::<u8>(), context.as_raw_fd());
        // SAFETY: `context_fd` is open, and this command takes no key or value.
        checked(unsafe {
            libc::syscall(libc::SYS_fsconfig, context_fd, FSCONFIG_CMD_CREATE, null, null, 0)
        })?;
        // The new descriptor is not close-on-exec, so that children inherit it.
        // SAFETY: `context_fd` is open.
        descriptor(unsafe { libc::syscall(libc::SYS_fsmount, context_fd, 0, 0) }).map(Self)
    }

    /// Returns a path that is valid in this process and its children.
    pub fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

fn descriptor(result: libc::c_long) -> io::Result<OwnedFd> {
    // SAFETY: the descriptor is new and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(checked(result)? as libc::c_int) })
}
