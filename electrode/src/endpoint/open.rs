//! Opening an endpoint: socket setup and backend selection.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

use super::encryption::Encryption;
use super::incarnations::Incarnations;
use super::{CacheIndex, Endpoint, GateControl, Leader, PathMonitor, PlantedBugs, Receiver, Sender};
use crate::backend::FastPath;
#[cfg(ebpf)]
use crate::backend::ebpf::remove_orphaned_filters;
use crate::backend::udp::{Udp, multicast_group};
use crate::clock::Clock;
use crate::config::{Backend, EndpointConfig, UdpSend};
use crate::error::{Error, Result};
use crate::net::multicast::set_multicast_options;
use crate::net::socket::{BatchSocket, SyscallMode};
use crate::net::{Interface, interfaces_with_address};
use crate::stats::Stats;
use crate::sys::Poller;
use crate::types::ReplicaSet;

/// The backend and hook that an endpoint uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// `ebpf`, `udp`, `udp-sendto` or `udp-multicast`.
    pub backend: &'static str,
    /// `tc`, `xdp`, `xdp-generic`, or `none`.
    pub hook: &'static str,
    /// Why this backend or hook was chosen, if the choice was automatic.
    pub reason: Option<String>,
}

impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "backend {}, hook {}", self.backend, self.hook)?;
        self.reason.as_ref().map_or(Ok(()), |reason| write!(f, " ({reason})"))
    }
}

/// # Backend and counters
///
/// These calls tell whether the endpoint uses eBPF, and what it has sent and received.
impl Endpoint {
    /// Returns the backend and hook in use, and why they were chosen.
    pub fn choice(&self) -> &Choice {
        &self.choice
    }

    /// Returns whether the kernel logs a follower's Prepares and holds them for the next poll. Otherwise they
    /// arrive on the socket and wake the process.
    pub fn logs_in_kernel(&self) -> bool {
        self.fast_path.appends()
    }

    /// Returns the memory that the kernel holds for this endpoint's maps. It counts towards the process's cgroup.
    #[doc(hidden)]
    pub fn map_bytes(&self) -> u64 {
        self.fast_path.map_bytes()
    }

    /// Returns the peers that the broadcast offload currently reaches: those with a resolved next hop. Empty
    /// without the offload.
    pub fn reached_by_broadcast(&self) -> ReplicaSet {
        self.fast_path.reached(self.monitor.peers(&self.config))
    }

    /// Returns the socket, user-space and kernel counters.
    ///
    /// # Errors
    ///
    /// [`Error::Kernel`] if the kernel's counters cannot be read.
    #[doc(alias = "metrics")]
    pub fn stats(&self) -> Result<Stats> {
        let mut stats = self.stats.clone();
        stats.socket = self.socket.stats();
        (stats.queue_drops, stats.client_path) = (self.queue_drops(), self.client_path_stats());
        stats.socket.syscalls += stats.client_path.map_or(0, |path| path.triggers);
        // Prepares that arrived out of order and could not be buffered.
        stats.dropped_early = self.receiver.follower().dropped;
        stats.kernel = self.fast_path.verdicts()?;
        (stats.program_runs, stats.program_ns) = self.fast_path.time_of_programs();
        Ok(stats)
    }

    /// Returns the [choice](Endpoint::choice) that [`Endpoint::open`] would make, with this thread's capabilities.
    ///
    /// It loads the programs, but binds no port and attaches nothing, so the endpoint may be open already. It
    /// therefore cannot tell whether a driver refuses native XDP.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Endpoint::open`], except [`Error::Bind`].
    pub fn predict_choice(config: &EndpointConfig) -> Result<Choice> {
        config.validate()?;
        select_backend(config, &Interface::for_endpoint(config)?, None, None).map(|(_, choice)| choice)
    }

