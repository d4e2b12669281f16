//! Clocks, the boot ID and polling on Linux.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::time::Duration;

use super::{Poller, READY_MAX, Ready, checked, timespec};
pub(crate) use crate::probe::unavailable_reason as ebpf_unavailable;

pub(crate) const CLOCK_AWAKE: libc::clockid_t = libc::CLOCK_MONOTONIC;
pub(crate) const CLOCK_WITH_SLEEP: libc::clockid_t = libc::CLOCK_BOOTTIME;

/// Returns an ID that changes when the host reboots.
pub fn boot_id() -> io::Result<String> {
    const PATH: &str = "/proc/sys/kernel/random/boot_id";
    let id = std::fs::read_to_string(PATH)
        .map_err(|error| io::Error::new(error.kind(), format!("{PATH}: {error}")))?;
    Ok(id.trim().to_owned())
}

impl Poller {
    pub(crate) fn new() -> io::Result<Self> {
        // SAFETY: the descriptor is new, so it has no other owner.
        Ok(Self(unsafe { OwnedFd::from_raw_fd(checked(libc::epoll_create1(libc::EPOLL_CLOEXEC))?) }))
    }

    pub(crate) fn add(&self, source: BorrowedFd<'_>) -> io::Result<()> {
        let mut event = libc::epoll_event { events: libc::EPOLLIN as u32, u64: source.as_raw_fd() as u64 };
        // SAFETY: two open descriptors and an initialised event.
        checked(unsafe {
            libc::epoll_ctl(self.as_raw_fd(), libc::EPOLL_CTL_ADD, source.as_raw_fd(), &raw mut event)
        })
        .map(drop)
    }

    /// Stops or resumes reporting a source that was added.
    pub(crate) fn mute(&self, source: BorrowedFd<'_>, is_muted: bool) -> io::Result<()> {
        use rustix::event::epoll::{EventData, EventFlags, modify};
        let events = if is_muted { EventFlags::empty() } else { EventFlags::IN };
        Ok(modify(self, source, EventData::new_u64(source.as_raw_fd() as u64), events)?)
    }

    /// Waits until a source is readable or `timeout` elapses.
    pub(crate) fn wait(&self, timeout: Duration) -> io::Result<Ready> {
        // SAFETY: all-zero is a valid epoll_event.
        let mut events: [libc::epoll_event; READY_MAX] = unsafe { std::mem::zeroed() };
        let (fd, spec) = (self.as_raw_fd(), timespec(timeout));
        let source = |event: libc::epoll_event| event.u64 as libc::c_int;
        // Prefer epoll_pwait2 (Linux 5.11), whose timeout has nanosecond resolution. Fall back to epoll_wait
        // if the kernel lacks it or an older container runtime blocks it.
        // SAFETY: pointers to initialised values, no signal mask.
        let n = unsafe {
            libc::syscall(
                libc::SYS_epoll_pwait2,
                fd,
                events.as_mut_ptr(),
                events.len() as libc::c_int,
                &raw const spec,
                std::ptr::null::<libc::sigset_t>(),
                0usize,
            )
        };
        if n >= 0 {
            return Ok(Ready { sources: events.map(source), len: n as usize });
        }
        let error = io::Error::last_os_error();
        if !matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) {
            return Err(error);
        }
        let ms = timeout.as_micros().div_ceil(1000).min(i32::MAX as u128) as i32;
        // SAFETY: as above.
        let n = unsafe { libc::epoll_wait(fd, events.as_mut_ptr(), events.len() as i32, ms) };
        Ok(Ready { len: checked(n)? as usize, sources: events.map(source) })
    }
}

#[cfg(all(test, target_arch = "x86_64"))]
pub(crate) mod tests {
    use super::*;

    /// Installs a seccomp filter for this thread, like that of a container runtime.
    pub(crate) fn forbid_system_call(number: libc::c_long) {
        let filter = |code: u32, jt: u8, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt, jf, k };
        let mut program = [
            // Load the system call number, and return EPERM if it matches.
            filter(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
            filter(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, number as u32),
            filter(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
            filter(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
        ];
        let program = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
        // SAFETY: the program outlives the call. Both calls affect only this thread.
        unsafe {
            assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
            let mode = libc::SECCOMP_MODE_FILTER;
            assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program), 0);
        }
    }

    #[test]
    fn wait_falls_back_without_epoll_pwait2() {
        let waited = std::thread::spawn(|| {
            forbid_system_call(libc::SYS_epoll_pwait2);
            Poller::new()?.wait(Duration::from_micros(10))
        });
        assert_eq!(waited.join().unwrap().unwrap().len, 0);
    }
}
