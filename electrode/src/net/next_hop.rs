//! Keeps the MAC addresses that the eBPF programs use in sync with the kernel's link, route and neighbour tables.
//!
//! The programs write the Ethernet header of each copy and reply, so they need the interface's own MAC address
//! and that of each peer's next hop. A background thread follows netlink notifications, so that the endpoint's
//! thread never waits for a query.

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
use super::tables::{Neighbour, parse_neighbour};
use crate::abi::HOP_STACK_ONLY;
use crate::error::{Error, Result};
use crate::words::mac_word;

const RTNLGRP_LINK: u32 = 1;
const RTNLGRP_NEIGH: u32 = 3;
const RTNLGRP_IPV4_ROUTE: u32 = 7;
const RTNLGRP_IPV4_RULE: u32 = 8;
const RTNLGRP_IPV6_ROUTE: u32 = 11;
const RTNLGRP_IPV6_RULE: u32 = 19;
/// The notifications that can change a next hop.
const GROUPS: [u32; 6] = [
    RTNLGRP_LINK,
    RTNLGRP_NEIGH,
    RTNLGRP_IPV4_ROUTE,
    RTNLGRP_IPV4_RULE,
    RTNLGRP_IPV6_ROUTE,
    RTNLGRP_IPV6_RULE,
];

/// Stores MAC addresses, encoded by [`mac_word`], in the memory that is shared with the eBPF programs.
pub(crate) trait NextHops: Send + Sync + 'static {
    /// Stores the address of a peer's next hop, or [`HOP_STACK_ONLY`].
    fn set(&self, peer: usize, word: u64);
    /// Stores the interface's own address.
    fn set_own(&self, word: u64);
    /// Stores whether an IPsec policy covers any outgoing traffic.
    fn set_ipsec_active(&self, active: bool);
}

/// A thread that follows the link, route and neighbour tables. Dropping this value stops it.
pub(crate) struct Watcher {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

/// State shared with the watcher thread.
struct Shared {
    /// An eventfd that wakes the thread.
    wakeup: File,
    stop: AtomicBool,
    /// Pending changes of peer addresses.
    address_changes: Mutex<Vec<(usize, SocketAddr)>>,
    /// The interface that the endpoint uses.
    ifindex: AtomicU32,
    /// Set by the thread if the interface is the parent of a VLAN device.
    has_vlans: AtomicBool,
}

impl Shared {
    fn new(ifindex: u32) -> Result<Self> {
        // SAFETY: eventfd has no preconditions; the result is checked.
        let wakeup = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
        if wakeup < 0 {
            return Err(Error::io("eventfd")(io::Error::last_os_error()));
        }
        // SAFETY: the descriptor is new and has no other owner.
        let wakeup: File = unsafe { std::os::fd::FromRawFd::from_raw_fd(wakeup) };
        Ok(Self {
            wakeup,
            stop: AtomicBool::new(false),
            address_changes: Mutex::default(),
            ifindex: AtomicU32::new(ifindex),
            has_vlans: AtomicBool::new(false),
        })
    }

    fn wake(&self) {
        let _ = (&self.wakeup).write(&1u64.to_ne_bytes());
    }

