//! Which interface carries an endpoint, and what kind of device it is.

use std::io;
use std::net::IpAddr;

use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{
    InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage, LinkXdp, XdpAttached,
};
use serde::{Deserialize, Serialize};

use super::Netlink;
use crate::error::{Error, Result};

/// Where the XDP program runs.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum XdpMode {
    /// In the driver.
    Native,
    /// In the network stack, after the driver.
    Generic,
    /// On the NIC.
    Offloaded,
}

/// An XDP program attached to an interface, by any process.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct XdpProgram {
    /// Where the XDP program runs.
    pub mode: XdpMode,
    /// Its id, as `bpftool prog` lists it.
    pub id: u32,
}

/// A network interface of this namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    /// Kernel index.
    pub index: u32,
    /// Name.
    pub name: String,
    /// Largest IP packet in bytes.
    pub mtu: u32,
    /// Frames carry an Ethernet header.
    pub ethernet: bool,
    /// The loopback device.
    pub loopback: bool,
    /// Kind of a software device (`veth`, `bridge`, ...); `None` for hardware.
    pub kind: Option<String>,
    /// Whether the interface is up.
    pub up: bool,
    /// The attached XDP programs, at most one per mode.
    pub xdp: Vec<XdpProgram>,
}

impl Interface {
    /// Lists the interfaces in this thread's network namespace.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if the netlink request fails.
    pub fn all() -> Result<Vec<Self>> {
        let mut netlink = Netlink::open().map_err(Error::io("netlink socket"))?;
        let answers = netlink
            .request(RouteNetlinkMessage::GetLink(LinkMessage::default()), NLM_F_DUMP)
            .map_err(Error::io("listing interfaces"))?;
        Ok(answers
            .into_iter()
            .filter_map(|m| match m {
                RouteNetlinkMessage::NewLink(link) => Some(Self::from_link(link)),
                _ => None,
            })
            .collect())
    }

    fn from_link(link: LinkMessage) -> Self {
        let mut interface = Self {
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
                LinkAttribute::Xdp(parts) => interface.xdp = xdp_programs(&parts),
                _ => {}
            }
        }
        interface
    }

    /// Whether it is still there; one that was made again under its name is another.
    #[cfg(feature = "ebpf")]
    pub(crate) fn exists(&self) -> bool {
        let mut name: [libc::c_char; libc::IF_NAMESIZE] = [0; libc::IF_NAMESIZE];
        // SAFETY: room for the longest name.
        let found = unsafe { libc::if_indextoname(self.index, name.as_mut_ptr()) };
        !found.is_null()
    }

    /// Whether it only holds addresses: no packet comes or goes there but from this host to itself.
    #[cfg(feature = "ebpf")]
    pub(crate) fn leads_nowhere(&self) -> bool {
        self.loopback || self.kind.as_deref() == Some("dummy")
    }

    /// Finds the interface called `name`, or else the one that has `addr`. They can differ: an address may be
    /// assigned to `lo` while its packets arrive on another interface.
    ///
    /// # Errors
    ///
    /// [`Error::Interface`] if `name` does not exist or `addr` is not local; [`Error::Io`] if a netlink
    /// request fails.
    pub fn find(addr: IpAddr, name: Option<&str>) -> Result<Self> {
        let fail = |reason: String| Error::Interface { addr, name: name.map(str::to_owned), reason };
        let all = Self::all()?;
        let mut holders = holders(addr)?;
        if addr.is_loopback() {
            // All of 127.0.0.0/8, of which the kernel lists one address.
            holders.extend(all.iter().filter(|i| i.loopback).map(|i| i.index));
        }
        let index = match name {
            Some(name) => {
                let Some(named) = all.iter().find(|i| i.name == name) else {
                    let names: Vec<_> = all.iter().map(|i| i.name.as_str()).collect();
                    return Err(fail(format!("it does not exist; available: {}", names.join(", "))));
                };
                if holders.is_empty() {
                    return Err(fail("no interface of this host has the address".into()));
                }
                named.index
            }
            None => holders.first().copied().ok_or_else(|| fail("no interface has this address".into()))?,
        };
        all.into_iter().find(|i| i.index == index).ok_or_else(|| fail("it has just disappeared".into()))
    }
}

