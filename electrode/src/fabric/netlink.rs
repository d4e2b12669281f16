//! The netlink requests that create and change virtual hosts and their bridge.

use std::cell::RefCell;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, AsRawFd};

use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::link::{
    BridgePortState, BridgeStpState, InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoPortData,
    InfoPortKind, InfoVeth, LinkAttribute, LinkFlags, LinkInfo, LinkMessage, State,
};
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage, NeighbourState};
use netlink_packet_route::route::{RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteType};
use netlink_packet_route::tc::{TcAttribute, TcHandle, TcMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};

use super::{FabricError, NetNs};

const CREATE: u16 = NLM_F_CREATE | NLM_F_EXCL;
const REPLACE: u16 = NLM_F_CREATE | NLM_F_REPLACE;

/// The index of the loopback interface, which is the same in every namespace.
pub(super) const LOOPBACK_INDEX: u32 = 1;

pub(super) type Mac = [u8; 6];

/// A veth pair of which one end is a port of the switch and the other a host's interface.
pub(super) struct VethPair<'a> {
    pub bridge: u32,
    pub port: &'a str,
    pub host: &'a NetNs,
    pub interface: &'a str,
    pub host_mac: Mac,
    pub port_mac: Mac,
    pub mtu: Option<u32>,
    pub queues: Option<u32>,
}

/// A netlink socket. It stays in the namespace where it was opened, even if the thread enters another namespace.
pub(super) struct Netlink(RefCell<crate::net::Netlink>);

impl Netlink {
    pub(crate) fn open() -> Result<Self, FabricError> {
        let socket =
            crate::net::Netlink::open().map_err(|e| FabricError::kernel("open a netlink socket", e))?;
        Ok(Self(socket.into()))
    }

    fn query(&self, message: Message, flags: u16, action: &str) -> Result<Vec<Message>, FabricError> {
        self.0.borrow_mut().request(message, flags).map_err(|e| FabricError::kernel(action, e))
    }

    fn change(&self, message: Message, flags: u16, action: &str) -> Result<(), FabricError> {
        self.query(message, flags | NLM_F_ACK, action).map(drop)
    }

