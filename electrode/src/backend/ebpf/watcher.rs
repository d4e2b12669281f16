//! The thread that follows the host's network, and keeps the programs and their next hops in line with it.
//!
//! It owns the attachments and makes every netlink query, so the endpoint's thread only takes the result and never
//! waits for the kernel. It does not touch the gate: the same programs on another interface use the same maps.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use netlink_packet_route::RouteNetlinkMessage::{DelNeighbour, NewNeighbour};

use super::hooks::Hooks;
use crate::backend::Attachment;
use crate::config::{EndpointConfig, Hook};
use crate::error::{Error, Result};
use crate::net::{Interface, Netlink, NextHopTable, NextHops, holder_of, interfaces_with_address};

/// The notifications that can change the interface or a next hop.
const GROUPS: [u32; 9] = [
    libc::RTNLGRP_LINK,
    libc::RTNLGRP_NEIGH,
    libc::RTNLGRP_IPV4_IFADDR,
    libc::RTNLGRP_IPV4_ROUTE,
    libc::RTNLGRP_IPV4_RULE,
    libc::RTNLGRP_IPV6_IFADDR,
    libc::RTNLGRP_IPV6_ROUTE,
    libc::RTNLGRP_IPV6_RULE,
    // With `nexthop_compat_mode=0`, the routes that use a nexthop object announce nothing when it changes.
    libc::RTNLGRP_NEXTHOP,
];
/// The delay before a failed query is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often the attachments are checked. The kernel does not announce that somebody has detached a program.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The position of the egress program, if broadcasts are offloaded.
const EGRESS_PROGRAM: usize = 1;

/// Dropping this stops the thread and detaches the programs.
pub(super) struct Watcher {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    /// The interface to which the endpoint has adapted its socket.
    known_ifindex: u32,
}

struct Shared {
    hooks: Mutex<Hooks>,
    /// An eventfd that wakes the thread.
    wakeup: File,
    stop: AtomicBool,
    /// Pending changes of peer addresses.
    address_changes: Mutex<Vec<(usize, SocketAddr)>>,
    /// The outcome that the endpoint has not taken yet.
    attachment: Mutex<Option<Attachment>>,
    /// The interface of the egress program, or 0.
    egress_ifindex: AtomicU32,
    /// Whether the ingress program runs at XDP, on the parent of a VLAN device.
    mistakes_vlans: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Watcher {
    /// Stores the current next hops and starts the thread, which stays in the caller's network namespace.
    pub(crate) fn start(config: &EndpointConfig, hooks: Hooks, sink: Box<dyn NextHops>) -> Result<Self> {
        // Subscribe before reading the tables, so that no change is missed.
        let events =
            Netlink::subscribe(libc::NETLINK_ROUTE, &GROUPS).map_err(Error::io("netlink subscription"))?;
        let peers = config.peers().iter().map(|peer| (peer.index(), config.members[peer.index()])).collect();
        let known_ifindex = hooks.interface.index;
        let table = NextHopTable::open(known_ifindex, config.addr(), peers, sink)?;
        // SAFETY: eventfd has no preconditions, and its descriptor has no other owner.
        let wakeup =
            unsafe { crate::libbpf::owned_fd(libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK)) };
        let shared = Arc::new(Shared {
            hooks: hooks.into(),
            wakeup: wakeup.map_err(|_| Error::io("eventfd")(io::Error::last_os_error()))?.into(),
            stop: false.into(),
            address_changes: Mutex::default(),
            attachment: Mutex::default(),
            egress_ifindex: 0.into(),
            mistakes_vlans: false.into(),
        });
        let mut host = Host {
            shared: Arc::clone(&shared),
            events,
            table,
            config: config.clone(),
            holders: None,
            target: None,
            report: String::new(),
        };
        host.refresh()?;
        let thread = std::thread::Builder::new().name("electrode-hops".into()).spawn(move || host.run());
        let thread = thread.map_err(Error::io("starting the thread that follows the network"))?;
        Ok(Self { shared, thread: Some(thread), known_ifindex })
    }

