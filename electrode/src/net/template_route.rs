//! The destination address of broadcast templates, and the check for a route to it.
//!
//! A broadcast template is the single datagram that the leader sends and the egress program clones for each peer.

use std::net::Ipv4Addr;

use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteFlags, RouteMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::Netlink;

/// The IPv4 destination of broadcast templates. The egress program rewrites it, so it never appears on the wire (L7).
pub(crate) const TEMPLATE_ADDR_V4: Ipv4Addr = Ipv4Addr::new(239, 192, 69, 67);
/// The minimum prefix length of a cacheable multicast route. The kernel does not cache a lookup that matched
/// a shorter prefix, such as the default route.
const PREFIX_BITS_MIN: u8 = 4;

/// Returns whether the kernel caches the templates' route on this interface, instead of allocating one per packet.
pub(crate) fn has_template_route(ifindex: u32) -> bool {
    let mut request = RouteMessage::default();
    request.header.address_family = AddressFamily::Inet;
    request.header.destination_prefix_length = 32;
    request.header.flags = RouteFlags::FibMatch;
    request.attributes =
        vec![RouteAttribute::Destination(RouteAddress::Inet(TEMPLATE_ADDR_V4)), RouteAttribute::Oif(ifindex)];
    let responses =
        Netlink::open().and_then(|mut netlink| netlink.request(RouteNetlinkMessage::GetRoute(request), 0));
    responses.unwrap_or_default().iter().any(|response| {
        matches!(response, RouteNetlinkMessage::NewRoute(route) if route.header.destination_prefix_length >= PREFIX_BITS_MIN)
    })
}
