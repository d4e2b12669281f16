//! Tracks the host's IPsec policies, as set by `ip xfrm policy` or strongSwan. Packets that the egress
//! program clones for a broadcast bypass IPsec, so traffic that matches a policy must be sent through the
//! network stack instead.

use std::io;
use std::net::{IpAddr, SocketAddr};

use libc::NETLINK_XFRM;
use netlink_packet_core::{DefaultMessage, NLM_F_DUMP};
use netlink_packet_core_for_xfrm::ParseableParametrized;
use netlink_packet_xfrm::policy::{DelGetMessage, ModifyMessage};
use netlink_packet_xfrm::{
    Address, Selector, UserPolicyInfo, XFRM_MSG_GETPOLICY, XFRM_POLICY_BLOCK, XFRM_POLICY_IN,
    XFRM_POLICY_OUT, XFRMNLGRP_POLICY, XfrmAttrs, XfrmMessage,
};

use super::Netlink;

/// The policies. They are updated from netlink notifications, because they cannot be listed again
/// after privileges are dropped.
pub(crate) struct Policies {
    /// The socket for policy notifications, or `None` if this kernel has no IPsec.
    events: Option<Netlink<DefaultMessage>>,
    all: Vec<Policy>,
    /// Whether notifications were lost. All traffic is then assumed to match a policy.
    is_stale: bool,
}

struct Policy {
    info: UserPolicyInfo,
    /// Whether the policy transforms or blocks packets.
    protects: bool,
}

impl Policies {
    pub(super) fn open() -> io::Result<Self> {
        let events = match Netlink::subscribe(NETLINK_XFRM, &[XFRMNLGRP_POLICY]) {
            Err(e) if e.raw_os_error() == Some(libc::EPROTONOSUPPORT) => None,
            events => Some(events?),
        };
        let mut policies = Self { events, all: Vec::new(), is_stale: false };
        if policies.events.is_some() {
            let request = DefaultMessage::new(XFRM_MSG_GETPOLICY, Vec::new());
            for response in Netlink::connect(NETLINK_XFRM)?.request(request, NLM_F_DUMP)? {
                policies.apply(parse(&response)?);
            }
        }
        Ok(policies)
    }

    /// Returns the descriptor to poll. Without IPsec it is -1, which `poll` ignores.
    pub(crate) fn as_raw_fd(&self) -> i32 {
        self.events.as_ref().map_or(-1, Netlink::as_raw_fd)
    }

    /// Applies the pending notifications.
    pub(crate) fn update(&mut self) {
        match self.events.as_mut().map(Netlink::receive_notifications) {
            Some(Ok(Some(changes))) => {
                for change in changes {
                    match parse(&change) {
                        Ok(change) => self.apply(change),
                        Err(_) => self.is_stale = true,
                    }
                }
            }
            Some(Ok(None) | Err(_)) => self.is_stale = true,
            None => {}
        }
    }

    fn apply(&mut self, message: XfrmMessage) {
        match message {
            XfrmMessage::AddPolicy(ModifyMessage { user_policy_info: info, nlas })
            | XfrmMessage::UpdatePolicy(ModifyMessage { user_policy_info: info, nlas }) => {
                self.all.retain(|known| known.info.index != info.index);
                if [XFRM_POLICY_IN, XFRM_POLICY_OUT].contains(&info.direction) {
                    let transforms =
                        |nla: &XfrmAttrs| matches!(nla, XfrmAttrs::Template(all) if !all.is_empty());
                    let protects = info.action == XFRM_POLICY_BLOCK || nlas.iter().any(transforms);
                    self.all.push(Policy { info, protects });
                }
            }
            XfrmMessage::DeletePolicy(DelGetMessage { user_policy_id: id, .. }) => {
                let matches_id = |policy: &Policy| {
                    let info = &policy.info;
                    info.direction == id.direction && (info.index == id.index || info.selector == id.selector)
                };
                // If it is ambiguous which policy was deleted, keep all that match. A stale policy only costs performance.
                if self.all.iter().filter(|policy| matches_id(policy)).count() == 1 {
                    self.all.retain(|policy| !matches_id(policy));
                }
            }
            XfrmMessage::FlushPolicy(_) => self.all.clear(),
            _ => {}
        }
    }

    /// Whether some datagrams, in either direction, may have to go through the stack.
    pub(super) fn covers_any(&self) -> bool {
        self.is_stale || self.all.iter().any(|policy| policy.protects)
    }

