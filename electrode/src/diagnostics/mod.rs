//! Internal: finds the network faults that would otherwise drop packets silently. The replica and
//! [`Transport`](crate::transport::Transport) share this module. Its interface is unstable.

mod path_mtu;

pub use self::path_mtu::{MIN_MTU_PAYLOAD_BYTES, PathProber, Probe};

use std::net::{IpAddr, SocketAddr};

use crate::Endpoint;
use crate::abi::Verdict;
use crate::config::EndpointConfig;
use crate::net::PathMtu;
use crate::types::{ReplicaId, ReplicaSet};

/// Returns the largest payload that this host sends to `to` without IP fragments, or `None` if it has no route there.
pub fn path_payload_bytes(from: IpAddr, to: SocketAddr) -> Option<usize> {
    let mtu = PathMtu::from(from).ok()?.to(to).ok()?;
    Some(EndpointConfig::new(vec![to], ReplicaId(0)).jumbo_room(mtu))
}

/// Returns the warning about a peer that does not respond, if overload is its likely cause.
pub fn silence_under_overload(endpoint: &Endpoint, peer: &str) -> Option<String> {
    endpoint.is_overloaded().then(|| {
        format!(
            "{peer} does not respond, probably because of overload: this member drops packets at a full receive \
             queue. Reduce the load, or give the members more CPU. If that does not help, check that the peer is \
             running and reachable"
        )
    })
}

const KEY_CHECK_INTERVAL_NS: u64 = 1_000_000_000;
/// A member with another key repeats its greeting several times within this time.
const KEY_ERROR_RECENT_NS: u64 = 10 * KEY_CHECK_INTERVAL_NS;
/// Any stranger can cause this warning, so it is rare.
const KEY_WARNING_INTERVAL_NS: u64 = 60 * KEY_CHECK_INTERVAL_NS;

/// The start or the end of a fault.
#[derive(Debug)]
#[non_exhaustive]
pub struct Report {
    /// The member that the fault concerns.
    pub member: Option<ReplicaId>,
    /// Whether the fault has started.
    pub is_warning: bool,
    /// The message for the operator.
    pub text: String,
}

/// Reports each change of an endpoint's faults once.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct FaultWatch {
    /// Why the fast path is not in use.
    bypassed: Option<String>,
    /// The members to which sends fail.
    send_failures: ReplicaSet,
    is_overloaded: bool,
    /// The packets with an unknown key or an invalid tag, as of the last count.
    pub unauthenticated: u64,
    count_at: u64,
    /// Until when the latest of those packets count as recent.
    key_errors_until: u64,
    warn_about_keys_at: u64,
}

impl FaultWatch {
    /// Returns the changes since the last call. `name` gives a member's name in the messages.
    pub fn poll(&mut self, endpoint: &Endpoint, name: fn(ReplicaId) -> String) -> Vec<Report> {
        let (mut reports, mut send_failures) = (Vec::new(), ReplicaSet::EMPTY);
        for (member, error) in endpoint.refused() {
            send_failures = send_failures.with(member);
            if !self.send_failures.contains(member) {
                let address = endpoint.members()[member.index()];
                let text = format!(
                    "this host cannot send to {} at {address}: {error}. Check the firewall's output rules \
                     (`nft list ruleset`) and the route (`ip route get {}`)",
                    name(member),
                    address.ip()
                );
                reports.push(Report { member: Some(member), is_warning: true, text });
            }
        }
        for member in
            std::mem::replace(&mut self.send_failures, send_failures).difference(send_failures).iter()
        {
            let text = format!("this host can send to {} again", name(member));
            reports.push(Report { member: Some(member), is_warning: false, text });
        }
        // A different reason is reported too, because it may have a different remedy.
        let reason = endpoint.bypassed();
        if reason != self.bypassed.as_deref() {
            self.bypassed = reason.map(str::to_owned);
            let text = match reason {
                Some(reason) => {
                    format!("the kernel fast path is not in use, so replication is slower: {reason}")
                }
                None => "the kernel fast path is in use again".into(),
            };
            reports.push(Report { member: None, is_warning: reason.is_some(), text });
        }
        if std::mem::replace(&mut self.is_overloaded, endpoint.is_overloaded()) != self.is_overloaded {
            let text = match self.is_overloaded {
                true => {
                    "this member is overloaded, and drops packets at a full receive queue. Reduce the load, \
                         or give it more CPU"
                }
                false => "this member is no longer overloaded",
            };
            reports.push(Report { member: None, is_warning: self.is_overloaded, text: text.into() });
        }
        reports.extend(self.check_keys(endpoint));
        reports
    }

    /// Returns whether packets have recently failed authentication.
    pub fn has_key_errors(&self, endpoint: &Endpoint) -> bool {
        endpoint.now_ns() < self.key_errors_until
    }

    fn check_keys(&mut self, endpoint: &Endpoint) -> Option<Report> {
        let now = endpoint.has_keys().then(|| endpoint.now_ns()).filter(|now| *now >= self.count_at)?;
        self.count_at = now + KEY_CHECK_INTERVAL_NS;
        let stats = endpoint.stats().ok()?;
        let verdicts = stats.kernel.iter().chain(&stats.refused);
        let drops = verdicts.filter(|(verdict, _)| matches!(verdict, Verdict::DropKey | Verdict::DropTag));
        let total = drops.map(|(_, count)| count).sum();
        if total <= std::mem::replace(&mut self.unauthenticated, total) {
            return None;
        }
        self.key_errors_until = now + KEY_ERROR_RECENT_NS;
        (now >= self.warn_about_keys_at).then(|| {
            self.warn_about_keys_at = now + KEY_WARNING_INTERVAL_NS;
            let text = format!(
                "packets fail authentication, {total} so far: check that all members have the same keys, and that clients have the current one"
            );
            Report { member: None, is_warning: true, text }
        })
    }
}