    /// Opens an endpoint on the interface that `find` returns. `log` is the pinned log's directory, which is
    /// checked if the kernel will log Prepares.
    pub(super) fn open_on(
        mut config: EndpointConfig,
        log: Option<&Path>,
        find: impl FnOnce(&EndpointConfig) -> Result<Interface>,
    ) -> Result<Self> {
        let incarnations = Incarnations::complete(&mut config);
        config.validate()?;
        let addr = config.addr();
        let syscall_mode = match config.backend {
            Backend::Udp(UdpSend::Sendto) => SyscallMode::Single,
            _ => SyscallMode::Batched,
        };
        let socket = bind(addr, syscall_mode)?;
        let interface = find(&config)?;
        let payload_bytes_max = payload_bytes_max(&config, &interface);
        let monitor = PathMonitor::open(&config)?;

        // Look for orphaned filters before attaching our own, which would be mistaken for them.
        let orphaned_filters_expiry_ns = remove_orphaned_filters();
        let (fast_path, choice) = select_backend(&config, &interface, Some(&socket), log)?;
        let group_socket = match config.backend {
            Backend::Udp(UdpSend::Multicast) => Some(join_group(&config, &interface, &socket)?),
            _ => None,
        };
        let poller = Poller::new().map_err(Error::io("creating a poller"))?;
        let sockets = socket.receivers().chain(group_socket.as_ref().map(BatchSocket::socket));
        // `bell` is the descriptor through which the kernel programs wake this process.
        for source in sockets.map(AsFd::as_fd).chain(fast_path.bell()) {
            poller.add(source).map_err(Error::io("watching a descriptor"))?;
        }

        let mut endpoint =
            Self::from_parts(config, incarnations, payload_bytes_max, socket, fast_path, choice);
        endpoint.monitor = monitor;
        endpoint.group_socket = group_socket;
        endpoint.set_up_gro(&interface);
        endpoint.poller = Some(poller);
        endpoint.orphaned_filters_expiry_ns = orphaned_filters_expiry_ns;
        Ok(endpoint)
    }

    /// Assembles an endpoint with its gate frozen.
    fn from_parts(
        config: EndpointConfig,
        incarnations: Incarnations,
        payload_bytes_max: usize,
        socket: BatchSocket,
        fast_path: Box<dyn FastPath>,
        choice: Choice,
    ) -> Self {
        let mut endpoint = Self {
            incarnations,
            gate: GateControl::new(),
            sender: Sender::new(&config),
            receiver: Receiver::new(&config),
            leader: Leader::default(),
            monitor: PathMonitor::unlimited(&config),
            read_cache: CacheIndex::default(),
            gro: Default::default(),
            client_path: None,
            encryption: Encryption::new(&config),
            config,
            payload_bytes_max,
            socket,
            group_socket: None,
            fast_path,
            choice,
            poller: None,
            empty_queues: [false; 2],
            clock: Clock::Monotonic,
            planted_bugs: PlantedBugs::default(),
            events_since_wait: 0,
            orphaned_filters_expiry_ns: 0,
            stats: Stats::default(),
        };
        for peer in endpoint.config.peers().iter() {
            endpoint.publish_incarnation(peer);
        }
        endpoint
    }

    /// Opens a simulated endpoint with its gate frozen. [`Endpoint::wait`] returns at once, so the simulator
    /// instead calls `arm`, advances the time and calls `disarm`.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn open_simulated(
        mut config: EndpointConfig,
        transport: Box<dyn crate::net::socket::Transport>,
        fast_path: Box<dyn FastPath>,
        clock: Clock,
        bugs: PlantedBugs,
    ) -> Result<Self> {
        let incarnations = Incarnations::complete(&mut config);
        config.validate()?;
        let capacity = config.payload_room(1500);
        let payload_bytes_max = config.payload_bytes_max.unwrap_or(capacity);
        let choice = Choice { backend: "simulated", hook: "none", reason: None };
        let socket = BatchSocket::simulated(transport);
        let mut endpoint =
            Self::from_parts(config, incarnations, payload_bytes_max, socket, fast_path, choice);
        endpoint.clock = clock;
        endpoint.planted_bugs = bugs;
        Ok(endpoint)
    }
}

/// Binds a socket. Retries while an IPv6 address is tentative, during duplicate address detection.
fn bind(addr: SocketAddr, syscall_mode: SyscallMode) -> Result<BatchSocket> {
    const DAD_TIMEOUT: Duration = Duration::from_secs(3);
    let start = Instant::now();
    loop {
        match BatchSocket::bind_steered(addr, syscall_mode) {
            Err(e)
                if e.kind() == io::ErrorKind::AddrNotAvailable
                    && addr.is_ipv6()
                    && start.elapsed() < DAD_TIMEOUT
                    && interfaces_with_address(addr.ip()).is_ok_and(|holders| !holders.is_empty()) =>
            {
                std::thread::sleep(Duration::from_millis(50));
            }
            bound => return bound.map_err(|source| Error::Bind { addr, source }),
        }
    }
}

