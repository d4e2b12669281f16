//! The address by which broadcasts pass the stack, and whether the host has a route for it.

use std::net::Ipv4Addr;

use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteFlags, RouteMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::Netlink;

/// Multicast destination of a carrier over IPv4; the egress program re-addresses it, so it never leaves (L7).
pub(crate) const CARRIER_V4: Ipv4Addr = Ipv4Addr::new(239, 192, 69, 67);
/// What the kernel finds for multicast by a shorter prefix, such as the default route, it does not keep.
const PREFIX_BITS_MIN: u8 = 4;

/// Whether the kernel keeps the route by which carriers leave this interface, instead of making one for each.
pub(crate) fn has_carrier_route(ifindex: u32) -> bool {
    let mut question = RouteMessage::default();
    question.header.address_family = AddressFamily::Inet;
    question.header.destination_prefix_length = 32;
    question.header.flags = RouteFlags::FibMatch;
    question.attributes =
        vec![RouteAttribute::Destination(RouteAddress::Inet(CARRIER_V4)), RouteAttribute::Oif(ifindex)];
    let answers =
        Netlink::open().and_then(|mut netlink| netlink.request(RouteNetlinkMessage::GetRoute(question), 0));
    answers.unwrap_or_default().iter().any(|answer| {
        matches!(answer, RouteNetlinkMessage::NewRoute(route) if route.header.destination_prefix_length >= PREFIX_BITS_MIN)
    })
}
