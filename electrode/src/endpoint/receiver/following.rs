//! The follower's calls, and those that make a member's restart safe.

use std::path::Path;

#[cfg(doc)]
use crate::Error;
use crate::config::{Acks, EndpointConfig};
use crate::endpoint::sender::queue_ack;
use crate::endpoint::{Endpoint, Event};
use crate::error::Result;
use crate::net::Interface;
use crate::types::{Epoch, OpNumber, ReplicaId};
use crate::words::GateState;

/// # Following
///
/// A follower receives the leader's batches as [`Event::Logged`]. By default, they are acknowledged on receipt. To
/// sync them to disk first, use [`Acks::ByCaller`] and [`acknowledge`](Self::acknowledge).
impl Endpoint {
    /// Returns the last op delivered in [`Event::Logged`], or the gate's starting op if the gate was reopened later.
    pub fn last_op(&self) -> OpNumber {
        self.receiver.follower.last_op
    }

    /// Returns when the kernel or user space last received a fresh packet from the leader, in
    /// `CLOCK_MONOTONIC` nanoseconds (U9).
    ///
    /// A valid packet is fresh if it carries new ops or is a new Commit. Replays do not count. The kernel's
    /// timestamps can be early by up to 25 ms.
    #[doc(alias = "heartbeat")]
    pub fn last_leader_ns(&self) -> u64 {
        self.receiver.last_leader_ns.max(self.fast_path.last_leader_ns())
    }

    /// Acknowledges ops up to `op` to the leader, with [`Acks::ByCaller`].
    /// Opening the gate resets the durable op, so call this again afterwards.
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the endpoint is not following.
    pub fn acknowledge(&mut self, op: OpNumber) -> Result<()> {
        self.gate.require(GateState::Follow, "an ack")?;
        let op = op.min(self.receiver.follower.last_op);
        if op.0 == 0 {
            return Ok(());
        }
        self.receiver.follower.make_durable(op);
        self.publish_durable();
        if !self.receiver.last_batch.is_in_view(self.gate.view()) {
            // An ack must echo fields of a Prepare, and none has arrived in this view. The ack is sent when
            // the leader retransmits (F8).
            return Ok(());
        }
        let (batch, leader) = (self.receiver.last_batch.batch(op), self.gate.leader());
        let ack =
            self.sender.origin().prepare_ok(&batch, Some(leader), self.receiver.expected_incarnation(leader));
        queue_ack(&mut self.socket, &mut self.stats, &ack, self.config.members[leader.index()]);
        Ok(())
    }

    /// Changes when this endpoint acknowledges, in any state of the gate. It first delivers the kernel log to `f`.
    ///
    /// After a change to [`Acks::ByCaller`], every op that was acknowledged on receipt has been delivered. A
    /// change to [`Acks::OnReceipt`] acknowledges all delivered ops.
    ///
    /// # Errors
    ///
    /// As for [`Gate::freeze`](crate::endpoint::Gate::freeze).
    pub fn set_acks(&mut self, acks: Acks, f: &mut dyn FnMut(Event<'_>)) -> Result<()> {
        let is_following = self.gate.state() == GateState::Follow;
        if is_following {
            self.acquire_log(f)?;
            self.persist(f)?;
        }
        self.record_acknowledged();
        self.config.acks = acks;
        self.receiver.follower.set_acks(acks);
        self.fast_path.set_log_only(acks == Acks::ByCaller);
        if self.receiver.owns_log {
            self.reopen(false)?;
        }
        if is_following && acks == Acks::OnReceipt {
            self.acknowledge(self.last_op())?;
        }
        Ok(())
    }

    /// Takes the next gap in the log beyond the first gap, which [`Event::Gap`] reports. Each gap is returned
    /// once. Reporting all gaps to the leader after a poll lets the leader repair them in one round trip.
    pub fn take_later_gap(&mut self) -> Option<std::ops::RangeInclusive<OpNumber>> {
        self.receiver.follower.take_later_gap()
    }
}

/// # Surviving restarts
///
/// Each start of a member is an *incarnation*. These calls keep an earlier incarnation's acks from counting, and
/// preserve what it has acknowledged.
impl Endpoint {
    /// Counts acks from `peer` only if they carry this incarnation. With 0, none count (L2).
    ///
    /// Prepares and Commits of any other incarnation are dropped too, without an event. Only an [`Event::Message`]
    /// reveals a new incarnation, so **each member must send its peers a message at each start**, and repeat it until
    /// they respond. An ID of [`MEMBERS_MAX`](crate::MEMBERS_MAX) or more is ignored.
    pub fn expect_incarnation(&mut self, peer: ReplicaId, incarnation: u32) {
        let Some(expected) = self.receiver.incarnations.get_mut(peer.index()) else { return };
        let before = std::mem::replace(expected, incarnation);
        self.stop_adopting(peer);
        self.publish_incarnation(peer);
        if before != incarnation {
            self.encryption.header_tags.on_restart(peer);
            // A new incarnation restarts its sequence numbers.
            let is_leader = peer == self.gate.leader();
            self.receiver.replay.set_incarnation(peer, incarnation, is_leader);
            // A follower may learn the incarnation only after it has opened its gate.
            if is_leader && (before != 0 || self.gate.state() != GateState::Follow) {
                self.gate.on_leader_replaced();
            }
            if is_leader && self.gate.state() == GateState::Follow {
                self.fast_path.restart_count(self.gate.epoch(), self.receiver.replay.leader().count);
            }
        }
    }

    /// Returns the time after which the programs of this member's previous incarnation can no longer
    /// acknowledge, in `CLOCK_MONOTONIC` nanoseconds (D4).
    ///
    /// A member that lost its log must not start recovery before then. The caller must ensure that the
    /// previous process has exited.
    pub fn previous_incarnation_expiry_ns(&self) -> u64 {
        self.fast_path.previous_incarnation_ends_ns().max(self.orphaned_filters_expiry_ns)
    }

    /// [`Endpoint::open`] followed by [`Endpoint::pin_log`], except that an unusable `log` directory is refused before any program
    /// is attached.
    ///
    /// # Errors
    ///
    /// Returns the errors of both methods.
    pub fn open_with_pinned_log(config: EndpointConfig, log: &Path) -> Result<Self> {
        let mut endpoint = Self::open_on(config, Some(log), Interface::for_endpoint)?;
        endpoint.pin_log(log)?;
        Ok(endpoint)
    }

    /// Makes acknowledged ops survive a crash of this process.
    ///
    /// Creates the directory `log` on a BPF file system and pins the kernel log there
    /// ([`crate::pinned_log`]). Ops that user space logs are acknowledged once the caller has persisted them
    /// ([`Event::Keep`]). The caller must also persist its log before each opening of the gate.
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the gate has ever been opened. Also fails if the log cannot be pinned in `log`.
    pub fn pin_log(&mut self, log: &Path) -> Result<()> {
        if self.gate.epoch() != Epoch(0) {
            return Err(self.gate.role_error("pinning the log", "be new"));
        }
        if self.fast_path.appends() {
            self.fast_path.pin_log(log)?;
        }
        self.receiver.is_log_pinned = true;
        Ok(())
    }

    /// Returns whether [`Endpoint::pin_log`] is in effect.
    pub fn is_log_pinned(&self) -> bool {
        self.receiver.is_log_pinned
    }
}
