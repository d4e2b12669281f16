//! Hardware addresses that the programs need, taken from the kernel's tables and kept up to date.
//!
//! The broadcast program addresses copies itself and therefore needs each peer's next hop; the ingress programs answer
//! only what was sent to the interface's own address. A thread listens to the kernel's announcements; the endpoint's
//! own thread never asks.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use netlink_packet_route::RouteNetlinkMessage;
use netlink_sys::protocols::NETLINK_ROUTE;

use super::Netlink;
use super::ipsec::Policies;
use super::tables::{Neighbour, neighbour_of};
use crate::error::{Error, Result};
use crate::words::mac_word;

const RTNLGRP_LINK: u32 = 1;
const RTNLGRP_NEIGH: u32 = 3;
const RTNLGRP_IPV4_ROUTE: u32 = 7;
const RTNLGRP_IPV4_RULE: u32 = 8;
const RTNLGRP_IPV6_ROUTE: u32 = 11;
const RTNLGRP_IPV6_RULE: u32 = 19;
/// What a next hop depends on.
const GROUPS: [u32; 6] = [
    RTNLGRP_LINK,
    RTNLGRP_NEIGH,
    RTNLGRP_IPV4_ROUTE,
    RTNLGRP_IPV4_RULE,
    RTNLGRP_IPV6_ROUTE,
    RTNLGRP_IPV6_RULE,
];

/// Where the words ([`mac_word`]) go: the control map.
pub(crate) trait NextHops: Send + Sync + 'static {
    /// Stores a peer's word.
    fn set(&self, peer: usize, word: u64);
    /// Stores the interface's own.
    fn set_own(&self, word: u64);
    /// Stores whether the host protects anything that it sends.
    fn set_protects(&self, protects: bool);
}

/// Follows the tables until it is dropped.
pub(crate) struct Watcher {
    orders: Arc<Orders>,
    thread: Option<JoinHandle<()>>,
}

/// What its thread is told, and what it tells.
struct Orders {
    /// Wakes it.
    bell: File,
    stops: AtomicBool,
    /// Peers that are elsewhere now.
    moved: Mutex<Vec<(usize, SocketAddr)>>,
    /// The interface that carries the endpoint.
    ifindex: AtomicU32,
    /// What the thread tells: VLAN devices stand on it.
    carries_vlans: AtomicBool,
}

impl Orders {
    fn new(ifindex: u32) -> Result<Self> {
        // SAFETY: eventfd has no preconditions; the result is checked.
        let bell = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
        if bell < 0 {
            return Err(Error::io("eventfd")(io::Error::last_os_error()));
        }
        // SAFETY: a descriptor that was just made and that nobody else owns.
        let bell: File = unsafe { std::os::fd::FromRawFd::from_raw_fd(bell) };
        Ok(Self {
            bell,
            stops: AtomicBool::new(false),
            moved: Mutex::default(),
            ifindex: AtomicU32::new(ifindex),
            carries_vlans: AtomicBool::new(false),
        })
    }

    fn ring(&self) {
        let _ = (&self.bell).write(&1u64.to_ne_bytes());
    }

