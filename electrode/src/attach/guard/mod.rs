//! The guard: a child process that removes clsact filters when their owner has been killed or has dropped CAP_NET_ADMIN.
//!
//! A filter belongs to its qdisc, not to a descriptor, so it outlives the process that attached it. The guard
//! is forked when an interface gets its first filter. It keeps CAP_NET_ADMIN, a netlink socket and a socket
//! to its owner. The owner registers each filter, and requests its removal when the endpoint closes. If the
//! owner's socket closes unexpectedly, the guard removes all registered filters and exits. It also removes
//! the qdisc if it created it and the qdisc is unused.
//!
//! The guard has no other descriptors or shared mappings, so it keeps no program, map or link alive. If it is
//! killed too, the filters disable themselves at a deadline that only a live owner extends (F2). The next
//! endpoint that opens in the namespace removes them, as does `elecctl detach`.

mod channel;
mod process;

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use self::channel::Channel;
use self::process::Request;
use crate::net::{FilterId, RawTc};

/// The owner's handle to an interface's guard. Dropping it stops the guard, which removes its qdisc if that is unused.
pub(super) struct Guard {
    ifindex: u32,
    channel: Mutex<Channel>,
    pid: libc::pid_t,
    /// A socket in the interface's namespace, for queries and as a fallback if the guard has died.
    tc: Mutex<RawTc>,
    created_qdisc: AtomicBool,
}

fn from_errno(errno: i32) -> io::Error {
    io::Error::from_raw_os_error(errno)
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Guard {
    /// Starts the guard of an interface in this thread's namespace, and gives the interface a clsact qdisc if it
    /// has none.
    pub(super) fn start(ifindex: u32) -> io::Result<Self> {
        let tc = RawTc::open().map_err(from_errno)?;
        let mut child_tc = RawTc::open().map_err(from_errno)?;
        let [ours, theirs] = channel::pair(channel::TIMEOUT)?;
        let pid = fork(theirs.as_raw_fd(), &mut child_tc, ifindex)?;
        drop((theirs, child_tc));
        let channel = Mutex::new(Channel::new(ours));
        let guard = Self { ifindex, channel, pid, tc: Mutex::new(tc), created_qdisc: AtomicBool::new(false) };
        guard.make_qdisc()?;
        Ok(guard)
    }

    /// Creates the interface's clsact qdisc if it is missing.
    pub(super) fn make_qdisc(&self) -> io::Result<()> {
        if self.request(Request::MAKE_QDISC)? {
            self.created_qdisc.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) fn has_filter(&self, filter: FilterId) -> io::Result<bool> {
        locked(&self.tc).has_filter(&filter).map_err(from_errno)
    }

    /// Registers an attached filter with the guard.
    pub(super) fn register(&self, filter: FilterId) -> io::Result<()> {
        self.request(Request::register(filter)).map(drop)
    }

    /// Removes a filter through the guard. If that fails, this process tries with its own privileges.
    pub(super) fn remove(&self, filter: FilterId) -> io::Result<()> {
        if self.request(Request::remove(filter)).is_err() {
            locked(&self.tc).remove_filter(&filter).map_err(from_errno)?;
        }
        Ok(())
    }

    fn request(&self, request: Request) -> io::Result<bool> {
        locked(&self.channel).call(request)
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if self.request(Request::EXIT).is_err() {
            // The guard is dead or suspended.
            // SAFETY: the child has not been reaped, so its PID cannot have been reused.
            unsafe { libc::kill(self.pid, libc::SIGKILL) };
            if self.created_qdisc.load(Ordering::Relaxed) {
                // `drop` cannot report an error.
                let _ = locked(&self.tc).remove_qdisc_if_empty(self.ifindex);
            }
        }
        // SAFETY: only this call waits for the child, and the status pointer may be null.
        unsafe { libc::waitpid(self.pid, std::ptr::null_mut(), libc::__WALL) };
    }
}

/// Forks the guard and returns its PID. Never returns in the child.
fn fork(socket: RawFd, tc: &mut RawTc, ifindex: u32) -> io::Result<libc::pid_t> {
    let shared = shared_mappings()?;
    // SAFETY: the sets are initialised before use. All signals are blocked, so none of this process's
    // handlers runs in the guard. `clone` without flags is a fork that skips the atfork handlers, which the
    // guard does not need because it never allocates. It also hides the child from a plain `wait`.
    // `process::run` never returns.
    unsafe {
        let (mut all, mut before): (libc::sigset_t, libc::sigset_t) = std::mem::zeroed();
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const all, &raw mut before);
        let pid = libc::syscall(libc::SYS_clone, 0usize, 0usize, 0usize, 0usize, 0usize);
        if pid == 0 {
            process::run(socket, tc, ifindex, &shared);
        }
        let error = io::Error::last_os_error();
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const before, std::ptr::null_mut());
        if pid < 0 { Err(error) } else { Ok(pid as libc::pid_t) }
    }
}

/// Returns the start and length of each shared mapping. The guard unmaps them, because a mapping keeps its BPF map alive.
fn shared_mappings() -> io::Result<Vec<(usize, usize)>> {
    Ok(parse_shared(&std::fs::read_to_string("/proc/self/maps")?))
}

fn parse_shared(maps: &str) -> Vec<(usize, usize)> {
    let shared = |line: &str| {
        let mut words = line.split(' ');
        let (from, to) = words.next()?.split_once('-')?;
        let [from, to] = [from, to].map(|at| usize::from_str_radix(at, 16).ok());
        words.next()?.ends_with('s').then_some((from?, to? - from?))
    };
    maps.lines().filter_map(shared).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_mappings_are_listed() {
        let maps = "55d0-55d8 r-xp 00000000 fe:01 42   /usr/bin/replica\n\
                    7f0000001000-7f0000003000 rw-s 00000000 00:0e 1055   anon_inode:bpf-map\n\
                    7ffd0000-7ffd1000 rw-p 00000000 00:00 0   [stack]\n";
        assert_eq!(parse_shared(maps), [(0x7f00_0000_1000, 0x2000)]);
    }
}
