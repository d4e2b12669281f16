//! Sleeping until something happens: arm, look once more, wait, disarm.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::time::{Duration, Instant};

use super::Endpoint;
use crate::backend::Wake;
use crate::clock::gave_way;
use crate::error::{Error, Result};
use crate::words::GateState;

/// Events since the last sleep that still are a dialogue, where one follows the other. Where processes acknowledge looking pays for no more: under load
/// a nap gathers more for the next poll, and so for each wake-up of a follower.
const QUIET_EVENTS: usize = 4;

/// The wake policy of a sleeping follower. A datagram on the socket always wakes it.
#[doc(alias = "WakePolicy")]
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Patience {
    /// Wakes as soon as the kernel logs an op or learns of a commit.
    Eager,
    /// Wakes once this many ops are logged or a gap is filled. Commits and fewer ops wait for the timeout.
    Batch(u64),
}

impl Endpoint {
    /// Returns a descriptor for your own event loop. It becomes readable when a datagram arrives or an armed
    /// doorbell rings.
    ///
    /// Call [`Endpoint::arm`] before each sleep and [`Endpoint::disarm`] after it. Otherwise packets handled
    /// in the kernel cause no wake-up, and ops wait for the next timeout. `AsyncEndpoint` (feature `tokio`)
    /// does both.
    ///
    /// # Panics
    ///
    /// Panics in a simulation, which has no descriptors.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.wait.as_ref().expect("a simulated endpoint has no descriptor").as_fd()
    }

    /// Makes [`Endpoint::wait`] also return when `fd` is readable. Keep `fd` open as long as the endpoint,
    /// and drain it after waking, because `wait` does not sleep while it is readable.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if `fd` cannot be added to the epoll set.
    pub fn wake_on(&mut self, fd: BorrowedFd<'_>) -> Result<()> {
        let Some(wait) = &self.wait else { return Ok(()) };
        super::open::watch(wait, fd).map_err(Error::io("epoll_ctl"))
    }

    /// Arms the doorbells before you wait on [`Endpoint::fd`]. Returns `false`, with nothing armed, if events
    /// are already pending.
    pub fn arm(&mut self, patience: Patience) -> bool {
        let wake = match self.state {
            GateState::Lead => Wake { on_quorum: self.leader.in_flight() > 0, ..Wake::default() },
            GateState::Follow if self.path.appends() => {
                let next = self.follower.held.next();
                match patience {
                    Patience::Eager => Wake {
                        at_op: Some(next),
                        at_commit: Some(self.follower.commit.next()),
                        on_quorum: false,
                    },
                    Patience::Batch(ops) => {
                        let at = crate::types::OpNumber(self.follower.held.0 + ops);
                        // Early batches wait for the end of a hole, and for no op before it: a ring costs more than an op.
                        let at = self.follower.gap_end().map_or(at, |end| end.max(next).min(at));
                        Wake { at_op: Some(at), ..Wake::default() }
                    }
                }
            }
            _ => return true,
        };
        if wake == Wake::default() {
            return true;
        }
        self.path.arm(wake);
        // What happened before the bell was armed did not ring it.
        let due = match self.state {
            GateState::Lead => self.leader.would_complete(&*self.path),
            _ => {
                let tail = self.path.tail();
                wake.at_op.is_some_and(|op| tail >= op)
                    || wake.at_commit.is_some_and(|op| self.path.commit_seen(self.epoch) >= op)
            }
        };
        if due {
            self.path.disarm();
        }
        !due
    }

    /// Disarms the doorbells that [`Endpoint::arm`] armed.
    pub fn disarm(&mut self) {
        self.path.disarm();
    }

    /// Records work that arrived outside this endpoint, such as in-process requests. [`Endpoint::wait`]
    /// counts it as events when it decides whether to [busy-poll](crate::config::EndpointConfig::busy_poll).
    pub fn count_events(&mut self, events: usize) {
        self.events_since_wait += events;
    }

    /// Returns whether the kernel has counted a quorum that the next poll will report, even with a budget of
    /// zero. Makes no system call.
    pub fn has_quorum(&self) -> bool {
        self.state == GateState::Lead && self.leader.would_complete(&*self.path)
    }

    /// Looks for `time` without sleeping, where that pays; whether there is something to poll. Gives way to whoever else wants the CPU.
    fn look(&mut self, time: Duration) -> bool {
        let events = std::mem::take(&mut self.events_since_wait);
        let pays = events > 0 && (events <= QUIET_EVENTS || self.path.appends());
        if time.is_zero() || !pays || self.state == GateState::Follow {
            return false;
        }
        let fd = self.fd().as_raw_fd();
        let since = Instant::now();
        loop {
            if self.has_quorum() {
                return true;
            }
            self.stats.waits += 1;
            if epoll_wait(fd, Duration::ZERO).is_ok_and(|ready| ready > 0) {
                return true;
            }
            // Somebody else had work for this CPU: looking on would take it away from them.
            if gave_way() || since.elapsed() >= time {
                return false;
            }
        }
    }

    /// Runs the steps that [`Endpoint::wait`] takes before it sleeps, for callers that wait on
    /// [`Endpoint::fd`].
    ///
    /// Flushes, busy-polls for at most `look_max` if that is worthwhile, and [arms](Endpoint::arm) the
    /// doorbells. Returns `false` if events are pending.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if flushing fails.
    #[doc(alias = "park")]
    pub fn prepare_to_sleep(&mut self, look_max: Duration, patience: Patience) -> Result<bool> {
        self.flush()?;
        if self.wait.is_none() {
            return Ok(false);
        }
        Ok(!self.look(look_max.min(self.config.busy_poll)) && self.arm(patience))
    }

    /// Runs the steps that [`Endpoint::wait`] takes after it sleeps: disarms the doorbells, and periodically
    /// checks for network changes.
    #[doc(alias = "unpark")]
    pub fn wake_up(&mut self) {
        self.path.disarm();
        self.look_around();
    }

    /// Flushes queued sends and blocks until there is something to poll or `timeout` elapses.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if sending or waiting fails. A timeout or a signal is not an error.
    pub fn wait(&mut self, timeout: Duration, patience: Patience) -> Result<()> {
        if !self.prepare_to_sleep(timeout, patience)? {
            return Ok(());
        }
        let fd = self.fd().as_raw_fd();
        let result = epoll_wait(fd, timeout);
        self.stats.waits += 1;
        self.wake_up();
        match result {
            Err(e) if e.kind() != io::ErrorKind::Interrupted => Err(Error::io("epoll_wait")(e)),
            _ => Ok(()),
        }
    }
}

