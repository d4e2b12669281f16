//! A cross-process lock on an interface's clsact qdisc.
//!
//! The kernel has no atomic way to remove a qdisc only if it is empty. The guard, a child process, cleans up
//! after its parent was killed. Without the lock, it could remove the qdisc just after a new process has
//! attached filters to it.
//!
//! Taking the lock means binding an abstract Unix socket address. Such an address is exclusive within a
//! network namespace, and is released when its process dies. This module must not allocate, because the guard
//! calls it after a fork.

use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

/// The wait is bounded because any unprivileged process could hold the address.
const TRIES: u32 = 1000;
static RETRY_DELAY: libc::timespec = libc::timespec { tv_sec: 0, tv_nsec: 1_000_000 };
const NAME: &[u8] = b"electrode-clsact-";

/// An acquired lock, which is released on drop.
pub(crate) struct QdiscLock {
    _socket: OwnedFd,
}

impl QdiscLock {
    /// Locks the qdisc of an interface in this thread's namespace. Returns `None` if that fails or takes more
    /// than one second. The caller then proceeds without the lock.
    pub(crate) fn acquire(ifindex: u32) -> Option<Self> {
        // SAFETY: the call takes no pointers.
        let fd = unsafe { libc::socket(libc::AF_UNIX, libc::SOCK_DGRAM | libc::SOCK_CLOEXEC, 0) };
        if fd < 0 {
            return None;
        }
        // SAFETY: the descriptor is new and has no other owner.
        let socket = unsafe { OwnedFd::from_raw_fd(fd) };
        let (address, bytes) = address(ifindex);
        for _ in 0..TRIES {
            // SAFETY: `address` is initialised and at least `bytes` long.
            if unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), bytes) } == 0 {
                return Some(Self { _socket: socket });
            }
            // SAFETY: the duration is initialised, and the second pointer may be null.
            unsafe { libc::nanosleep(&raw const RETRY_DELAY, std::ptr::null_mut()) };
        }
        None
    }
}

/// Returns the abstract address: a zero byte, `NAME` and the interface index.
fn address(ifindex: u32) -> (libc::sockaddr_un, libc::socklen_t) {
    // SAFETY: all-zero is a valid address.
    let mut address: libc::sockaddr_un = unsafe { std::mem::zeroed() };
    address.sun_family = libc::AF_UNIX as libc::sa_family_t;
    let name = NAME.iter().copied().chain(ifindex.to_ne_bytes());
    let mut bytes = size_of::<libc::sa_family_t>() + 1;
    for (to, from) in address.sun_path.iter_mut().skip(1).zip(name) {
        *to = from as libc::c_char;
        bytes += 1;
    }
    (address, bytes as libc::socklen_t)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An index that no real interface has.
    const IFINDEX: u32 = u32::MAX - 7;

    #[test]
    fn lock_is_per_interface() {
        let held = QdiscLock::acquire(IFINDEX).unwrap();
        assert!(QdiscLock::acquire(IFINDEX - 1).is_some(), "another interface");
        let waiting = std::thread::spawn(|| QdiscLock::acquire(IFINDEX).is_some());
        drop(held);
        assert!(waiting.join().unwrap());
    }

    #[test]
    fn acquire_times_out() {
        let _held = QdiscLock::acquire(IFINDEX - 2).unwrap();
        assert!(QdiscLock::acquire(IFINDEX - 2).is_none());
    }
}