impl Interface {
    /// Returns the interface through which an endpoint with this configuration would reach its peers.
    ///
    /// # Errors
    ///
    /// See [`Self::find`].
    pub fn for_endpoint(config: &EndpointConfig) -> Result<Self> {
        let found = Self::find(config.addr().ip(), config.interface.as_deref())?;
        #[cfg(ebpf)]
        if config.interface.is_none() {
            let peers = config.peers().iter().map(|peer| config.members[peer.index()]);
            return found.or_uplink(config.addr(), peers, None);
        }
        Ok(found)
    }
}

/// A build without eBPF cannot detect orphaned filters.
#[cfg(not(ebpf))]
fn remove_orphaned_filters() -> u64 {
    0
}

fn payload_bytes_max(config: &EndpointConfig, interface: &Interface) -> usize {
    config.payload_bytes_max.unwrap_or(config.payload_room(interface.mtu as usize))
}

/// Opens the configured backend, or the best one that is available. Without a `socket`, it attaches nothing.
fn select_backend(
    config: &EndpointConfig,
    interface: &Interface,
    socket: Option<&BatchSocket>,
    log: Option<&Path>,
) -> Result<(Box<dyn FastPath>, Choice)> {
    // An unusable log directory is a configuration error, and no reason to fall back to UDP.
    let mut may_fall_back = config.backend == Backend::Auto;
    let check_log = || match log {
        Some(log) if config.offloads.fast_ack => {
            crate::pinned_log::check(log).inspect_err(|_| may_fall_back = false)
        }
        _ => Ok(()),
    };
    match config.backend {
        Backend::Udp(send) => udp(config, send, None),
        Backend::Ebpf | Backend::Auto => match ebpf(config, interface, socket, check_log) {
            Err(e) if may_fall_back => udp(config, UdpSend::Mmsg, Some(e.to_string())),
            opened => opened,
        },
    }
}

fn udp(
    config: &EndpointConfig,
    send: UdpSend,
    reason: Option<String>,
) -> Result<(Box<dyn FastPath>, Choice)> {
    let addr = config.addr();
    let multicast = (send == UdpSend::Multicast).then(|| (multicast_group(addr.ip()), addr.port()).into());
    let choice = Choice { backend: Backend::Udp(send).name(), hook: "none", reason };
    Ok((Box::new(Udp { multicast }), choice))
}

#[cfg(ebpf)]
fn ebpf(
    config: &EndpointConfig,
    interface: &Interface,
    socket: Option<&BatchSocket>,
    before_attach: impl FnOnce() -> Result<()>,
) -> Result<(Box<dyn FastPath>, Choice)> {
    use crate::backend::ebpf::{Ebpf, awaits_route, template_address};
    use crate::config::{Hook, TcMechanism};
    use crate::net::is_local;

    let unavailable = |reason: String, hint: &str| Error::Unavailable { reason, hint: hint.into() };
    // Report first the problems that privileges cannot solve.
    let mut peers = config.peers().iter().map(|peer| peer.index()).filter_map(|peer| {
        Some(config.members[peer]).filter(|addr| *addr != crate::config::placeholder(config.addr(), peer))
    });
    if let Some(local) = peers.find(|peer| is_local(config.addr(), *peer)) {
        return Err(unavailable(
            format!("member {local} is on this host, and local traffic bypasses the eBPF hooks"),
            "put members in separate network namespaces, or use backend udp",
        ));
    }
    let tc = match config.tc {
        TcMechanism::Auto if crate::kernel_version::has_tcx() => TcMechanism::Tcx,
        TcMechanism::Auto => TcMechanism::Clsact,
        chosen => chosen,
    };
    if !interface.ethernet && !awaits_route(config, interface, tc) {
        let reason = format!("{} is not an Ethernet interface", interface.name);
        return Err(unavailable(reason, "use an Ethernet-like interface, or backend udp"));
    }
    if let Some(missing) = crate::sys::ebpf_unavailable() {
        return Err(missing);
    }
    let mut cookie = 0;
    if let Some(socket) = socket {
        cookie = socket.socket().cookie().map_err(Error::io("SO_COOKIE"))?;
        set_multicast_options(socket.socket(), config.addr().ip(), interface)?;
    }
    debug_assert!(template_address(config.addr()).ip().is_multicast());
    let should_attach = || before_attach().map(|()| socket.is_some());
    let ebpf =
        Ebpf::open(config, interface, cookie, payload_bytes_max(config, interface), tc, should_attach)?;
    let (hook, reason) = match config.hook {
        Hook::Auto => (Hook::Tc, Some("the default hook".to_owned())),
        hook => (hook, None),
    };
    let choice = Choice { backend: "ebpf", hook: hook.name(), reason };
    Ok((Box::new(ebpf), choice))
}

