//! Translates the members' advertised addresses into those that this node's endpoint uses.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use electrode::config::placeholder;
use electrode::types::ReplicaId;

use crate::config::group::Group;
use crate::wire::address::MemberAddresses;

impl Group {
    /// Returns the address that `member` binds if it runs on this host. This may look up a route, but sends no packet.
    ///
    /// # Errors
    ///
    /// Fails if its [listen address](Self::set_listen_address) is a wildcard and there is no route to any member.
    ///
    /// # Panics
    ///
    /// If there is no such member.
    pub fn bind_address(&self, member: u8) -> io::Result<SocketAddr> {
        let advertised = self.replicas[usize::from(member)];
        let Some(listen) = self.listen_address(member) else { return Ok(advertised) };
        if !listen.ip().is_unspecified() {
            return Ok(listen);
        }
        // The kernel programs match one destination address, so the socket cannot stay on the wildcard.
        let source_for = |peer: &SocketAddr| {
            let socket = UdpSocket::bind((listen.ip(), 0))?;
            socket.connect(peer)?;
            let mut source = socket.local_addr()?;
            source.set_port(listen.port());
            Ok(source)
        };
        let mut peers =
            self.replicas.iter().filter(|peer| **peer != advertised && !peer.ip().is_unspecified());
        peers.find_map(|peer| source_for(peer).ok()).map_or_else(|| source_for(&advertised), Ok)
    }
}

/// Substitutes `bound` for member `me`, and placeholders for unresolved members.
pub(super) fn for_endpoint(advertised: &[SocketAddr], me: usize, bound: SocketAddr) -> Vec<SocketAddr> {
    let translate = |(member, address): (usize, &SocketAddr)| match address {
        _ if member == me => bound,
        _ if address.ip().is_unspecified() => placeholder(bound, member),
        _ => *address,
    };
    advertised.iter().enumerate().map(translate).collect()
}

/// Returns the IP address that stands for an unresolved member of this address family.
pub(super) fn unspecified_like(address: SocketAddr) -> IpAddr {
    if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// Marks a member as unresolved if its host name does not resolve and its last logged address now belongs to
/// another member. Conflicts between configured addresses remain, so that the endpoint rejects them.
pub(super) fn drop_reassigned(
    members: &mut [SocketAddr],
    configured: &[SocketAddr],
    logged_addresses: &MemberAddresses,
) {
    let (resolved, removed) = (members.to_vec(), logged_addresses.removed());
    for (member, unresolved) in
        configured.iter().enumerate().filter(|(_, address)| address.ip().is_unspecified())
    {
        let mut others = (0..resolved.len())
            .filter(|other| *other != member && !removed.contains(ReplicaId(*other as u8)));
        if others.any(|other| resolved[other] == resolved[member]) {
            members[member] = *unresolved;
        }
    }
}

#[cfg(test)]
mod tests {
    use electrode::types::OpNumber;

    use super::*;

    /// Host 0 stands for an unresolved name.
    fn addr(host: u8) -> SocketAddr {
        ([host; 4], 7100).into()
    }

    fn log(logged_addresses: &mut MemberAddresses, member: u8, address: SocketAddr, is_removal: bool) {
        let entry = logged_addresses.next(
            ReplicaId(member),
            OpNumber(logged_addresses.sum() + 1),
            Some(address),
            address,
        );
        logged_addresses.merge([&if is_removal { entry.into_tombstone() } else { entry }]);
    }

    fn resolve(logged_addresses: &MemberAddresses, configured: [u8; 3]) -> Vec<SocketAddr> {
        let mut members = logged_addresses.resolve(&configured.map(addr));
        drop_reassigned(&mut members, &configured.map(addr), logged_addresses);
        members
    }

    #[test]
    fn unresolved_member_keeps_logged_address_until_reassigned() {
        let mut logged_addresses = MemberAddresses::default();
        log(&mut logged_addresses, 2, addr(3), false);
        assert_eq!(resolve(&logged_addresses, [1, 2, 0]), [1, 2, 3].map(addr));
        for configured in [[1, 3, 0], [3, 2, 0], [1, 3, 4], [1, 3, 3]] {
            assert_eq!(resolve(&logged_addresses, configured), configured.map(addr));
        }
        log(&mut logged_addresses, 1, addr(3), false);
        assert_eq!(resolve(&logged_addresses, [1, 0, 0]), [1, 0, 0].map(addr));
        log(&mut logged_addresses, 1, addr(3), true);
        assert_eq!(resolve(&logged_addresses, [1, 0, 0]), [1, 0, 3].map(addr));
    }

    #[test]
    fn a_logged_placeholder_or_wildcard_is_usable_and_never_overrides_dns() {
        for (logged, is_removal) in [(placeholder(addr(1), 2), false), (addr(0), true)] {
            let mut logged_addresses = MemberAddresses::default();
            log(&mut logged_addresses, 2, logged, is_removal);
            assert_eq!(resolve(&logged_addresses, [1, 2, 3]), [1, 2, 3].map(addr));
            for members in
                [resolve(&logged_addresses, [1, 2, 0]), logged_addresses.resolve(&[addr(1), addr(2)])]
            {
                for me in 0..2 {
                    let targets = for_endpoint(&members, me, members[me]);
                    let mut config = electrode::config::EndpointConfig::new(targets, ReplicaId(me as u8));
                    config.protected = false;
                    config.validate().unwrap();
                }
            }
        }
    }
}
