//! Waiting for events, by busy-polling or by sleeping. Before it sleeps, the endpoint arms the doorbells:
//! shared words that ask the kernel programs for a wake-up.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::time::{Duration, Instant};

use super::Endpoint;
use crate::backend::Wake;
use crate::clock::yield_was_contended;
use crate::error::{Error, Result};
use crate::net::socket::Queue;
use crate::sys::Poller;
use crate::words::GateState;

/// Without kernel acks, the endpoint busy-polls only if it handled at most this many events since the last
/// wait. Under higher load, sleeping builds larger batches, so followers wake less often.
const BUSY_POLL_EVENTS_MAX: usize = 4;

/// The wake policy of a sleeping follower. A datagram on the socket always wakes it.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum WakePolicy {
    /// Wakes as soon as the kernel logs an op or learns of a commit.
    Eager,
    /// Wakes once this many ops are logged or a gap is filled. Smaller batches and commits are seen only when the wait times out.
    Batch(u64),
}

/// # Using your own event loop
///
/// [`wait`](Self::wait) is enough for a thread that serves only this endpoint. These calls add other descriptors to
/// it, or let another event loop do the sleeping.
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
        self.poller.as_ref().expect("a simulated endpoint has no descriptor")
    }

    /// Makes [`Endpoint::wait`] also return when `fd` is readable. Keep `fd` open as long as the endpoint,
    /// and drain it after waking, because `wait` does not sleep while it is readable.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if `fd` cannot be added to the epoll set or kqueue.
    pub fn wake_on(&mut self, fd: BorrowedFd<'_>) -> Result<()> {
        let Some(poller) = &self.poller else { return Ok(()) };
        poller.add(fd).map_err(Error::io("watching a descriptor"))
    }

    /// Arms the doorbells before you wait on [`Endpoint::fd`]. Returns `false`, with nothing armed, if events
    /// are already pending.
    pub fn arm(&mut self, policy: WakePolicy) -> bool {
        self.client_path.iter_mut().for_each(|path| path.programs.set_armed(true));
        let is_idle = !self.has_requests() && self.arm_offloads(policy);
        if !is_idle {
            self.disarm();
        }
        is_idle
    }

    fn has_requests(&self) -> bool {
        self.client_path.as_ref().is_some_and(|path| path.programs.has_requests())
    }

    fn arm_offloads(&mut self, policy: WakePolicy) -> bool {
        let wake = match self.gate.state() {
            GateState::Lead => Wake { on_quorum: self.leader.in_flight() > 0, ..Wake::default() },
            GateState::Follow if self.fast_path.appends() => {
                let next = self.last_op().next();
                match policy {
                    WakePolicy::Eager => Wake {
                        at_op: Some(next),
                        at_commit: Some(self.receiver.follower().commit.next()),
                        on_quorum: false,
                    },
                    WakePolicy::Batch(ops) => {
                        let threshold = crate::types::OpNumber(self.last_op().0.saturating_add(ops));
                        // If batches are buffered behind a gap, wake once the whole gap is filled. Waking
                        // earlier would cost more than it saves.
                        let threshold = self
                            .receiver
                            .follower()
                            .gap_end()
                            .map_or(threshold, |end| end.max(next).min(threshold));
                        Wake { at_op: Some(threshold), ..Wake::default() }
                    }
                }
            }
            _ => return true,
        };
        if wake == Wake::default() {
            return true;
        }
        self.fast_path.arm(wake);
        // Earlier changes did not ring the doorbell, so check once more.
        let has_pending = match self.gate.state() {
            GateState::Lead => self.leader.would_complete(&*self.fast_path),
            _ => {
                let tail = self.fast_path.tail();
                wake.at_op.is_some_and(|op| tail >= op)
                    || wake.at_commit.is_some_and(|op| self.fast_path.commit_seen(self.gate.epoch()) >= op)
            }
        };
        !has_pending
    }

    /// Disarms the doorbells that [`Endpoint::arm`] armed.
    pub fn disarm(&mut self) {
        self.client_path.iter_mut().for_each(|path| path.programs.set_armed(false));
        self.fast_path.disarm();
    }

    /// Records work that arrived outside this endpoint, such as in-process requests. [`Endpoint::wait`]
    /// counts it as events when it decides whether to [busy-poll](crate::config::EndpointConfig::busy_poll).
    pub fn count_events(&mut self, events: usize) {
        self.events_since_wait = self.events_since_wait.saturating_add(events);
    }

    /// Stops or resumes waking for the clients' receive queue. Polls still receive its datagrams.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if the system call fails.
    #[doc(hidden)]
    pub fn mute_clients(&mut self, is_muted: bool) -> Result<()> {
        // A wait has not looked at a muted queue.
        self.empty_queues = [false; 2];
        let Some((poller, clients)) = self.poller.as_ref().zip(self.socket.receiver(Queue::Clients)) else {
            return Ok(());
        };
        poller.mute(clients.as_fd(), is_muted).map_err(Error::io("watching a descriptor"))
    }

    /// Makes the next wait busy-poll, however many events came before, because a response is due within a round trip.
    pub(crate) fn expect_response(&mut self) {
        self.events_since_wait = 1;
    }

    /// Returns whether the kernel has counted a quorum that the next poll will report, even with a budget of
    /// zero. Makes no system call.
    pub fn has_quorum(&self) -> bool {
        self.gate.state() == GateState::Lead && self.leader.would_complete(&*self.fast_path)
    }

    /// Returns whether a source becomes readable within `timeout`.
    pub(super) fn wait_readable(&mut self, timeout: Duration) -> std::io::Result<bool> {
        self.stats.waits += 1;
        let ready = self.poller().wait(timeout)?;
        self.empty_queues = self.socket.empty_queues(&ready);
        Ok(ready.any())
    }

    /// Busy-polls for up to `time` if that is worthwhile. Returns whether events are pending.
    fn busy_poll(&mut self, time: Duration) -> bool {
        let events = std::mem::take(&mut self.events_since_wait);
        let is_worthwhile = events > 0 && (events <= BUSY_POLL_EVENTS_MAX || self.acks_in_kernel());
        if time.is_zero() || !is_worthwhile || self.gate.state() == GateState::Follow {
            return false;
        }
        let start = Instant::now();
        loop {
            if self.has_quorum() || self.has_requests() {
                return true;
            }
            if self.wait_readable(Duration::ZERO).unwrap_or(false) {
                return true;
            }
            // Stop if another thread needs this CPU.
            if yield_was_contended() || start.elapsed() >= time {
                return false;
            }
        }
    }

    /// Runs the steps that [`Endpoint::wait`] takes before it sleeps, for callers that wait on
    /// [`Endpoint::fd`].
    ///
    /// Flushes, busy-polls for at most `poll_max` if that is worthwhile, and [arms](Endpoint::arm) the
    /// doorbells. Returns `false` if events are pending.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if flushing fails.
    #[doc(alias = "park")]
    pub fn prepare_to_sleep(&mut self, poll_max: Duration, policy: WakePolicy) -> Result<bool> {
        self.flush()?;
        if self.poller.is_none() {
            return Ok(false);
        }
        Ok(!self.busy_poll(poll_max.min(self.config.busy_poll)) && self.arm(policy))
    }

    /// Runs the steps that [`Endpoint::wait`] takes after it sleeps: disarms the doorbells, and periodically
    /// checks for network changes.
    #[doc(alias = "unpark")]
    pub fn wake_up(&mut self) {
        self.disarm();
        self.check_network();
    }

    /// Returns [`busy_poll`](crate::config::EndpointConfig::busy_poll).
    pub fn busy_poll_time(&self) -> Duration {
        self.config.busy_poll
    }

    /// Changes [`busy_poll`](crate::config::EndpointConfig::busy_poll).
    pub fn set_busy_poll(&mut self, time: std::time::Duration) {
        self.config.busy_poll = time;
    }
}

/// See [`Endpoint::fd`]. Arm the doorbells before waiting on the descriptor.
impl AsFd for Endpoint {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd()
    }
}

/// See [`Endpoint::fd`]. Arm the doorbells before waiting on the descriptor.
impl AsRawFd for Endpoint {
    fn as_raw_fd(&self) -> RawFd {
        self.fd().as_raw_fd()
    }
}