#[cfg(not(ebpf))]
fn ebpf(
    _: &EndpointConfig,
    _: &Interface,
    _: Option<&BatchSocket>,
    _: impl FnOnce() -> Result<()>,
) -> Result<(Box<dyn FastPath>, Choice)> {
    Err(crate::sys::ebpf_unavailable().expect("eBPF is unavailable in this build"))
}

/// Opens a socket for the multicast group. The unicast socket is bound to one address, and does not receive multicast.
fn join_group(config: &EndpointConfig, interface: &Interface, unicast: &BatchSocket) -> Result<BatchSocket> {
    let own = config.addr();
    if interface.loopback {
        return Err(Error::Config("udp-multicast needs each member on a separate host".into()));
    }
    set_multicast_options(unicast.socket(), own.ip(), interface)?;
    let mut addr: SocketAddr = (multicast_group(own.ip()), own.port()).into();
    if let SocketAddr::V6(v6) = &mut addr {
        // The group address is link-local, so it needs a scope ID.
        v6.set_scope_id(interface.index);
    }
    let group =
        BatchSocket::bind(addr, SyscallMode::Batched).map_err(|source| Error::Bind { addr, source })?;
    let joined = match (addr.ip(), own.ip()) {
        (IpAddr::V4(group_ip), IpAddr::V4(own)) => group.socket().join_multicast_v4(&group_ip, &own),
        (IpAddr::V6(group_ip), _) => group.socket().join_multicast_v6(&group_ip, interface.index),
        _ => group.socket().join_multicast_v4(&Ipv4Addr::UNSPECIFIED, &Ipv4Addr::UNSPECIFIED),
    };
    joined.map_err(Error::io("joining the multicast group"))?;
    Ok(group)
}

#[cfg(all(test, feature = "fabric", ebpf))]
mod tests {
    use super::*;
    use crate::config::Hook;

    #[test]
    fn a_nic_gets_native_xdp_only_on_request() {
        use crate::fabric::{Fabric, FabricConfig};
        use crate::types::ReplicaId;

        let Ok(fabric) = Fabric::new(FabricConfig { hosts: 2, ..FabricConfig::default() }) else {
            electrode_testkit::skip("a_nic_gets_native_xdp_only_on_request", "it needs root");
            return;
        };
        let members: Vec<SocketAddr> = (0..2).map(|host| (fabric.host(host).addr(), 7000).into()).collect();
        for (id, hook, expected) in [(0, Hook::Auto, ("tc", 0)), (1, Hook::Xdp, ("xdp", 1))] {
            let mut config = EndpointConfig::new(members.clone(), ReplicaId(id));
            config.protected = false;
            (config.backend, config.hook) = (Backend::Ebpf, hook);
            // A veth supports native XDP, so clearing its link kind makes it look like a physical NIC.
            let nic = |config: &_| Ok(Interface { kind: None, ..Interface::for_endpoint(config)? });
            let open = || {
                let endpoint = Endpoint::open_on(config, None, nic).unwrap();
                (endpoint.choice().hook, Interface::for_endpoint(&endpoint.config).unwrap().xdp.len())
            };
            assert_eq!(fabric.host(id.into()).netns().run(open).unwrap(), expected);
        }
    }
}