    /// Locks the attachments. This waits while the thread attaches a program.
    pub(crate) fn hooks(&self) -> MutexGuard<'_, Hooks> {
        lock(&self.shared.hooks)
    }

    /// Adds a peer or changes its address.
    pub(crate) fn set_peer_address(&self, peer: usize, to: SocketAddr) {
        lock(&self.shared.address_changes).push((peer, to));
        self.wake();
    }

    pub(crate) fn take_attachment(&mut self) -> Option<Attachment> {
        let attachment = lock(&self.shared.attachment).take()?;
        self.known_ifindex = attachment.interface.as_ref().map_or(0, |interface| interface.index);
        Some(attachment)
    }

    /// Returns the interface of the egress program, once the socket sends its broadcast templates there.
    pub(crate) fn egress_ifindex(&self) -> Option<u32> {
        Some(self.shared.egress_ifindex.load(Ordering::Relaxed))
            .filter(|it| *it == self.known_ifindex && *it != 0)
    }

    pub(crate) fn mistakes_vlans(&self) -> bool {
        self.shared.mistakes_vlans.load(Ordering::Relaxed)
    }

    fn wake(&self) {
        let _ = (&self.shared.wakeup).write(&1u64.to_ne_bytes());
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.wake();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The thread's view of the host.
struct Host {
    shared: Arc<Shared>,
    events: Netlink,
    table: NextHopTable,
    config: EndpointConfig,
    /// The interfaces that have the endpoint's address. Only a change of that address makes the thread list them again.
    holders: Option<Vec<u32>>,
    /// Where the programs should be.
    target: Option<Interface>,
    /// The report of the last outcome.
    report: String,
}

impl Host {
    fn run(mut self) {
        let (mut has_failed, mut check_at) = (false, Instant::now() + CHECK_INTERVAL);
        loop {
            let timeout =
                if has_failed { RETRY_DELAY } else { check_at.saturating_duration_since(Instant::now()) };
            let mut fds =
                [self.events.as_raw_fd(), self.shared.wakeup.as_raw_fd(), self.table.policies.as_raw_fd()]
                    .map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 });
            // SAFETY: three initialised pollfds.
            unsafe { libc::poll(fds.as_mut_ptr(), 3, timeout.as_millis() as libc::c_int + 1) };
            if self.shared.stop.load(Ordering::Relaxed) {
                return;
            }
            let [has_events, is_woken, has_new_policies] = fds.map(|fd| fd.revents != 0);
            if is_woken {
                let _ = (&self.shared.wakeup).read(&mut [0; 8]);
                lock(&self.shared.address_changes)
                    .drain(..)
                    .for_each(|(peer, to)| self.table.set_peer(peer, to));
            }
            if has_new_policies {
                self.table.policies.update();
            }
            if has_events && self.receive() || is_woken || has_new_policies || has_failed {
                has_failed = self.refresh().is_err();
            } else if Instant::now() >= check_at {
                has_failed = self.reconcile() && self.refresh().is_err();
            } else {
                continue;
            }
            check_at = Instant::now() + CHECK_INTERVAL;
        }
    }

    /// Applies the next notifications, and returns whether the tables must be read again.
    fn receive(&mut self) -> bool {
        let Ok(Some(changes)) = self.events.receive_notifications() else {
            self.holders = None;
            return true;
        };
        let own = self.config.addr().ip();
        self.holders.take_if(|_| changes.iter().any(|change| holder_of(change, own).is_some()));
        changes.iter().for_each(|change| self.table.update_neighbour(change));
        changes.iter().any(|change| !matches!(change, NewNeighbour(_) | DelNeighbour(_)))
    }

    fn refresh(&mut self) -> Result<()> {
        let found = self.find_target().map(|target| self.target = target);
        self.reconcile();
        if matches!(self.config.hook, Hook::Xdp | Hook::XdpGeneric)
            && let Ok(has_vlans) = self.table.netlink.has_vlans(self.table.ifindex)
        {
            self.shared.mistakes_vlans.store(has_vlans, Ordering::Relaxed);
        }
        found.and(self.table.refresh().map_err(Error::io("reading the link, route and neighbour tables")))
    }

    fn find_target(&mut self) -> Result<Option<Interface>> {
        let (own, name, current) = (self.config.addr(), self.config.interface.as_deref(), self.table.ifindex);
        let holders = match &mut self.holders {
            Some(holders) => holders,
            None => self.holders.insert(interfaces_with_address(own.ip())?),
        };
        // The programs stay while their interface has the address too.
        holders.sort_by_key(|index| *index != current);
        let found = match Interface::find_among(holders, own.ip(), name) {
            Err(Error::Interface { .. }) => return Ok(None),
            found => found?,
        };
        let peers = self.table.peers.iter().map(|(_, peer)| *peer);
        let found = if name.is_none() { found.or_uplink(own, peers, Some(current))? } else { found };
        // An address on `lo` resolves to `lo` itself while the routes to the peers are withdrawn.
        Ok(Some(found).filter(|found| found.ethernet && !found.is_host_local()))
    }

    /// Returns whether the programs have moved.
    fn reconcile(&mut self) -> bool {
        let mut hooks = lock(&self.shared.hooks);
        if let Some(attachment) = hooks.reconcile(self.target.as_ref(), Instant::now())
            && (attachment.is_complete
                || attachment.report != self.report
                || self.table.ifindex != hooks.interface.index)
        {
            self.report.clone_from(&attachment.report);
            *lock(&self.shared.attachment) = Some(attachment);
        }
        let egress_ifindex = hooks.ifindex_of(EGRESS_PROGRAM).filter(|_| self.config.offloads.broadcast);
        self.shared.egress_ifindex.store(egress_ifindex.unwrap_or(0), Ordering::Relaxed);
        std::mem::replace(&mut self.table.ifindex, hooks.interface.index) != hooks.interface.index
    }
}
