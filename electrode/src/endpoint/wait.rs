//! Sleeping until something happens: arm, look once more, wait, disarm.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::time::{Duration, Instant};

use super::Endpoint;
use crate::backend::Wake;
use crate::clock::gave_way;
use crate::error::{Error, Result};
use crate::sys::Poller;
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
        self.poller().as_fd()
    }

    pub(super) fn poller(&self) -> &Poller {
        self.wait.as_ref().expect("a simulated endpoint has no descriptor")
    }

    /// Makes [`Endpoint::wait`] also return when `fd` is readable. Keep `fd` open as long as the endpoint,
    /// and drain it after waking, because `wait` does not sleep while it is readable.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if `fd` cannot be added to the epoll set or kqueue.
    pub fn wake_on(&mut self, fd: BorrowedFd<'_>) -> Result<()> {
        let Some(wait) = &self.wait else { return Ok(()) };
        wait.add(fd).map_err(Error::io("watching a descriptor"))
    }

    /// Arms the doorbells before you wait on [`Endpoint::fd`]. Returns `false`, with nothing armed, if events
    /// are already pending.
    pub fn arm(&mut self, patience: Patience) -> bool {
        let wake = match self.gate.state() {
            GateState::Lead => Wake { on_quorum: self.leader.in_flight() > 0, ..Wake::default() },
            GateState::Follow if self.path.appends() => {
                let next = self.held().next();
                match patience {
                    Patience::Eager => Wake {
                        at_op: Some(next),
                        at_commit: Some(self.receiver.follower().commit.next()),
                        on_quorum: false,
                    },
                    Patience::Batch(ops) => {
                        let at = crate::types::OpNumber(self.held().0 + ops);
                        // Early batches wait for the end of a hole, and for no op before it: a ring costs more than an op.
                        let at = self.receiver.follower().gap_end().map_or(at, |end| end.max(next).min(at));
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
        let due = match self.gate.state() {
            GateState::Lead => self.leader.would_complete(&*self.path),
            _ => {
                let tail = self.path.tail();
                wake.at_op.is_some_and(|op| tail >= op)
                    || wake.at_commit.is_some_and(|op| self.path.commit_seen(self.gate.epoch()) >= op)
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
        self.gate.state() == GateState::Lead && self.leader.would_complete(&*self.path)
    }

    /// Looks for `time` without sleeping, where that pays; whether there is something to poll. Gives way to whoever else wants the CPU.
    fn look(&mut self, time: Duration) -> bool {
        let events = std::mem::take(&mut self.events_since_wait);
        let pays = events > 0 && (events <= QUIET_EVENTS || self.path.appends());
        if time.is_zero() || !pays || self.gate.state() == GateState::Follow {
            return false;
        }
        let since = Instant::now();
        loop {
            if self.has_quorum() {
                return true;
            }
            self.stats.waits += 1;
            if self.poller().wait(Duration::ZERO).is_ok_and(|ready| ready > 0) {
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
        self.check_network();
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
        let result = self.poller().wait(timeout);
        self.stats.waits += 1;
        self.wake_up();
        match result {
            Err(e) if e.kind() != io::ErrorKind::Interrupted => Err(Error::io("waiting for events")(e)),
            _ => Ok(()),
        }
    }

    /// Changes [`busy_poll`](crate::config::EndpointConfig::busy_poll).
    pub fn set_busy_poll(&mut self, time: std::time::Duration) {
        self.config.busy_poll = time;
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