    fn add_link(&self, name: &str, mut link: LinkMessage, data: InfoData) -> Result<(), FabricError> {
        let (kind, module) = match data {
            InfoData::Bridge(_) => (InfoKind::Bridge, "bridge"),
            _ => (InfoKind::Veth, "veth"),
        };
        link.attributes.push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind), LinkInfo::Data(data)]));
        let added = self.0.borrow_mut().request(Message::NewLink(link), CREATE | NLM_F_ACK);
        added.map(drop).map_err(|e| FabricError::link(format!("add {module} {name}"), module, e))
    }

    /// Adds a bridge without STP, forwarding delay or multicast snooping, and returns its index.
    pub(crate) fn add_bridge(&self, name: &str, mac: Mac) -> Result<u32, FabricError> {
        let options = vec![
            InfoBridge::StpState(BridgeStpState::Disabled),
            InfoBridge::ForwardDelay(0),
            InfoBridge::MulticastSnooping(false),
        ];
        // Set the MAC address explicitly. Otherwise the bridge adopts the lowest MAC address of its ports.
        let bridge = link_message(name, [LinkAttribute::Address(mac.to_vec())]);
        self.add_link(name, with_state(bridge, true), InfoData::Bridge(options))?;
        self.index_of(name)
    }

    /// Adds a veth pair in one request, so that each end is created in its final namespace. Only the switch's
    /// end is brought up here, because the kernel creates the host's end first and cannot bring it up without
    /// a peer.
    pub(crate) fn connect_host(&self, pair: &VethPair<'_>) -> Result<(), FabricError> {
        use LinkAttribute::{Address, Controller, Mtu, NetNsFd, NumRxQueues, NumTxQueues};
        let end = |name, mac: Mac, location| {
            let sizes = [pair.mtu.map(Mtu), pair.queues.map(NumTxQueues), pair.queues.map(NumRxQueues)];
            link_message(name, sizes.into_iter().flatten().chain([Address(mac.to_vec()), location]))
        };
        let host = end(pair.interface, pair.host_mac, NetNsFd(pair.host.as_fd().as_raw_fd()));
        let port = end(pair.port, pair.port_mac, Controller(pair.bridge));
        self.add_link(pair.port, with_state(port, true), InfoData::Veth(vec![InfoVeth::Peer(host)]))
    }

    /// Adds a veth pair with both ends in this namespace, both up.
    #[cfg(ebpf)]
    pub(crate) fn add_pair(&self, names: [&str; 2], mtu: Option<u32>) -> Result<(), FabricError> {
        let [near, far] = names.map(|name| link_message(name, mtu.map(LinkAttribute::Mtu)));
        self.add_link(names[0], near, InfoData::Veth(vec![InfoVeth::Peer(far)]))?;
        names.into_iter().try_for_each(|name| self.set_link(self.index_of(name)?, true))
    }

    /// Sets a link administratively up or down.
    pub(crate) fn set_link(&self, index: u32, up: bool) -> Result<(), FabricError> {
        let mut link = with_state(LinkMessage::default(), up);
        link.header.index = index;
        self.change(
            Message::SetLink(link),
            0,
            &format!("set link {index} {}", if up { "up" } else { "down" }),
        )
    }

    /// Sets `gso_max_segs`. The kernel splits larger GSO batches before they reach the interface.
    pub(crate) fn set_gso_max(&self, name: &str, segments: u32) -> Result<(), FabricError> {
        let link = link_message(name, [LinkAttribute::GsoMaxSegs(segments)]);
        self.change(Message::SetLink(link), 0, &format!("set the GSO limit of {name} to {segments} segments"))
    }

    pub(crate) fn add_root_qdisc(&self, index: u32, kind: &str) -> Result<(), FabricError> {
        let mut qdisc = TcMessage::with_index(index as i32);
        qdisc.header.parent = TcHandle::ROOT;
        qdisc.attributes.push(TcAttribute::Kind(kind.into()));
        self.change(Message::NewQdisc(qdisc), CREATE, &format!("add qdisc {kind} to link {index}"))
    }

    /// Stops the bridge from forwarding between this port and other isolated ports.
    pub(crate) fn isolate_port(&self, index: u32) -> Result<(), FabricError> {
        let mut link = LinkMessage::default();
        link.header.index = index;
        link.attributes.push(LinkAttribute::LinkInfo(vec![
            LinkInfo::PortKind(InfoPortKind::Bridge),
            LinkInfo::PortData(InfoPortData::BridgePort(vec![InfoBridgePort::Isolated(true)])),
        ]));
        self.change(Message::NewLink(link), 0, &format!("isolate bridge port {index}"))
    }

    /// Returns the numbers of bytes that an interface has received and sent.
    pub(crate) fn rx_tx_bytes(&self, name: &str) -> Result<Option<(u64, u64)>, FabricError> {
        Ok(self.link(name)?.attributes.iter().find_map(|attribute| match attribute {
            LinkAttribute::Stats64(stats) => Some((stats.rx_bytes, stats.tx_bytes)),
            _ => None,
        }))
    }

    /// Gives an interface an address that can be used at once.
    pub(crate) fn add_address(&self, index: u32, address: IpAddr, prefix_len: u8) -> Result<(), FabricError> {
        let mut entry = AddressMessage::default();
        (entry.header.family, entry.header.index, entry.header.prefix_len) =
            (family(address), index, prefix_len);
        entry.attributes = vec![AddressAttribute::Address(address), AddressAttribute::Local(address)];
        match address {
            IpAddr::V4(ip) => {
                let broadcast = ip | Ipv4Addr::from(u32::MAX >> prefix_len);
                entry.attributes.push(AddressAttribute::Broadcast(broadcast));
            }
            // Skip duplicate address detection, which would keep the address tentative for one second.
            IpAddr::V6(_) => entry.header.flags |= AddressHeaderFlags::NoDad,
        }
        self.change(Message::NewAddress(entry), CREATE, &format!("add address {address}/{prefix_len}"))
    }

    /// Routes all IPv4 multicast through an interface.
    pub(crate) fn route_multicast(&self, index: u32) -> Result<(), FabricError> {
        let mut route = RouteMessage::default();
        route.header.address_family = AddressFamily::Inet;
        route.header.destination_prefix_length = 4;
        route.header.table = RouteHeader::RT_TABLE_MAIN;
        route.header.protocol = RouteProtocol::Static;
        route.header.kind = RouteType::Unicast;
        let multicast = IpAddr::from([224, 0, 0, 0]);
        route.attributes = vec![RouteAttribute::Destination(multicast.into()), RouteAttribute::Oif(index)];
        self.change(Message::NewRoute(route), REPLACE, "add a route for multicast")
    }

    pub(crate) fn index_of(&self, name: &str) -> Result<u32, FabricError> {
        Ok(self.link(name)?.header.index)
    }

    /// Returns whether an interface is operationally up, and can therefore transmit.
    pub(crate) fn is_up(&self, name: &str) -> Result<bool, FabricError> {
        let link = self.link(name)?;
        Ok(link.attributes.iter().any(|a| matches!(a, LinkAttribute::OperState(State::Up))))
    }

    /// Returns whether a bridge port is in the forwarding state.
    pub(crate) fn port_forwards(&self, name: &str) -> Result<bool, FabricError> {
        let link = self.link(name)?;
        let infos = link.attributes.iter().filter_map(|a| match a {
            LinkAttribute::LinkInfo(infos) => Some(infos),
            _ => None,
        });
        Ok(infos.flatten().any(|info| match info {
            LinkInfo::PortData(InfoPortData::BridgePort(port)) => {
                port.contains(&InfoBridgePort::State(BridgePortState::Forwarding))
            }
            _ => false,
        }))
    }

    /// Returns whether an interface has addresses and none is tentative. Even without duplicate address
    /// detection, an IPv6 address is tentative until the kernel's work queue has processed it.
    pub(crate) fn addresses_are_ready(&self, name: &str) -> Result<bool, FabricError> {
        let index = self.index_of(name)?;
        let all = self.query(Message::GetAddress(Default::default()), NLM_F_DUMP, "list addresses")?;
        let flags = all.iter().filter_map(|message| match message {
            Message::NewAddress(entry) if entry.header.index == index => Some(entry.header.flags),
            _ => None,
        });
        Ok(flags.reduce(|a, b| a | b).is_some_and(|flags| !flags.contains(AddressHeaderFlags::Tentative)))
    }

    /// Removes an interface's dynamic neighbour entries.
    pub(crate) fn flush_neighbours(&self, index: u32, family: AddressFamily) -> Result<(), FabricError> {
        let action = format!("flush neighbours of link {index}");
        for message in self.query(Message::GetNeighbour(Default::default()), NLM_F_DUMP, &action)? {
            if let Message::NewNeighbour(entry) = message
                && (entry.header.ifindex, entry.header.family) == (index, family)
                && !entry.header.state.intersects(NeighbourState::Permanent | NeighbourState::NoArp)
                && let Err(error) = self.0.borrow_mut().request(Message::DelNeighbour(entry), NLM_F_ACK)
                // The entry may have expired in the meantime.
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(FabricError::kernel(action, error));
            }
        }
        Ok(())
    }

    /// Adds a permanent neighbour entry.
    pub(crate) fn add_neighbour(&self, index: u32, address: IpAddr, mac: Mac) -> Result<(), FabricError> {
        use NeighbourAttribute::{Destination, LinkLayerAddress};
        let mut entry = NeighbourMessage::default();
        (entry.header.family, entry.header.ifindex) = (family(address), index);
        entry.header.state = NeighbourState::Permanent;
        entry.attributes = vec![Destination(address.into()), LinkLayerAddress(mac.to_vec())];
        self.change(Message::NewNeighbour(entry), REPLACE, &format!("add neighbour {address}"))
    }

    fn link(&self, name: &str) -> Result<LinkMessage, FabricError> {
        let action = format!("find link {name}");
        match self.query(Message::GetLink(link_message(name, [])), 0, &action)?.pop() {
            Some(Message::NewLink(link)) => Ok(link),
            _ => Err(FabricError::kernel(action, io::Error::from_raw_os_error(libc::ENODEV))),
        }
    }
}

fn link_message(name: &str, attributes: impl IntoIterator<Item = LinkAttribute>) -> LinkMessage {
    let mut link = LinkMessage::default();
    link.attributes = attributes.into_iter().chain([LinkAttribute::IfName(name.into())]).collect();
    link
}

fn with_state(mut link: LinkMessage, up: bool) -> LinkMessage {
    link.header.flags.set(LinkFlags::Up, up);
    link.header.change_mask = LinkFlags::Up;
    link
}

fn family(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}
