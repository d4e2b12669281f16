//! The calls that every member needs. They have their own module so that rustdoc lists them first.

use std::net::SocketAddr;
use std::time::Duration;

use super::warnings::PEER_NAME;
use super::{
    BACKLOG_BYTES_MAX, Config, Incoming, MESSAGE_BYTES_MAX, POLL_BUDGET, Transport, peers, wire,
    with_pin_dir_hint,
};
#[cfg(doc)]
use crate::Error;
use crate::diagnostics::PathProber;
use crate::types::ReplicaId;
use crate::{Endpoint, Result, WakePolicy};

/// # Essential calls
///
/// Every member alternates between [`wait`](Self::wait) and [`poll`](Self::poll). The consensus library's own
/// messages leave through [`send`](Self::send), and arrive through [`next_incoming`](Self::next_incoming).
impl Transport {
    /// Opens the directory and the endpoint. [`Self::next_record`] then returns the records that the previous process acknowledged
    /// and may not have persisted. Append them before you vote.
    ///
    /// # Errors
    ///
    /// [`Error::Directory`] if the directory is in use, damaged or not writable, and the errors of [`Endpoint::open_with_pinned_log`].
    pub fn open(config: Config) -> Result<Self> {
        Self::open_with(config, |endpoint, pinned_log| match pinned_log {
            Some(log) => {
                Endpoint::open_with_pinned_log(endpoint, log).map_err(|error| with_pin_dir_hint(error, log))
            }
            None => Endpoint::open(endpoint),
        })
    }

    /// Receives without blocking, and runs the retransmission timers. Returns the number of endpoint events that were handled.
    ///
    /// `on_client` gets only those datagrams of non-members that have Electrode's internal header. Most services pass
    /// `&mut |_, _| {}`, and [serve clients on another socket](Self#serving-clients).
    ///
    /// # Errors
    ///
    /// Fails if the socket or the directory fails, with [`Error::Superseded`], or after an invalid [`Self::broadcast`].
    pub fn poll(&mut self, on_client: &mut dyn FnMut(SocketAddr, &[u8])) -> Result<usize> {
        let events =
            self.receive(on_client, |endpoint, sink| endpoint.elec_poll_message(POLL_BUDGET, sink))?;
        let now = self.endpoint.now_ns();
        for peer in self.peers.take_restarted(&mut self.endpoint)?.iter() {
            self.reset_peer(peer)?;
        }
        for peer in self.peers.run_timers(now, peers::path_payload_bytes(&self.endpoint)).iter() {
            self.reset_peer(peer)?;
        }
        self.poll_replication(now)?;
        for peer in self.peers.probe_paths(&mut self.endpoint, now)?.iter() {
            self.warnings.push(PathProber::warning(PEER_NAME, self.endpoint.members()[peer.index()], None));
        }
        self.warnings.check(&self.endpoint, self.peers.silent(), now);
        Ok(events)
    }

    /// Flushes, and blocks until there is something to poll, a timer is due or `timeout` elapses.
    /// The threshold of [`WakePolicy::Batch`] is in datagrams, not records.
    pub fn wait(&mut self, timeout: Duration, policy: WakePolicy) -> Result<()> {
        match self.prepare_to_wait(timeout)? {
            Duration::ZERO => Ok(()),
            timeout => self.endpoint.wait(timeout, policy),
        }
    }

    /// Like [`Self::wait`], but suspends a tokio task (feature `tokio`). It is cancel safe, and does not busy-poll.
    ///
    /// # Panics
    ///
    /// Panics outside a runtime with I/O and timers. All calls must come from the same runtime.
    #[cfg(feature = "tokio")]
    pub async fn wait_async(&mut self, timeout: Duration, policy: WakePolicy) -> Result<()> {
        let timeout = self.prepare_to_wait(timeout)?;
        // Under load, events are always pending, which must not starve other tasks.
        tokio::task::coop::consume_budget().await;
        if timeout.is_zero() {
            return Ok(());
        }
        let readiness = match &mut self.readiness {
            Some(readiness) => readiness,
            none => none.insert(crate::endpoint::Readiness::register(&self.endpoint)?),
        };
        tokio::time::timeout(timeout, readiness.wait(&mut self.endpoint, policy)).await.unwrap_or(Ok(()))
    }

    /// Queues a message. Messages arrive once and in order, unless either member restarts or finds the other [unreachable](Incoming::Unreachable).
    ///
    /// Returns `false` and drops the message if `to` is not [reachable](Self::is_reachable), [`BACKLOG_BYTES_MAX`] are queued for it, or the message exceeds
    /// [`MESSAGE_BYTES_MAX`].
    pub fn send(&mut self, to: ReplicaId, message: &[u8]) -> bool {
        let has_room = self.queued_bytes(to) < BACKLOG_BYTES_MAX && message.len() <= MESSAGE_BYTES_MAX;
        self.peers.get_mut(to).filter(|_| has_room).map(|peer| peer.send(wire::MESSAGE, message)).is_some()
    }

    /// Takes the next message or notification that [`Self::poll`] has received.
    pub fn next_incoming(&mut self) -> Option<Incoming> {
        self.peers.next_incoming()
    }

    /// Takes the next warning for the operator, such as one about a path MTU black hole, a firewall or a wrong key. Log it after each poll.
    pub fn next_warning(&mut self) -> Option<String> {
        self.warnings.pop()
    }
}