impl Netlink {
    /// Whether VLAN devices stand on an interface.
    pub(crate) fn carries_vlans(&mut self, ifindex: u32) -> io::Result<bool> {
        let links = self.request(RouteNetlinkMessage::GetLink(LinkMessage::default()), NLM_F_DUMP)?;
        Ok(links.iter().any(|link| is_vlan_on(link, ifindex)))
    }
}

fn is_vlan_on(message: &RouteNetlinkMessage, ifindex: u32) -> bool {
    let RouteNetlinkMessage::NewLink(link) = message else { return false };
    let is_vlan =
        |infos: &[LinkInfo]| infos.iter().any(|info| matches!(info, LinkInfo::Kind(InfoKind::Vlan)));
    link.attributes.contains(&LinkAttribute::Link(ifindex))
        && link.attributes.iter().any(|a| matches!(a, LinkAttribute::LinkInfo(infos) if is_vlan(infos)))
}

/// Indices of the interfaces that hold an address.
pub(crate) fn holders(addr: IpAddr) -> Result<Vec<u32>> {
    let mut netlink = Netlink::open().map_err(Error::io("netlink socket"))?;
    let answers = netlink
        .request(RouteNetlinkMessage::GetAddress(AddressMessage::default()), NLM_F_DUMP)
        .map_err(Error::io("listing addresses"))?;
    Ok(answers
        .into_iter()
        .filter_map(|m| match m {
            RouteNetlinkMessage::NewAddress(entry) => {
                let forms = [AddressAttribute::Local(addr), AddressAttribute::Address(addr)];
                forms.iter().any(|form| entry.attributes.contains(form)).then_some(entry.header.index)
            }
            _ => None,
        })
        .collect())
}

/// The programs of an IFLA_XDP attribute. The kernel names the mode of a single one beside the id, and gives
/// one id a mode where there are several.
fn xdp_programs(parts: &[LinkXdp]) -> Vec<XdpProgram> {
    let mut programs: Vec<_> = parts
        .iter()
        .filter_map(|part| match *part {
            LinkXdp::DrvProgId(id) => Some(XdpProgram { mode: XdpMode::Native, id }),
            LinkXdp::SkbProgId(id) => Some(XdpProgram { mode: XdpMode::Generic, id }),
            LinkXdp::HwProgId(id) => Some(XdpProgram { mode: XdpMode::Offloaded, id }),
            _ => None,
        })
        .collect();
    if programs.is_empty() {
        let mode = parts.iter().find_map(|part| match part {
            LinkXdp::Attached(XdpAttached::Driver) => Some(XdpMode::Native),
            LinkXdp::Attached(XdpAttached::SocketBuffer) => Some(XdpMode::Generic),
            LinkXdp::Attached(XdpAttached::Hardware) => Some(XdpMode::Offloaded),
            _ => None,
        });
        let id = parts.iter().find_map(|part| match part {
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
    fn loopback_is_there_and_told_from_ethernet() {
        let all = Interface::all().unwrap();
        let lo = all.iter().find(|i| i.name == "lo").expect("every namespace has lo");
        assert!(lo.loopback && !lo.ethernet);
    }

    #[test]
    fn a_vlan_is_told_from_whatever_else_stands_on_an_interface() {
        let link = |kind, on| {
            let mut link = LinkMessage::default();
            link.attributes =
                vec![LinkAttribute::Link(on), LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind)])];
            RouteNetlinkMessage::NewLink(link)
        };
        assert!(is_vlan_on(&link(InfoKind::Vlan, 2), 2));
        assert!(!is_vlan_on(&link(InfoKind::Vlan, 3), 2) && !is_vlan_on(&link(InfoKind::MacVlan, 2), 2));
    }

    #[test]
    fn xdp_programs_are_found_in_either_form() {
        let one = [LinkXdp::Attached(XdpAttached::Driver), LinkXdp::ProgId(7)];
        assert_eq!(xdp_programs(&one), [XdpProgram { mode: XdpMode::Native, id: 7 }]);
        let both = [LinkXdp::Attached(XdpAttached::Multiple), LinkXdp::SkbProgId(8), LinkXdp::DrvProgId(9)];
        assert_eq!(
            xdp_programs(&both),
            [XdpProgram { mode: XdpMode::Generic, id: 8 }, XdpProgram { mode: XdpMode::Native, id: 9 }]
        );
        assert_eq!(xdp_programs(&[LinkXdp::Attached(XdpAttached::None)]), []);
    }
}