    fn take_address_changes(&self) -> Vec<(usize, SocketAddr)> {
        let _ = (&self.wakeup).read(&mut [0; 8]);
        std::mem::take(&mut *self.address_changes.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

struct NextHopTable {
    netlink: Netlink,
    policies: Policies,
    ifindex: u32,
    own: SocketAddr,
    peers: Vec<(usize, SocketAddr)>,
    /// The next hop of each peer, or `None` if the peer is unreachable, covered by IPsec or routed through a tunnel or another interface.
    via: Vec<Option<IpAddr>>,
    /// The address for a next hop without an entry. On an interface without ARP, Linux uses the interface's own
    /// address, and does not announce the entries that it creates.
    default_hop: Option<[u8; 6]>,
    sink: Arc<dyn NextHops>,
    watch_vlans: bool,
}

impl NextHopTable {
    fn refresh(&mut self) -> io::Result<()> {
        self.sink.set_ipsec_active(self.policies.covers_any());
        // Refresh the next hops even if the interface's own address cannot be read.
        let mac_result = self.netlink.link_layer(self.ifindex).map(|link| {
            self.sink.set_own(mac_word(link.mac));
            self.default_hop = link.mac.filter(|_| link.is_noarp);
        });
        let hops_result = self.refresh_hops();
        mac_result.and(hops_result)
    }

    /// Updates `has_vlans`. Keeps the previous value on error, because a change makes the endpoint reattach
    /// its ingress program to another hook.
    fn refresh_vlans(&mut self, shared: &Shared) {
        if self.watch_vlans
            && let Ok(has_vlans) = self.netlink.has_vlans(self.ifindex)
        {
            shared.has_vlans.store(has_vlans, Ordering::Relaxed);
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

    fn update_neighbour(&self, n: Neighbour) {
        if n.ifindex != self.ifindex {
            return;
        }
        for (i, &(peer, _)) in self.peers.iter().enumerate() {
            if self.via[i] == Some(n.addr) {
                self.sink.set(peer, mac_word(n.mac.or(self.default_hop)));
            }
        }
    }
}

impl Watcher {
    /// Stores the current addresses and starts the thread. `own` is the source address. `peers` has member
    /// indices and addresses.
    pub(crate) fn start(
        ifindex: u32,
        own: SocketAddr,
        peers: Vec<(usize, SocketAddr)>,
        sink: Arc<dyn NextHops>,
        watch_vlans: bool,
    ) -> Result<Self> {
        // Subscribe before reading the tables, so that no change is missed.
        let events = Netlink::subscribe(NETLINK_ROUTE, &GROUPS).map_err(Error::io("netlink subscription"))?;
        let netlink = Netlink::open().map_err(Error::io("netlink socket"))?;
        let policies = Policies::open().map_err(Error::io("reading the IPsec policies"))?;
        let mut table = NextHopTable {
            netlink,
            policies,
            ifindex,
            own,
            peers,
            via: Vec::new(),
            default_hop: None,
            sink,
            watch_vlans,
        };
        table.refresh().map_err(Error::io("reading the link, route and neighbour tables"))?;

        let shared = Arc::new(Shared::new(ifindex)?);
        table.refresh_vlans(&shared);
        let thread_shared = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("electrode-hops".into())
            .spawn(move || run(table, events, &thread_shared))
            .map_err(Error::io("starting the next-hop thread"))?;
        Ok(Self { shared, thread: Some(thread) })
    }

    /// Adds a peer or changes its address.
    pub(crate) fn set_peer_address(&self, peer: usize, to: SocketAddr) {
        self.shared.address_changes.lock().unwrap_or_else(PoisonError::into_inner).push((peer, to));
        self.shared.wake();
    }

    /// Returns whether the interface is the parent of a VLAN device. Always false unless VLANs are watched.
    pub(crate) fn has_vlans(&self) -> bool {
        self.shared.has_vlans.load(Ordering::Relaxed)
    }

    /// Switches to another interface.
    pub(crate) fn set_interface(&self, ifindex: u32) {
        self.shared.ifindex.store(ifindex, Ordering::Relaxed);
        self.shared.wake();
    }
}

/// The delay before retrying a failed refresh.
const RETRY_MS: libc::c_int = 100;

fn run(mut table: NextHopTable, mut events: Netlink, shared: &Shared) {
    let mut failed = false;
    loop {
        let mut fds = [events.as_raw_fd(), shared.wakeup.as_raw_fd(), table.policies.as_raw_fd()]
            .map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 });
        // SAFETY: three initialised pollfds.
        let ready = unsafe { libc::poll(fds.as_mut_ptr(), 3, if failed { RETRY_MS } else { -1 }) };
        if shared.stop.load(Ordering::Relaxed) {
            return;
        }
        if ready < 0 {
            continue;
        }
        let woken = fds[1].revents != 0;
        let address_changes = if woken { shared.take_address_changes() } else { Vec::new() };
        table.ifindex = shared.ifindex.load(Ordering::Relaxed);
        for (peer, to) in &address_changes {
            match table.peers.iter_mut().find(|(known, _)| known == peer) {
                Some((_, addr)) => *addr = *to,
                None => {
                    table.peers.push((*peer, *to));
                    table.via.push(None);
                }
            }
        }
        let policies_changed = fds[2].revents != 0;
        if policies_changed {
            table.policies.update();
        }
        let changed = fds[0].revents != 0
            && match events.receive_notifications() {
                Ok(Some(changes)) => {
                    changes.iter().filter_map(parse_neighbour).for_each(|n| table.update_neighbour(n));
                    changes.iter().any(|m| {
                        use RouteNetlinkMessage::{DelNeighbour, NewNeighbour};
                        !matches!(m, NewNeighbour(_) | DelNeighbour(_))
                    })
                }
                Ok(None) | Err(_) => true,
            };
        if changed || policies_changed || failed || woken {
            // On failure, the old addresses remain until the retry.
            failed = table.refresh().is_err();
            table.refresh_vlans(shared);
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.shared.wake();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
