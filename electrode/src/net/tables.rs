//! Queries the kernel's route and neighbour tables.

use std::io;
use std::net::{IpAddr, SocketAddr};

use netlink_packet_core::{IpProtocol, NLM_F_DUMP};
use netlink_packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteType, RouteVia};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::Netlink;

/// The result of a route lookup.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    /// Whether the destination is an address of this host.
    pub local: bool,
    /// The outgoing interface.
    pub ifindex: u32,
    /// The gateway, or the destination itself if it is on-link.
    pub next_hop: IpAddr,
    /// Whether the route adds a tunnel's header or metadata (`ip route ... encap`).
    pub is_encapsulated: bool,
}

/// How an interface addresses its frames.
#[derive(Copy, Clone, Debug, Default)]
pub(crate) struct LinkLayer {
    /// `None` if the interface has no MAC address or was deleted.
    pub mac: Option<[u8; 6]>,
    /// Whether the interface resolves no neighbours (`IFF_NOARP`), as netkit and ipvlan do in their L3 modes.
    pub is_noarp: bool,
}

/// A neighbour table entry. `mac` is `None` if the entry is unusable or was deleted.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Neighbour {
    pub ifindex: u32,
    pub addr: IpAddr,
    pub mac: Option<[u8; 6]>,
}

impl Netlink {
    /// Looks up the route of a UDP datagram. Routing rules may depend on its source and ports.
    pub(crate) fn route(&mut self, from: SocketAddr, to: SocketAddr) -> io::Result<Route> {
        let mut message = RouteMessage::default();
        let (family, bits) = match to {
            SocketAddr::V4(_) => (AddressFamily::Inet, 32),
            SocketAddr::V6(_) => (AddressFamily::Inet6, 128),
        };
        message.header.address_family = family;
        message.header.destination_prefix_length = bits;
        message.header.source_prefix_length = bits;
        message.attributes = vec![
            RouteAttribute::Destination(RouteAddress::from(to.ip())),
            RouteAttribute::Source(RouteAddress::from(from.ip())),
            RouteAttribute::IpProtocol(IpProtocol::Udp),
            RouteAttribute::Sport(from.port()),
            RouteAttribute::Dport(to.port()),
        ];
        let response = self.request(RouteNetlinkMessage::GetRoute(message), 0)?.pop();
        let Some(RouteNetlinkMessage::NewRoute(route)) = response else {
            return Err(io::Error::new(io::ErrorKind::NetworkUnreachable, "no route"));
        };
        let local = route.header.kind == RouteType::Local;
        let (mut ifindex, mut next_hop, mut is_encapsulated) = (0, to.ip(), false);
        for attribute in route.attributes {
            match attribute {
                RouteAttribute::Oif(index) => ifindex = index,
                RouteAttribute::EncapType(_) => is_encapsulated = true,
                RouteAttribute::Gateway(RouteAddress::Inet(ip)) => next_hop = ip.into(),
                RouteAttribute::Gateway(RouteAddress::Inet6(ip)) => next_hop = ip.into(),
                RouteAttribute::Via(RouteVia::Inet(ip)) => next_hop = ip.into(),
                RouteAttribute::Via(RouteVia::Inet6(ip)) => next_hop = ip.into(),
                _ => {}
            }
        }
        Ok(Route { local, ifindex, next_hop, is_encapsulated })
    }

    /// Returns how an interface addresses its frames.
    pub(crate) fn link_layer(&mut self, ifindex: u32) -> io::Result<LinkLayer> {
        let mut request = LinkMessage::default();
        request.header.index = ifindex;
        let Some(link) = self.link(request)? else { return Ok(LinkLayer::default()) };
        let mac = link.attributes.iter().find_map(|attribute| match attribute {
            LinkAttribute::Address(bytes) => bytes.as_slice().try_into().ok(),
            _ => None,
        });
        Ok(LinkLayer { mac, is_noarp: link.header.flags.contains(LinkFlags::NoArp) })
    }

    /// Returns the whole neighbour table.
    pub(crate) fn neighbours(&mut self) -> io::Result<Vec<Neighbour>> {
        let responses =
            self.request(RouteNetlinkMessage::GetNeighbour(NeighbourMessage::default()), NLM_F_DUMP)?;
        Ok(responses.iter().filter_map(parse_neighbour).collect())
    }
}

/// Parses a neighbour message.
pub(crate) fn parse_neighbour(message: &RouteNetlinkMessage) -> Option<Neighbour> {
    let (entry, deleted) = match message {
        RouteNetlinkMessage::NewNeighbour(entry) => (entry, false),
        RouteNetlinkMessage::DelNeighbour(entry) => (entry, true),
        _ => return None,
    };
    // A stale entry is usable: the kernel itself sends with it while it probes.
    let usable = entry.header.state.intersects(
        NeighbourState::Reachable
            | NeighbourState::Stale
            | NeighbourState::Delay
            | NeighbourState::Probe
            | NeighbourState::Permanent
            | NeighbourState::NoArp,
    );
    let (mut addr, mut mac) = (None, None);
    for attribute in &entry.attributes {
        match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => addr = Some((*ip).into()),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) => addr = Some((*ip).into()),
            NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.as_slice().try_into().ok(),
            _ => {}
        }
    }
    let mac = mac.filter(|_| usable && !deleted);
    addr.map(|addr| Neighbour { ifindex: entry.header.ifindex, addr, mac })
}

/// Returns whether packets between these addresses use `lo`, and so bypass the eBPF programs.
pub(crate) fn is_local(from: SocketAddr, to: SocketAddr) -> bool {
    to.ip().is_loopback() || Netlink::open().and_then(|mut n| n.route(from, to)).is_ok_and(|r| r.local)
}
