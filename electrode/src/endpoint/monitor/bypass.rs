//! Detects that members' packets bypass the ingress program, and reattaches the programs if that helps.
//!
//! Packets bypass the program if it was detached, its interface was re-created, the address has moved, or an
//! earlier program ends the TC chain. User space then handles all packets, correctly but more slowly.

use super::Endpoint;
use super::drops::DropMonitor;
use crate::abi::Verdict;
use crate::backend::Reattached;
use crate::endpoint::open::{may_enable_gro, set_multicast_options};
use crate::net::{Interface, has_gro};
use crate::words::GateState;

/// The number of bypassing datagrams that triggers a report. It leaves a margin for datagrams that the kernel
/// counted before a check, and user space only after it.
const BYPASSED_MIN: u64 = 20;

/// The number of consecutive checks without any next hop that triggers a report. Neighbour resolution takes some time.
const UNICAST_CHECKS_MIN: u32 = 4;

/// The packet counts of the ingress program and of user space at the last check.
#[derive(Debug, Default)]
pub(super) struct Bypass {
    processed: u64,
    received: u64,
    /// The datagrams in `received` that are not application messages.
    offloadable: u64,
    /// The count of [`Verdict::PassFraming`] at the last check.
    framing: u64,
    /// Datagrams received since the program last processed one.
    missed: u64,
    /// The counts of [`UNSUPPORTED`] when the program last processed a datagram.
    unsupported: [u64; UNSUPPORTED.len()],
    reason: Option<String>,
    /// Consecutive checks in which the leader's broadcast program reached no peer.
    unicast_checks: u32,
    drops: DropMonitor,
}

/// Verdicts for packets that are for this endpoint, but arrive in a form that the program does not support.
const UNSUPPORTED: [Verdict; 2] = [Verdict::PassHardwareAddress, Verdict::PassFraming];

/// Returns whether the verdict shows that the ingress program processed a packet for this endpoint.
fn is_processed(verdict: Verdict) -> bool {
    // The `Carrier*` and `Clone*` verdicts count broadcasts at egress, and `Rang` counts wake-ups.
    !matches!(
        verdict,
        Verdict::PassForeign
            | Verdict::PassHardwareAddress
            | Verdict::PassFraming
            | Verdict::Carrier
            | Verdict::CarrierMalformed
            | Verdict::CloneSent
            | Verdict::CloneFailed
            | Verdict::CloneUnresolved
            | Verdict::Rang
    )
}

impl Endpoint {
    /// Returns the likely reason if packets bypass the kernel fast path, or if it steadily drops members'
    /// packets. Detection takes about a second and needs traffic from other members.
    pub fn bypassed(&self) -> Option<&str> {
        let lost = "broadcasts fall back to unicast: another TC program or filter takes them before the \
             broadcast program runs";
        let no_next_hop = "broadcasts fall back to unicast: every other member is reached through a different interface \
             or through IPsec";
        let egress = || {
            let reaches_no_peer = self.monitor.bypass.unicast_checks >= UNICAST_CHECKS_MIN;
            self.sender.loses_templates().then_some(lost).or_else(|| reaches_no_peer.then_some(no_next_hop))
        };
        self.monitor.bypass.reason.as_deref().or_else(egress).or(self.monitor.bypass.drops.report())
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
        let count = |include: &dyn Fn(Verdict) -> bool| -> u64 {
            verdicts.iter().filter(|(verdict, _)| include(*verdict)).map(|(_, n)| n).sum()
        };
        let processed = count(&is_processed);
        let unsupported = UNSUPPORTED.map(|unsupported| count(&|verdict| verdict == unsupported));
        // `heard` counts the datagrams that user space received, and `outside` those from non-members.
        let received = self.stats.heard.total() - self.stats.heard.outside;
        let offloadable = received - self.stats.heard.messages;
        let framing = count(&|verdict| verdict == Verdict::PassFraming);
        // `carriers_met` counts broadcast templates, and is `None` without an egress program.
        let offloads_broadcast =
            self.gate.state() == GateState::Lead && self.fast_path.carriers_met().is_some();
        let reaches_no_peer = offloads_broadcast
            && !self.monitor.peers(&self.config).is_empty()
            && self.reached_by_broadcast().is_empty();
        let bypass = &mut self.monitor.bypass;
        bypass.drops.sample(processed, |dropped| count(&|verdict| verdict == dropped));
        // Virtual links deliver a GSO batch of messages unsegmented, which counts as `PassFraming`. That is
        // not a bypass, because messages always go to user space.
        let passed_only_messages = framing > bypass.framing && offloadable == bypass.offloadable;
        if processed > bypass.processed || passed_only_messages {
            (bypass.missed, bypass.reason, bypass.unsupported) = (0, None, unsupported);
        } else {
            bypass.missed += received - bypass.received;
        }
        (bypass.processed, bypass.received) = (processed, received);
        (bypass.offloadable, bypass.framing) = (offloadable, framing);
        bypass.unicast_checks = if reaches_no_peer { bypass.unicast_checks.saturating_add(1) } else { 0 };
        let is_bypassed = bypass.missed >= BYPASSED_MIN;
        let is_degraded = is_bypassed || self.sender.loses_templates() || reaches_no_peer;
        if is_degraded && let Some(reason) = self.reattach() {
            self.monitor.bypass.reason = Some(reason);
            return;
        }
        if is_bypassed && self.monitor.bypass.reason.is_none() {
            let has_increased = |index: usize| unsupported[index] > self.monitor.bypass.unsupported[index];
            let reason = if has_increased(0) {
                "frames from members are not addressed to the MAC address of this replica's interface, so \
                 the ingress program passes them to the network stack"
            } else if has_increased(1) {
                "packets from members arrive coalesced (GRO), fragmented or without a checksum, so the \
                 ingress program passes them to the network stack. If receive offload was enabled after \
                 this replica started, restart it"
            } else {
                "packets from members bypass the ingress program: an earlier program ends the TC chain, \
                 they arrive on another interface (see `ip route get`; the parent of a macvlan answers \
                 ARP unless arp_ignore is 1), or IPsec encrypts them"
            };
            self.monitor.bypass.reason = Some(reason.into());
        }
    }

    /// Reattaches the programs if they were detached or the address moved, and returns a report.
    fn reattach(&mut self) -> Option<String> {
        let config = &self.config;
        let reattached = self.fast_path.attach_again(&|| Interface::for_endpoint(config))?;
        Some(self.on_reattached(reattached))
    }

    /// Adapts the socket to the programs' new interface, and returns the report.
    fn on_reattached(&mut self, reattached: Reattached) -> String {
        if let Some(interface) = &reattached.to {
            // If this fails, broadcast templates go to the old interface. The sender detects their loss.
            let _ = set_multicast_options(&self.socket, self.config.addr().ip(), interface);
            self.sender.retry_templates();
            if !may_enable_gro(self.choice.hook, has_gro(&interface.name)) {
                self.socket.disable_gro();
            }
        }
        reattached.reason
    }
}
