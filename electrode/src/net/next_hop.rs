//! Keeps the MAC addresses that the eBPF programs use in sync with the kernel's link, route and neighbour tables.
//!
//! The programs write the Ethernet header of each copy and reply, so they need the interface's own MAC address
//! and that of each peer's next hop.

use std::io;
use std::net::{IpAddr, SocketAddr};

use netlink_packet_route::RouteNetlinkMessage;

use super::Netlink;
use super::ipsec::Policies;
use super::tables::parse_neighbour;
use crate::abi::HOP_STACK_ONLY;
use crate::error::{Error, Result};
use crate::words::mac_word;

/// Stores MAC addresses, encoded by [`mac_word`], in the memory that is shared with the eBPF programs.
pub(crate) trait NextHops: Send + Sync + 'static {
    /// Stores the address of a peer's next hop, or [`HOP_STACK_ONLY`].
    fn set(&self, peer: usize, word: u64);
    /// Stores the interface's own address.
    fn set_own(&self, word: u64);
    /// Stores whether an IPsec policy covers any outgoing traffic.
    fn set_ipsec_active(&self, active: bool);
}

pub(crate) struct NextHopTable {
    pub netlink: Netlink,
    pub policies: Policies,
    pub ifindex: u32,
    own: SocketAddr,
    pub peers: Vec<(usize, SocketAddr)>,
    /// The next hop of each peer, or `None` if the peer is unreachable, covered by IPsec or routed through a tunnel or another interface.
    via: Vec<Option<IpAddr>>,
    /// The address for a next hop without an entry. On an interface without ARP, Linux uses the interface's own
    /// address, and does not announce the entries that it creates.
    default_hop: Option<[u8; 6]>,
    sink: Box<dyn NextHops>,
}

impl NextHopTable {
    /// Creates a table that has stored nothing yet. `own` is the source address, and `peers` has member indices and addresses.
    pub(crate) fn open(
        ifindex: u32,
        own: SocketAddr,
        peers: Vec<(usize, SocketAddr)>,
        sink: Box<dyn NextHops>,
    ) -> Result<Self> {
        let netlink = Netlink::open().map_err(Error::io("netlink socket"))?;
        let policies = Policies::open().map_err(Error::io("reading the IPsec policies"))?;
        Ok(Self {
            netlink,
            policies,
            ifindex,
            own,
            via: vec![None; peers.len()],
            peers,
            default_hop: None,
            sink,
        })
    }

    /// Adds a peer or changes its address.
    pub(crate) fn set_peer(&mut self, peer: usize, to: SocketAddr) {
        match self.peers.iter_mut().find(|(known, _)| *known == peer) {
            Some((_, addr)) => *addr = to,
            None => {
                self.peers.push((peer, to));
                self.via.push(None);
            }
        }
    }

    /// Reads the tables again. On failure, the old addresses remain.
    pub(crate) fn refresh(&mut self) -> io::Result<()> {
        self.sink.set_ipsec_active(self.policies.covers_any());
        // Refresh the next hops even if the interface's own address cannot be read.
        let mac_result = self.netlink.link_layer(self.ifindex).map(|link| {
            self.sink.set_own(mac_word(link.mac));
            self.default_hop = link.mac.filter(|_| link.is_noarp);
        });
        let hops_result = self.refresh_hops();
        mac_result.and(hops_result)
    }

    fn refresh_hops(&mut self) -> io::Result<()> {
        if self.peers.is_empty() {
            return Ok(());
        }
        self.via = self
            .peers
            .iter()
            .map(|&(_, addr)| match self.netlink.route(self.own, addr) {
                // Without a next hop, the peer gets unicasts through the stack, which applies IPsec.
                _ if self.policies.covers(self.own, addr) => None,
                Ok(route) if !route.local && !route.is_encapsulated && route.ifindex == self.ifindex => {
                    Some(route.next_hop)
                }
                _ => None,
            })
            .collect();
        let neighbours = self.netlink.neighbours()?;
        for (i, &(peer, _)) in self.peers.iter().enumerate() {
            let word = self.via[i].map_or(HOP_STACK_ONLY, |via| {
                let neighbour = neighbours.iter().find(|n| n.ifindex == self.ifindex && n.addr == via);
                mac_word(neighbour.and_then(|n| n.mac).or(self.default_hop))
            });
            self.sink.set(peer, word);
        }
        Ok(())
    }

    /// Applies a notification if it is about a neighbour.
    pub(crate) fn update_neighbour(&self, message: &RouteNetlinkMessage) {
        let Some(n) = parse_neighbour(message).filter(|n| n.ifindex == self.ifindex) else { return };
        for (i, &(peer, _)) in self.peers.iter().enumerate() {
            if self.via[i] == Some(n.addr) {
                self.sink.set(peer, mac_word(n.mac.or(self.default_hop)));
            }
        }
    }
}
