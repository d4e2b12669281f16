//! Whether the members' packets still meet the ingress program, and in a form that it takes. Somebody may take it off, make its
//! interface again, give the address to another one, or put a program in front that ends the line. Everything works on then, but
//! slowly: what no program takes, user space does. Programs that are gone are attached again, and those that the address has left
//! follow it.

use super::Endpoint;
use super::drops::DropMonitor;
use crate::abi::Verdict;
use crate::backend::Reattached;
use crate::endpoint::open::{may_take_joined, multicast_options};
use crate::net::{Interface, joins_received};
use crate::words::GateState;

/// Datagrams of members that met no program before it counts as bypassed: more than what may be under way between two counts.
const ENOUGH: u64 = 20;

/// Looks in a row at which the program could copy for nobody before that counts: addresses of neighbours take a moment.
const LOOKS: u32 = 4;

/// What came by the program, and what came without it.
#[derive(Debug, Default)]
pub(super) struct Bypass {
    judged: u64,
    heard: u64,
    /// The part of `heard` that is not application messages.
    offloadable: u64,
    /// The count of [`Verdict::PassFraming`] at the last check.
    framing: u64,
    /// Since the program judged anything.
    missed: u64,
    /// What it had left to the stack by then, for each of [`UNFIT`].
    unfit: [u64; UNFIT.len()],
    reason: Option<String>,
    /// Looks in a row at which a leader's program could copy for nobody.
    alone: u32,
    drops: DropMonitor,
}

/// Packets for this endpoint that the program leaves to the stack because of how they come.
const UNFIT: [Verdict; 2] = [Verdict::PassHardwareAddress, Verdict::PassFraming];

/// Whether the verdict is about a packet for this endpoint that the program could use.
fn is_of_use(verdict: Verdict) -> bool {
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
        let alone = "broadcasts fall back to unicast: every other member is reached through a different interface \
             or through IPsec";
        let egress = || {
            let is_alone = self.monitor.bypass.alone >= LOOKS;
            self.sender.loses_templates().then_some(lost).or_else(|| is_alone.then_some(alone))
        };
        self.monitor.bypass.reason.as_deref().or_else(egress).or(self.monitor.bypass.drops.report())
    }

    /// Returns whether frames from other VLANs could be accepted as members' frames. This is the case if XDP
    /// was requested on an interface with VLAN devices, because NICs strip VLAN tags before XDP.
    pub fn mistakes_vlans(&self) -> bool {
        self.path.mistakes_vlans()
    }

    /// Compares what the program judged with what arrived, where it counts anything.
    pub(super) fn check_bypass(&mut self) {
        let Some(verdicts) = self.path.verdicts().ok().filter(|verdicts| !verdicts.is_empty()) else {
            return;
        };
        let count = |is_meant: &dyn Fn(Verdict) -> bool| -> u64 {
            verdicts.iter().filter(|(verdict, _)| is_meant(*verdict)).map(|(_, n)| n).sum()
        };
        let judged = count(&is_of_use);
        let unfit = UNFIT.map(|unfit| count(&|verdict| verdict == unfit));
        let heard = self.stats.heard.total() - self.stats.heard.outside;
        let offloadable = heard - self.stats.heard.messages;
        let framing = count(&|verdict| verdict == Verdict::PassFraming);
        let copies = self.gate.state() == GateState::Lead && self.path.carriers_met().is_some();
        let is_alone =
            copies && !self.monitor.peers(&self.config).is_empty() && self.reached_by_carrier().is_empty();
        let bypass = &mut self.monitor.bypass;
        bypass.drops.sample(judged, |dropped| count(&|verdict| verdict == dropped));
        // Members send messages in GSO batches, which virtual links deliver whole. Messages go to user space in any case.
        let passed_only_messages = framing > bypass.framing && offloadable == bypass.offloadable;
        if judged > bypass.judged || passed_only_messages {
            (bypass.missed, bypass.reason, bypass.unfit) = (0, None, unfit);
        } else {
            bypass.missed += heard - bypass.heard;
        }
        (bypass.judged, bypass.heard) = (judged, heard);
        (bypass.offloadable, bypass.framing) = (offloadable, framing);
        bypass.alone = if is_alone { bypass.alone.saturating_add(1) } else { 0 };
        let is_bypassed = bypass.missed >= ENOUGH;
        let matters = is_bypassed || self.sender.loses_templates() || is_alone;
        if matters && let Some(reason) = self.attach_again() {
            self.monitor.bypass.reason = Some(reason);
            return;
        }
        if is_bypassed && self.monitor.bypass.reason.is_none() {
            let comes_as = |at: usize| unfit[at] > self.monitor.bypass.unfit[at];
            let reason = if comes_as(0) {
                "frames from members are not addressed to the MAC address of this replica's interface, so \
                 the ingress program passes them to the network stack"
            } else if comes_as(1) {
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

    /// Puts programs back that are gone from the interface, or that the address has left, and says so.
    fn attach_again(&mut self) -> Option<String> {
        let config = &self.config;
        let again = self.path.attach_again(&|| Interface::carrying(config))?;
        Some(self.settle(again))
    }

    /// Has the socket fit the place where the programs are now. Returns why they are there.
    fn settle(&mut self, again: Reattached) -> String {
        if let Some(interface) = &again.to {
            // Without it templates would still leave by the interface before; then they are lost, which is noticed.
            let _ = multicast_options(&self.socket, self.config.addr().ip(), interface);
            self.sender.retry_templates();
            if !may_take_joined(self.choice.hook, joins_received(&interface.name)) {
                self.socket.take_single();
            }
        }
        again.reason
    }
}