/// [`Endpoint::fd`], with what it says of doorbells.
impl AsFd for Endpoint {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd()
    }
}

/// [`Endpoint::fd`], with what it says of doorbells.
impl AsRawFd for Endpoint {
    fn as_raw_fd(&self) -> RawFd {
        self.fd().as_raw_fd()
    }
}

/// How many sources are ready, 0 after `timeout`.
pub(super) fn epoll_wait(fd: i32, timeout: Duration) -> io::Result<usize> {
    // SAFETY: all-zero is a valid epoll_event.
    let mut events: [libc::epoll_event; 4] = unsafe { std::mem::zeroed() };
    let spec = libc::timespec {
        tv_sec: timeout.as_secs() as libc::time_t,
        tv_nsec: libc::c_long::from(timeout.subsec_nanos()),
    };
    // epoll_pwait2 has nanoseconds (Linux 5.11). Older kernels do not know it, and older container runtimes do not allow it.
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
        return Ok(n as usize);
    }
    let error = io::Error::last_os_error();
    if !matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) {
        return Err(error);
    }
    let ms = timeout.as_micros().div_ceil(1000).min(i32::MAX as u128) as i32;
    // SAFETY: as above.
    let n = unsafe { libc::epoll_wait(fd, events.as_mut_ptr(), events.len() as i32, ms) };
    if n < 0 { Err(io::Error::last_os_error()) } else { Ok(n as usize) }
}

#[cfg(all(test, target_arch = "x86_64"))]
mod tests {
    use super::*;

    /// As a container runtime does that is older than the call.
    fn forbid_epoll_pwait2() {
        let filter = |code: u32, jt: u8, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt, jf, k };
        let mut program = [
            // The call's number; refused with EPERM if it is this one.
            filter(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
            filter(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, libc::SYS_epoll_pwait2 as u32),
            filter(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32),
            filter(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
        ];
        let program = libc::sock_fprog { len: program.len() as u16, filter: program.as_mut_ptr() };
        // SAFETY: numbers, and a program that lives until the call is over. Both are for this thread alone.
        unsafe {
            assert_eq!(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), 0);
            let mode = libc::SECCOMP_MODE_FILTER;
            assert_eq!(libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program), 0);
        }
    }

    #[test]
    fn a_runtime_that_forbids_the_finer_clock_ends_nobody() {
        let waited = std::thread::spawn(|| {
            forbid_epoll_pwait2();
            // SAFETY: no preconditions; the result is checked by whoever waits.
            let epoll = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
            let ready = epoll_wait(epoll, Duration::from_micros(10));
            // SAFETY: a descriptor that was just made.
            unsafe { libc::close(epoll) };
            ready
        });
        assert_eq!(waited.join().unwrap().unwrap(), 0);
    }
}
