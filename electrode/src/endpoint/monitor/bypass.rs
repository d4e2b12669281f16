//! Reports why packets miss the kernel fast path, and adapts the socket when the programs move.
//!
//! Packets bypass the program if it was detached, its interface was re-created, the address has moved, or an
//! earlier program ends the TC chain. User space then handles all packets, correctly but more slowly.

use super::Endpoint;
use super::cause::Cause;
use super::drops::DropMonitor;
use super::fallback::Replies;
use super::misses::{Counts, MissMonitor};
use crate::abi::{Header, Kind, Verdict};
use crate::backend::Attachment;
use crate::config::Hook;
use crate::net::multicast::set_multicast_options;
use crate::words::GateState;

/// The number of consecutive checks without any next hop that triggers a report. Neighbour resolution takes some time.
const UNICAST_CHECKS_MIN: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Bypass {
    /// Why programs are not attached.
    detached: Option<String>,
    /// The report of the last reattachment, and the ingress program's packet count at that time.
    reattached: Option<(String, u64)>,
    /// Why the client path cannot send.
    client_path_failure: Option<String>,
    /// Consecutive checks in which the leader's broadcast program reached no peer.
    unicast_checks: u32,
    misses: MissMonitor,
    drops: DropMonitor,
    acks_need_stack: bool,
    acks: Replies,
    tails: Replies,
    /// The Prepares that reached the socket because they asked for its ack.
    socket_prepares: u64,
}

/// # Handling network conditions
///
/// These calls report why packets miss the fast path, and adapt to the path MTU and to members that have left.
impl Endpoint {
    /// Returns the likely reason if most packets miss the kernel fast path, or if it steadily drops members'
    /// packets. Detection takes up to two seconds and needs traffic from other members.
    ///
    /// It also reports that the socket has taken over from a program whose packets keep vanishing. The endpoints
    /// infer that from your retransmissions ([`resend`](Self::resend), [`request_tails`](Self::request_tails)) and
    /// from clients' retries. They try the program again at least every 35 s, which costs one retransmission.
    pub fn bypassed(&self) -> Option<&str> {
        let Bypass { detached, reattached, client_path_failure, .. } = &self.monitor.bypass;
        let reattached = reattached.as_ref().map(|(report, _)| report);
        let report = detached.as_ref().or(client_path_failure.as_ref()).or(reattached);
        report.map(String::as_str).or_else(|| self.bypass_cause().map(Cause::text))
    }

    /// Returns whether the configuration enables any offload.
    #[doc(hidden)]
    pub fn has_offloads(&self) -> bool {
        let offloads = self.config.offloads;
        offloads.broadcast || offloads.fast_ack || offloads.quorum
    }

    fn bypass_cause(&self) -> Option<Cause> {
        let Bypass { unicast_checks, misses, drops, acks_need_stack, .. } = &self.monitor.bypass;
        acks_need_stack
            .then_some(Cause::AcksNeedStack)
            .or(misses.report())
            .or(self.sender.loses_templates().then_some(Cause::TemplatesLost))
            .or((*unicast_checks >= UNICAST_CHECKS_MIN).then_some(Cause::NoNextHop))
            .or(drops.report())
            .or_else(|| self.fallback_cause())
    }

    fn fallback_cause(&self) -> Option<Cause> {
        let Bypass { acks, tails, .. } = &self.monitor.bypass;
        let replies = (acks.have_failed().then_some(Cause::AcksVanish))
            .or(tails.have_failed().then_some(Cause::TailsVanish))
            .filter(|_| self.gate.state() != GateState::Lead)
            .or(self.read_cache.replies.have_failed().then_some(Cause::CachedRepliesVanish));
        let loses_copies =
            self.monitor.prepares.copies_have_failed() && self.fast_path.templates_seen().is_some();
        replies
            .map(|cause| if self.choice.hook == Hook::Xdp.name() { Cause::XdpRepliesVanish } else { cause })
            .or(loses_copies.then_some(Cause::CopiesVanish))
    }

