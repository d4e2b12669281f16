//! The calls that every protocol needs. They have their own module so that rustdoc lists them first.

use std::io;
use std::time::Duration;

use super::{Endpoint, Event, Gate, Round, WakePolicy};
use crate::backend::RoundSlot;
use crate::config::EndpointConfig;
use crate::error::{Error, Result};
use crate::net::Interface;

/// # Essential calls
///
/// [Open](Self::open) the endpoint, and open its [gate](Self::gate) as leader or follower. The leader then
/// [broadcasts](Self::elec_broadcast), and every member alternates between [waiting](Self::wait) and
/// [polling](Self::elec_poll_message).
impl Endpoint {
    /// Queues `payload` for broadcast to `round.targets`, and starts counting their acks (paper section 4.1).
    /// The packet is called a Prepare.
    ///
    /// [`Endpoint::flush`] or the next poll sends all queued packets in a batch.
    /// [`Event::Quorum`] reports when the round completes.
    ///
    /// Followers acknowledge a known op without comparing its bytes, so each op is broadcast only once (L19). After
    /// [`Gate::lead`], you may broadcast the inherited ops and the rounds that it dropped, **with their original bytes**.
    ///
    /// A round may skip ops, but a follower acknowledges it only once it holds all earlier ones. Independent rounds may
    /// start in any order.
    ///
    /// If a key may encrypt, leave [`PREPARE_OVERHEAD_BYTES`](crate::auth::PREPARE_OVERHEAD_BYTES) free in each batch.
    /// Otherwise encryption pushes a full batch over the MTU, and the batch takes the slow path.
    ///
    /// # Errors
    ///
    /// - [`Error::Role`] if the endpoint is not leading.
    /// - [`Error::TooLarge`] if the payload exceeds [`Endpoint::payload_bytes_max`].
    /// - [`Error::Round`] with [`Error::is_window_full`] if earlier rounds must complete first.
    /// - [`Error::Round`] if the ops are invalid, already used or out of order, the commit number exceeds 48 bits, the
    ///   [threshold](Round::threshold) does not fit the voters, or independent and cumulative rounds would be in flight
    ///   together.
    #[doc(alias = "broadcast", alias = "AppendEntries")]
    pub fn elec_broadcast(&mut self, round: &Round, payload: &[u8]) -> Result<()> {
        self.check_round(round, payload)?;
        self.check_threshold(round)?;
        self.begin_round(round, payload)
    }

    pub(super) fn begin_round(&mut self, round: &Round, payload: &[u8]) -> Result<()> {
        if let Some(reason) = self.leader.reject_reason(round, self.config.quorum_window) {
            return Err(round.error(reason));
        }
        // L1: publish the round before its packet can be sent.
        self.fast_path.begin_round(&RoundSlot {
            epoch: self.gate.epoch(),
            view: self.gate.view(),
            op: round.last,
            tag: round.tag,
            voters: round.voters,
            threshold: round.threshold,
        });
        self.leader.begin(*round);
        self.queue_round(round, payload);
        Ok(())
    }

    /// Delivers pending events to `f` without blocking, and returns their number (paper section 4.4).
    ///
    /// Flushes queued sends, reports everything that the kernel logged and counted, and receives up to
    /// `budget` datagrams. The last receive batch is processed whole, so it can exceed the budget.
    ///
    /// On Linux, members and [clients](Endpoint::send_client_messages) have separate receive queues. Members come first,
    /// but clients get one receive batch even if members have used up the budget. The first poll after a
    /// [wait](Self::wait) may skip the queues that the wait found empty.
    ///
    /// `f` cannot call the endpoint, so queue the events that need a response. **Append every queued
    /// [`Event::Logged`] before you vote**, even one that is queued behind the request for the vote. It is already
    /// acknowledged, and [`Gate::freeze`] does not deliver it again.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if a system call fails; [`Error::NotKept`] if `f` does not confirm an [`Event::Keep`].
    #[doc(alias = "poll", alias = "recv")]
    pub fn elec_poll_message(&mut self, budget: usize, f: &mut dyn FnMut(Event<'_>)) -> Result<usize> {
        let mut events = 0;
        let mut f = |event: Event<'_>| {
            events += usize::from(!matches!(event, Event::Keep(_)));
            f(event);
        };
        self.flush()?;
        self.fast_path.renew_lease();
        self.monitor_if_due();
        self.adapt_gro();
        self.receive(budget, &mut f)?;
        self.report_progress(&mut f);
        self.flush()?;
        self.count_events(events);
        Ok(events)
    }

    /// Opens an endpoint. It logs and acknowledges nothing until its [gate](Endpoint::gate) is opened.
    ///
    /// [`Backend::Auto`](crate::config::Backend::Auto) uses eBPF if available, and UDP sockets otherwise; see [`Endpoint::choice`]. Only
    /// opening needs capabilities ([`crate::privileges::NEEDED`]), and only for eBPF. The endpoint still
    /// works and closes normally after [`crate::privileges::drop_all`].
    ///
    /// # Errors
    ///
    /// - [`Error::Config`] if the configuration is invalid.
    /// - [`Error::Bind`] or [`Error::Interface`] if the address or interface is unusable.
    /// - [`Error::Unavailable`] or [`Error::Kernel`] if eBPF is required but cannot be loaded or attached.
    /// - [`Error::Io`] if another system call fails.
    pub fn open(config: EndpointConfig) -> Result<Self> {
        Self::open_on(config, None, Interface::for_endpoint)
    }

    /// Returns the gate, which freezes and opens the fast path.
    pub fn gate(&mut self) -> Gate<'_> {
        Gate(self)
    }

    /// Flushes queued sends and blocks until there is something to poll or `timeout` elapses.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if sending or waiting fails. A timeout or a signal is not an error.
    pub fn wait(&mut self, timeout: Duration, policy: WakePolicy) -> Result<()> {
        if !self.prepare_to_sleep(timeout, policy)? {
            return Ok(());
        }
        let result = self.wait_readable(timeout);
        self.wake_up();
        match result {
            Err(e) if e.kind() != io::ErrorKind::Interrupted => Err(Error::io("waiting for events")(e)),
            _ => Ok(()),
        }
    }
}