    /// Returns whether a datagram must go through the stack. The matching policy with the lowest priority value decides.
    pub(super) fn covers(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let applies = |policy: &&Policy| {
            policy.info.direction == XFRM_POLICY_OUT && selector_matches(&policy.info.selector, from, to)
        };
        let first = self.all.iter().filter(applies).min_by_key(|policy| policy.info.priority);
        self.is_stale || first.is_some_and(|policy| policy.protects)
    }
}

fn parse(message: &DefaultMessage) -> io::Result<XfrmMessage> {
    XfrmMessage::parse_with_param(message.payload(), message.message_type())
        .map_err(|e| io::Error::new(io::ErrorKind::InvalidData, format!("netlink: {e}")))
}

fn selector_matches(selector: &Selector, from: SocketAddr, to: SocketAddr) -> bool {
    let family = if to.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    let port = |port: u16, wanted: u16, mask: u16| (port ^ wanted) & mask == 0;
    // Zero is a wildcard.
    [0, family].contains(&i32::from(selector.family))
        && [0, libc::IPPROTO_UDP].contains(&i32::from(selector.proto))
        && is_within(to.ip(), &selector.daddr, selector.prefixlen_d)
        && is_within(from.ip(), &selector.saddr, selector.prefixlen_s)
        && port(to.port(), selector.dport, selector.dport_mask)
        && port(from.port(), selector.sport, selector.sport_mask)
}

fn is_within(addr: IpAddr, network: &Address, prefix: u8) -> bool {
    let bits = |bytes: &[u8]| {
        bytes.iter().enumerate().fold(0u128, |bits, (i, byte)| bits | u128::from(*byte) << (120 - 8 * i))
    };
    let addr = match addr {
        IpAddr::V4(v4) => bits(&v4.octets()),
        IpAddr::V6(v6) => bits(&v6.octets()),
    };
    let differs = addr ^ bits(&network.addr);
    prefix == 0 || differs >> (128 - u32::from(prefix.min(128))) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selector(network: [u8; 4], prefix: u8) -> Selector {
        let mut addr = [0; 16];
        addr[..4].copy_from_slice(&network);
        let family = libc::AF_INET as u16;
        Selector { daddr: Address { addr }, prefixlen_d: prefix, family, ..Selector::default() }
    }

    fn policies(all: &[(Selector, u32, bool)]) -> Policies {
        let policy = |(i, (selector, priority, protects)): (usize, &(Selector, u32, bool))| {
            let (selector, priority) = (*selector, *priority);
            let info = UserPolicyInfo {
                selector,
                priority,
                index: i as u32 + 1,
                direction: XFRM_POLICY_OUT,
                ..UserPolicyInfo::default()
            };
            Policy { info, protects: *protects }
        };
        Policies { events: None, all: all.iter().enumerate().map(policy).collect(), is_stale: false }
    }

    fn protects(policies: &Policies, to: &str) -> bool {
        policies.covers("10.0.0.1:7100".parse().unwrap(), to.parse().unwrap())
    }

    #[test]
    fn lowest_priority_value_wins() {
        let (net, host) = (selector([10, 0, 0, 0], 24), selector([10, 0, 0, 3], 32));
        let all = policies(&[(net, 20, true), (host, 10, false)]);
        let found = ["10.0.0.2:7100", "10.0.0.3:7100", "10.0.1.2:7100", "[fd00::2]:7100"]
            .map(|to| protects(&all, to));
        assert_eq!(found, [true, false, false, false]);
    }

    #[test]
    fn selector_matches_port_and_protocol() {
        let port_selector =
            |port, mask| Selector { dport: port, dport_mask: mask, ..selector([10, 0, 0, 2], 32) };
        let all = policies(&[(port_selector(7100, u16::MAX), 0, true)]);
        assert_eq!(["10.0.0.2:7100", "10.0.0.2:7101"].map(|to| protects(&all, to)), [true, false]);
        let tcp_selector = Selector { proto: libc::IPPROTO_TCP as u8, ..selector([10, 0, 0, 2], 32) };
        assert!(!protects(&policies(&[(tcp_selector, 0, true)]), "10.0.0.2:7100"));
    }

    #[test]
    fn deleted_policy_no_longer_applies() {
        let host = selector([10, 0, 0, 2], 32);
        let mut all = policies(&[(host, 0, true)]);
        let mut deletion = DelGetMessage::default();
        (deletion.user_policy_id.selector, deletion.user_policy_id.direction) = (host, XFRM_POLICY_OUT);
        all.apply(XfrmMessage::DeletePolicy(deletion));
        assert!(!protects(&all, "10.0.0.2:7100"));
        all.is_stale = true;
        assert!(protects(&all, "10.0.0.2:7100"), "changes were lost");
    }
}
