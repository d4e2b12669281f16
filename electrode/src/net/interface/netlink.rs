//! Lists interfaces and addresses over netlink.

use std::io;
use std::net::IpAddr;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{
    InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage, LinkXdp, XdpAttached,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

use super::{Interface, XdpMode, XdpProgram};
use crate::error::{Error, Result};
use crate::net::Netlink;

pub(super) fn all() -> Result<Vec<Interface>> {
    let mut netlink = Netlink::open().map_err(Error::io("netlink socket"))?;
    let responses = netlink
        .request(RouteNetlinkMessage::GetLink(LinkMessage::default()), NLM_F_DUMP)
        .map_err(Error::io("listing interfaces"))?;
    Ok(responses
        .into_iter()
        .filter_map(|m| match m {
            RouteNetlinkMessage::NewLink(link) => Some(from_link(link)),
            _ => None,
        })
        .collect())
}

pub(super) fn with_index(index: u32) -> Result<Option<Interface>> {
    let mut request = LinkMessage::default();
    request.header.index = index;
    query(request)
}

pub(super) fn with_name(name: &str) -> Result<Option<Interface>> {
    let mut request = LinkMessage::default();
    request.attributes.push(LinkAttribute::IfName(name.into()));
    if name.len() < libc::IFNAMSIZ { query(request) } else { Ok(None) }
}

fn query(request: LinkMessage) -> Result<Option<Interface>> {
    let link = Netlink::open().and_then(|mut netlink| netlink.link(request));
    Ok(link.map_err(Error::io("querying an interface"))?.map(from_link))
}

fn from_link(link: LinkMessage) -> Interface {
    let mut interface = Interface {
        index: link.header.index,
        name: String::new(),
        mtu: 0,
        ethernet: link.header.link_layer_type == LinkLayerType::Ether,
        loopback: link.header.link_layer_type == LinkLayerType::Loopback,
        kind: None,
        up: link.header.flags.contains(LinkFlags::Up),
        xdp: Vec::new(),
    };
    for attribute in link.attributes {
        match attribute {
            LinkAttribute::IfName(name) => interface.name = name,
            LinkAttribute::Mtu(mtu) => interface.mtu = mtu,
            LinkAttribute::LinkInfo(infos) => {
                interface.kind = infos.into_iter().find_map(|info| match info {
                    LinkInfo::Kind(kind) => Some(kind.to_string()),
                    _ => None,
                });
            }
            LinkAttribute::Xdp(attributes) => interface.xdp = xdp_programs(&attributes),
            _ => {}
        }
    }
    interface
}

impl Netlink {
    /// Queries one interface. This avoids a dump, which changes to other interfaces could interrupt.
    pub(crate) fn link(&mut self, request: LinkMessage) -> io::Result<Option<LinkMessage>> {
        match self.request(RouteNetlinkMessage::GetLink(request), 0).map(|mut responses| responses.pop()) {
            Ok(Some(RouteNetlinkMessage::NewLink(link))) => Ok(Some(link)),
            Err(error) if error.raw_os_error() != Some(libc::ENODEV) => Err(error),
            _ => Ok(None),
        }
    }

    /// Returns whether the interface is the parent of a VLAN device.
    pub(crate) fn has_vlans(&mut self, ifindex: u32) -> io::Result<bool> {
        let request = RouteNetlinkMessage::GetLink(LinkMessage::default());
        Ok(!self.search(request, |link| is_vlan_on(&link, ifindex).then_some(()))?.is_empty())
    }
}

fn is_vlan_on(message: &RouteNetlinkMessage, ifindex: u32) -> bool {
    let RouteNetlinkMessage::NewLink(link) = message else { return false };
    let is_vlan =
        |infos: &[LinkInfo]| infos.iter().any(|info| matches!(info, LinkInfo::Kind(InfoKind::Vlan)));
    link.attributes.contains(&LinkAttribute::Link(ifindex))
        && link.attributes.iter().any(|a| matches!(a, LinkAttribute::LinkInfo(infos) if is_vlan(infos)))
}

/// Returns the indices of the interfaces that have `addr`.
pub(crate) fn interfaces_with_address(addr: IpAddr) -> Result<Vec<u32>> {
    let mut netlink = Netlink::open().map_err(Error::io("netlink socket"))?;
    let mut request = AddressMessage::default();
    request.header.family = if addr.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let holders = netlink.search(RouteNetlinkMessage::GetAddress(request), |entry| holder_of(&entry, addr));
    holders.map_err(Error::io("listing addresses"))
}

/// Returns the interface that has or had `addr`, if the message is about that address.
pub(crate) fn holder_of(message: &RouteNetlinkMessage, addr: IpAddr) -> Option<u32> {
    let (RouteNetlinkMessage::NewAddress(entry) | RouteNetlinkMessage::DelAddress(entry)) = message else {
        return None;
    };
    let forms = [AddressAttribute::Local(addr), AddressAttribute::Address(addr)];
    forms.iter().any(|form| entry.attributes.contains(form)).then_some(entry.header.index)
}

/// Parses an IFLA_XDP attribute. If one program is attached, the attribute holds its mode and ID. If several
/// are attached, it holds one ID per mode.
fn xdp_programs(attributes: &[LinkXdp]) -> Vec<XdpProgram> {
    let mut programs: Vec<_> = attributes
        .iter()
        .filter_map(|attribute| match *attribute {
            LinkXdp::DrvProgId(id) => Some(XdpProgram { mode: XdpMode::Native, id }),
            LinkXdp::SkbProgId(id) => Some(XdpProgram { mode: XdpMode::Generic, id }),
            LinkXdp::HwProgId(id) => Some(XdpProgram { mode: XdpMode::Offloaded, id }),
            _ => None,
        })
        .collect();
    if programs.is_empty() {
        let mode = attributes.iter().find_map(|attribute| match attribute {
            LinkXdp::Attached(XdpAttached::Driver) => Some(XdpMode::Native),
            LinkXdp::Attached(XdpAttached::SocketBuffer) => Some(XdpMode::Generic),
            LinkXdp::Attached(XdpAttached::Hardware) => Some(XdpMode::Offloaded),
            _ => None,
        });
        let id = attributes.iter().find_map(|attribute| match attribute {
            LinkXdp::ProgId(id) if *id != 0 => Some(*id),
            _ => None,
        });
        programs.extend(mode.zip(id).map(|(mode, id)| XdpProgram { mode, id }));
    }
    programs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_is_listed_and_not_ethernet() {
        let all = Interface::all().unwrap();
        let lo = all.iter().find(|i| i.name == "lo").expect("every namespace has lo");
        assert!(lo.loopback && !lo.ethernet);
    }

    #[test]
    fn vlan_is_matched_by_kind_and_parent() {
        let link = |kind, parent| {
            let mut link = LinkMessage::default();
            link.attributes =
                vec![LinkAttribute::Link(parent), LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind)])];
            RouteNetlinkMessage::NewLink(link)
        };
        assert!(is_vlan_on(&link(InfoKind::Vlan, 2), 2));
        assert!(!is_vlan_on(&link(InfoKind::Vlan, 3), 2) && !is_vlan_on(&link(InfoKind::MacVlan, 2), 2));
    }

    #[test]
    fn xdp_programs_are_found_in_either_form() {
        let single = [LinkXdp::Attached(XdpAttached::Driver), LinkXdp::ProgId(7)];
        assert_eq!(xdp_programs(&single), [XdpProgram { mode: XdpMode::Native, id: 7 }]);
        let both = [LinkXdp::Attached(XdpAttached::Multiple), LinkXdp::SkbProgId(8), LinkXdp::DrvProgId(9)];
        assert_eq!(
            xdp_programs(&both),
            [XdpProgram { mode: XdpMode::Generic, id: 8 }, XdpProgram { mode: XdpMode::Native, id: 9 }]
        );
        assert_eq!(xdp_programs(&[LinkXdp::Attached(XdpAttached::None)]), []);
    }
}