    /// Records a valid Prepare or AskTail that asks for a reply from the socket (F13).
    pub(in crate::endpoint) fn on_socket_request(&mut self, header: &Header) {
        let is_prepare = header.kind() == Some(Kind::Prepare);
        self.monitor.bypass.socket_prepares += u64::from(is_prepare);
        // Only a reply that the program would have sent counts.
        if is_prepare && self.acks_in_kernel() && header.last() == self.last_op() {
            self.monitor.bypass.acks.on_socket_request(header.last.get());
        } else if !is_prepare && self.program_answers(header) && self.gate.state() == GateState::Follow {
            self.monitor.bypass.tails.on_socket_request(header.round_tag.get());
        }
    }

    /// Returns whether a follower's program responds to this AskTail (L16).
    fn program_answers(&self, request: &Header) -> bool {
        let confirms_view = self.choice.hook != "none" && self.config.offloads.quorum;
        self.logs_in_kernel() || confirms_view && request.sender() == Some(self.gate.leader())
    }

    /// Returns whether frames from other VLANs could be accepted as members' frames. This is the case if XDP
    /// was requested on an interface with VLAN devices, because NICs strip VLAN tags before XDP.
    pub fn accepts_foreign_vlans(&self) -> bool {
        self.fast_path.mistakes_vlans()
    }

    /// Compares the ingress program's counters, if any, with the datagrams that user space received.
    pub(super) fn check_bypass(&mut self) {
        let Some(verdicts) = self.fast_path.verdicts().ok().filter(|verdicts| !verdicts.is_empty()) else {
            return;
        };
        // `heard` counts the datagrams that user space received, and `outside` those from non-members.
        let (heard, offloads) = (self.stats.heard, self.config.offloads);
        let counts = Counts {
            verdicts,
            received: heard.total() - heard.outside,
            offloadable: u64::from(offloads.fast_ack)
                * (heard.prepares + heard.commits).saturating_sub(self.monitor.bypass.socket_prepares)
                + u64::from(offloads.quorum) * heard.acks,
        };
        let offloads_broadcast =
            self.gate.state() == GateState::Lead && self.fast_path.templates_seen().is_some();
        let reaches_no_peer = offloads_broadcast
            && !self.monitor.peers(&self.config).is_empty()
            && self.reached_by_broadcast().is_empty();
        let leader_needs_stack =
            self.gate.state() == GateState::Follow && self.fast_path.needs_stack(self.gate.leader());
        // If no Prepare gets as far as its ack, the miss monitor knows the better reason.
        let acks_need_stack =
            leader_needs_stack && self.acks_in_kernel() && counts.of(&[Verdict::PassOffloadOff]) > 0;
        let (bypass, processed) = (&mut self.monitor.bypass, counts.processed());
        bypass.drops.sample(processed, |verdict| counts.of(&[verdict]));
        bypass.misses.sample(&counts);
        bypass.acks.on_check(counts.of(&[Verdict::TxAck, Verdict::TxAckRepeated]));
        bypass.acks_need_stack = acks_need_stack;
        bypass.tails.on_check(counts.of(&[Verdict::TxTail]));
        // Misses since the reattachment show that it did not help, and their cause is the more useful report.
        bypass.reattached.take_if(|(_, before)| processed > *before || bypass.misses.report().is_some());
        bypass.unicast_checks = if reaches_no_peer { bypass.unicast_checks.saturating_add(1) } else { 0 };
        self.follow_programs(&counts);
        self.fast_path.publish_bypass(self.bypass_cause().map_or(0, |cause| cause as u64));
    }

    /// Adapts the sockets to where the programs are now.
    fn follow_programs(&mut self, counts: &Counts) {
        let mut moved_to = None;
        if let Some(Attachment { report, interface, is_complete }) = self.fast_path.take_attachment() {
            let bypass = &mut self.monitor.bypass;
            (bypass.detached, bypass.reattached) = match is_complete {
                true => (None, Some((report, counts.processed()))),
                false => (Some(report), None),
            };
            bypass.misses.restart(counts);
            bypass.unicast_checks = 0;
            moved_to = interface;
        }
        if let Some(interface) = &moved_to {
            // If this fails, broadcast templates go to the old interface. The sender detects their loss.
            let _ = set_multicast_options(self.socket.socket(), self.config.addr().ip(), interface);
            self.sender.retry_templates();
            self.set_up_gro(interface);
        }
        let failure = self.client_path.as_mut().and_then(|path| path.follow(moved_to.as_ref()).err());
        self.monitor.bypass.client_path_failure =
            failure.map(|error| format!("the client path waits for its interface to come up: {error}"));
    }
}