    fn take_moved(&self) -> Vec<(usize, SocketAddr)> {
        let _ = (&self.bell).read(&mut [0; 8]);
        std::mem::take(&mut *self.moved.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

struct Table {
    netlink: Netlink,
    policies: Policies,
    ifindex: u32,
    own: SocketAddr,
    peers: Vec<(usize, SocketAddr)>,
    /// Next hop of each peer on our interface; `None` if it is reached otherwise or not at all.
    via: Vec<Option<IpAddr>>,
    sink: Arc<dyn NextHops>,
    /// Somebody wants to know of VLANs.
    at_xdp: bool,
}

impl Table {
    fn refresh(&mut self) -> io::Result<()> {
        self.sink.set_protects(self.policies.protect_anything());
        // What cannot be had of one kind is no reason to go on with what is old of the other.
        let own = self.netlink.hardware_address(self.ifindex).map(|mac| self.sink.set_own(mac_word(mac)));
        let hops = self.refresh_hops();
        own.and(hops)
    }

    /// A list that cannot be read changes nothing: whatever was in the way is no reason to move a program.
    fn look_for_vlans(&mut self, orders: &Orders) {
        if self.at_xdp
            && let Ok(carries) = self.netlink.carries_vlans(self.ifindex)
        {
            orders.carries_vlans.store(carries, Ordering::Relaxed);
        }
    }

    fn refresh_hops(&mut self) -> io::Result<()> {
        if self.peers.is_empty() {
            return Ok(());
        }
        self.via = self
            .peers
            .iter()
            .map(|&(_, addr)| match self.netlink.route(self.own, addr) {
                // The stack sends what is to be protected, and the program what is not.
                _ if self.policies.protect(self.own, addr) => None,
                Ok(route) if !route.local && route.ifindex == self.ifindex => Some(route.next_hop),
                _ => None,
            })
            .collect();
        let neighbours = self.netlink.neighbours()?;
        for (i, &(peer, _)) in self.peers.iter().enumerate() {
            let mac = self.via[i].and_then(|via| {
                neighbours.iter().find(|n| n.ifindex == self.ifindex && n.addr == via).and_then(|n| n.mac)
            });
            self.sink.set(peer, mac_word(mac));
        }
        Ok(())
    }

    fn learn(&self, n: Neighbour) {
        if n.ifindex != self.ifindex {
            return;
        }
        for (i, &(peer, _)) in self.peers.iter().enumerate() {
            if self.via[i] == Some(n.addr) {
                self.sink.set(peer, mac_word(n.mac));
            }
        }
    }
}

impl Watcher {
    /// Fills the words once and goes on from a thread. `own` is who sends, `peers` are (member index, address) of those whose next hops
    /// are asked for, if anybody's ever are. `at_xdp`: VLANs on the interface matter.
    pub(crate) fn start(
        ifindex: u32,
        own: SocketAddr,
        peers: Option<Vec<(usize, SocketAddr)>>,
        sink: Arc<dyn NextHops>,
        at_xdp: bool,
    ) -> Result<Self> {
        let groups = if peers.is_none() { &GROUPS[..1] } else { &GROUPS[..] };
        let peers = peers.unwrap_or_default();
        // Subscribe before the first look, so that no change falls between.
        let events = Netlink::subscribe(NETLINK_ROUTE, groups).map_err(Error::io("netlink subscription"))?;
        let netlink = Netlink::open().map_err(Error::io("netlink socket"))?;
        let policies = Policies::open().map_err(Error::io("reading the IPsec policies"))?;
        let mut table = Table { netlink, policies, ifindex, own, peers, via: Vec::new(), sink, at_xdp };
        table.refresh().map_err(Error::io("reading the link, route and neighbour tables"))?;

        let orders = Arc::new(Orders::new(ifindex)?);
        table.look_for_vlans(&orders);
        let heard = Arc::clone(&orders);
        let thread = std::thread::Builder::new()
            .name("electrode-hops".into())
            .spawn(move || follow(table, events, &heard))
            .map_err(Error::io("starting the next-hop thread"))?;
        Ok(Self { orders, thread: Some(thread) })
    }

    /// A peer has another address, or its first one, from now on.
    pub(crate) fn move_peer(&self, peer: usize, to: SocketAddr) {
        self.orders.moved.lock().unwrap_or_else(PoisonError::into_inner).push((peer, to));
        self.orders.ring();
    }

    /// Whether VLAN devices stand on the interface, where that was asked for.
    pub(crate) fn carries_vlans(&self) -> bool {
        self.orders.carries_vlans.load(Ordering::Relaxed)
    }

    /// Another interface carries the endpoint from now on.
    pub(crate) fn follow_interface(&self, ifindex: u32) {
        self.orders.ifindex.store(ifindex, Ordering::Relaxed);
        self.orders.ring();
    }
}

/// Pause before tables that could not be read are read again.
const RETRY_MS: libc::c_int = 100;

fn follow(mut table: Table, mut events: Netlink, orders: &Orders) {
    let mut failed = false;
    loop {
        let mut fds = [events.as_raw_fd(), orders.bell.as_raw_fd(), table.policies.as_raw_fd()]
            .map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 });
        // SAFETY: three initialised pollfds.
        let ready = unsafe { libc::poll(fds.as_mut_ptr(), 3, if failed { RETRY_MS } else { -1 }) };
        if orders.stops.load(Ordering::Relaxed) {
            return;
        }
        if ready < 0 {
            continue;
        }
        let told = fds[1].revents != 0;
        let moved = if told { orders.take_moved() } else { Vec::new() };
        table.ifindex = orders.ifindex.load(Ordering::Relaxed);
        for (peer, to) in &moved {
            match table.peers.iter_mut().find(|(known, _)| known == peer) {
                Some((_, addr)) => *addr = *to,
                None => {
                    table.peers.push((*peer, *to));
                    table.via.push(None);
                }
            }
        }
        let protected = fds[2].revents != 0;
        if protected {
            table.policies.follow();
        }
        let changed = fds[0].revents != 0
            && match events.changes() {
                Ok(Some(changes)) => {
                    changes.iter().filter_map(neighbour_of).for_each(|n| table.learn(n));
                    changes.iter().any(|m| {
                        use RouteNetlinkMessage::{DelNeighbour, NewNeighbour};
                        !matches!(m, NewNeighbour(_) | DelNeighbour(_))
                    })
                }
                Ok(None) | Err(_) => true,
            };
        if changed || protected || failed || told {
            // Words that could not be read stay as they are, until it is tried again.
            failed = table.refresh().is_err();
            table.look_for_vlans(orders);
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.orders.stops.store(true, Ordering::Relaxed);
        self.orders.ring();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
