//! Reads and drops the calling thread's capabilities. This code runs in signal handlers and after `fork`, so
//! it is async-signal-safe and returns `errno` values.

use std::ptr;

/// `_LINUX_CAPABILITY_VERSION_3`, in which each set has two 32-bit words.
const VERSION_3: u32 = 0x2008_0522;
/// An upper bound on capability numbers. The kernel rejects the numbers that it does not know.
const CAPABILITIES_MAX: libc::c_ulong = 64;
/// The bit of CAP_SETPCAP in the lower 32-bit word of a set.
const CAP_SETPCAP: u32 = 1 << 8;

#[repr(C)]
struct Header {
    version: u32,
    /// The thread ID, or 0 for the calling thread.
    pid: i32,
}

#[repr(C)]
#[derive(Copy, Clone, Default)]
struct Word {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}

fn errno() -> i32 {
    // SAFETY: the pointer to this thread's `errno` is always valid.
    unsafe { *libc::__errno_location() }
}

fn checked(result: libc::c_long) -> Result<(), i32> {
    if result == 0 { Ok(()) } else { Err(errno()) }
}

fn read() -> Result<[Word; 2], i32> {
    let header = Header { version: VERSION_3, pid: 0 };
    let mut words = [Word::default(); 2];
    // SAFETY: the header and the two data words have the layout of capability version 3.
    checked(unsafe { libc::syscall(libc::SYS_capget, ptr::from_ref(&header), words.as_mut_ptr()) })?;
    Ok(words)
}

fn write(words: &[Word; 2]) -> Result<(), i32> {
    let header = Header { version: VERSION_3, pid: 0 };
    // SAFETY: the header and the two data words have the layout of capability version 3.
    checked(unsafe { libc::syscall(libc::SYS_capset, ptr::from_ref(&header), words.as_ptr()) })
}

pub(super) fn permitted() -> Result<u64, i32> {
    let words = read()?;
    Ok(u64::from(words[0].permitted) | u64::from(words[1].permitted) << 32)
}

/// Limits the effective and permitted sets to `set`. Clears the inheritable and ambient sets and, if allowed, the bounding set.
pub(crate) fn limit_to(set: u64) -> Result<(), i32> {
    // Clear the bounding set first, because that needs CAP_SETPCAP. After a UID change, CAP_SETPCAP is
    // permitted but not effective, so raise it. Failing to clear the bounding set is harmless, since
    // `no_new_privs` also keeps `exec` from granting capabilities.
    let mut words = read()?;
    if words[0].permitted & CAP_SETPCAP != 0 {
        words[0].effective |= CAP_SETPCAP;
        write(&words)?;
    }
    for capability in 0..CAPABILITIES_MAX {
        // SAFETY: the call takes no pointers.
        unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability, 0, 0, 0) };
    }
    let clear_all = libc::PR_CAP_AMBIENT_CLEAR_ALL as libc::c_ulong;
    // SAFETY: the call takes no pointers.
    checked(unsafe { libc::prctl(libc::PR_CAP_AMBIENT, clear_all, 0, 0, 0) }.into())?;
    let word = |set: u32| Word { effective: set, permitted: set, inheritable: 0 };
    write(&[word(set as u32), word((set >> 32) as u32)])?;
    // SAFETY: the call takes no pointers.
    checked(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1 as libc::c_ulong, 0, 0, 0) }.into())
}
