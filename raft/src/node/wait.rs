//! Waiting for messages and broadcasts.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use electrode::WakePolicy;
use raft::Storage;

use super::Node;
use crate::{Acks, Config, Result};

/// How long a follower stops batching after it has forwarded a request to the leader. It then wakes for every
/// entry, so that the request completes promptly.
const EAGER_AFTER_REQUEST: Duration = Duration::from_millis(200);

/// Decides whether a follower lets entries accumulate in the kernel log while it sleeps.
pub(super) struct Batching {
    /// How long a follower batches entries in the kernel log, or zero if it wakes for every entry.
    drain_interval: Duration,
    /// The number of datagrams in the kernel log that wakes a follower before `drain_interval` has elapsed.
    drain_slots: u64,
    /// `Stats::entries_received` before the last sleep.
    entries_seen: u64,
    pub forwarded_at: Option<Instant>,
}

impl Batching {
    pub(crate) fn new(config: &Config) -> Self {
        let drain_interval = if config.acks == Acks::Kernel { config.drain_interval } else { Duration::ZERO };
        let drain_slots = config.endpoint.log_slots.div_ceil(4).into();
        Self { drain_interval, drain_slots, entries_seen: 0, forwarded_at: None }
    }

    /// Returns the maximum sleep and the wake policy. An idle follower wakes for the first entry.
    fn wake_policy(&mut self, entries_received: u64) -> (Duration, WakePolicy) {
        let is_batching = std::mem::replace(&mut self.entries_seen, entries_received) < entries_received
            && !self.drain_interval.is_zero()
            && self.forwarded_at.is_none_or(|at| at.elapsed() >= EAGER_AFTER_REQUEST);
        if is_batching {
            (self.drain_interval, WakePolicy::Batch(self.drain_slots))
        } else {
            (Duration::MAX, WakePolicy::Eager)
        }
    }
}

/// Methods for waiting.
impl<T: Storage> Node<T> {
    /// Sleeps until a message arrives, the [waker](Self::waker) is woken or `timeout` elapses, and passes the
    /// received messages to raft-rs. It may return early, and does not sleep while the node has a `Ready`.
    ///
    /// Like `step`, it must not be called between `ready` and `advance`.
    ///
    /// # Errors
    ///
    /// Returns a failure of the socket or the directory, including one in an earlier call. The node has then stopped: drop it.
    pub fn wait(&mut self, timeout: Duration) -> Result<()> {
        self.wait_with_clients(timeout, &mut |_, _| {})
    }

    /// Like [`Self::wait`], for a service whose clients share the node's port. It passes the source and payload of
    /// [their datagrams](electrode::Event::Message) to `on_client`.
    ///
    /// Those datagrams need Electrode's internal header, and plain ones are dropped. Serve ordinary clients on a socket
    /// of their own, from a thread that calls the [waker](Self::waker).
    pub fn wait_with_clients(
        &mut self,
        timeout: Duration,
        on_client: &mut dyn FnMut(SocketAddr, &[u8]),
    ) -> Result<()> {
        self.run_unless_stopped(|node| {
            let (sleep_max, policy) = node.prepare_to_wait()?;
            node.transport.wait(timeout.min(sleep_max), policy)?;
            node.receive(on_client)
        });
        self.take_failure()
    }

    /// Like [`Self::wait`], but suspends a tokio task (feature `tokio`). Use it as a branch of `select!`, beside
    /// your ticks and proposals, and check `has_ready` after every branch.
    /// Give the ticks' interval `MissedTickBehavior::Delay`, so that no burst of ticks follows a stall.
    ///
    /// With [`Acks::Kernel`], a call of the node can block the task when the member joins or leaves a leader, because
    /// the node then syncs a small file, `transport.toml`.
    ///
    /// # Errors
    ///
    /// As for [`Self::wait`].
    ///
    /// # Panics
    ///
    /// Panics outside a runtime with I/O and timers. All calls must come from the same runtime.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe: it takes messages from the socket only when it completes.
    #[cfg(feature = "tokio")]
    pub async fn wait_async(&mut self) -> Result<()> {
        if let Some((sleep_max, policy)) = self.run_unless_stopped(Self::prepare_to_wait) {
            let slept = self.transport.wait_async(sleep_max, policy).await;
            self.run_unless_stopped(|node| {
                slept.map_err(Into::into).and_then(|()| node.receive(&mut |_, _| {}))
            });
        }
        self.take_failure()
    }

    /// Returns how long the node may sleep, and what wakes it.
    fn prepare_to_wait(&mut self) -> Result<(Duration, WakePolicy)> {
        self.resume_transfer()?;
        self.reconcile()?;
        if self.raw.has_ready() {
            return Ok((Duration::ZERO, WakePolicy::Eager));
        }
        // This replaces the empty `MsgAppend`s with which raft-rs would announce the commit index.
        if self.raw.raft.should_bcast_commit() && !self.transport.is_commit_announced() {
            self.transport.announce_commit()?;
        }
        Ok(self.batching.wake_policy(self.stats.entries_received))
    }

    fn receive(&mut self, on_client: &mut dyn FnMut(SocketAddr, &[u8])) -> Result<()> {
        self.doorbell.clear();
        self.transport.poll(on_client)?;
        while let Some(warning) = self.transport.next_warning() {
            slog::warn!(self.warnings.logger, "{}", warning);
        }
        self.step_incoming()
    }
}
