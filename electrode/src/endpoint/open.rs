//! Opening an endpoint: the backend is chosen, and the reason kept.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::time::{Duration, Instant};

use socket2::Socket;

use super::encryption::Encryption;
use super::{Endpoint, GateControl, Leader, PathMonitor, Plants, ReadCache, Receiver, Sender};
use crate::backend::FastPath;
#[cfg(ebpf)]
use crate::backend::ebpf::earlier_filters_end_ns;
use crate::backend::udp::{Udp, multicast_group};
use crate::clock::Clock;
use crate::config::{Backend, EndpointConfig, UdpSend};
use crate::error::{Error, Result};
#[cfg(ebpf)]
use crate::net::Netlink;
use crate::net::socket::{BatchSocket, Calls};
use crate::net::{Interface, holders, joins_received};
use crate::stats::Stats;
use crate::sys::Poller;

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

impl Endpoint {
    /// Opens an endpoint with its gate frozen.
    ///
    /// [`Backend::Auto`] uses eBPF if available, and UDP sockets otherwise; see [`Endpoint::choice`]. Only
    /// opening needs capabilities ([`crate::privileges::NEEDED`]), and only for eBPF. The endpoint still
    /// works and closes normally after [`crate::privileges::drop_all`].
    ///
    /// # Errors
    ///
    /// - [`Error::Config`] if the configuration is invalid.
    /// - [`Error::Bind`] or [`Error::Interface`] if the address or interface is unusable.
    /// - [`Error::Unavailable`] or [`Error::Kernel`] if eBPF is required but cannot be loaded or attached.
    /// - [`Error::Io`] if another system call fails.
    pub fn open(config: EndpointConfig) -> Result<Self> {
        Self::open_on(config, None, Interface::carrying)
    }

    /// [`Endpoint::open`] followed by [`Endpoint::keep_log`], except that an unusable `log` directory is refused before any program
    /// is attached.
    ///
    /// # Errors
    ///
    /// Returns the errors of both methods.
    pub fn open_with_pinned_log(config: EndpointConfig, log: &Path) -> Result<Self> {
        let mut endpoint = Self::open_on(config, Some(log), Interface::carrying)?;
        endpoint.keep_log(log)?;
        Ok(endpoint)
    }

    /// Opens on the interface that `find` returns. `log` is validated if the kernel will log.
    fn open_on(
        config: EndpointConfig,
        log: Option<&Path>,
        find: impl FnOnce(&EndpointConfig) -> Result<Interface>,
    ) -> Result<Self> {
        config.validate()?;
        let addr = config.addr();
        let calls = match config.backend {
            Backend::Udp(UdpSend::Sendto) => Calls::Single,
            _ => Calls::Batched,
        };
        let mut socket = bind(addr, calls)?;
        let interface = find(&config)?;
        let room = config.payload_room(interface.mtu as usize);
        let payload_bytes_max = config.payload_bytes_max.unwrap_or(room);
        let monitor = PathMonitor::open(&config)?;

        // Before there are any of our own.
        let earlier_filters_end_ns = earlier_filters_end_ns();
        // An unusable log directory is a configuration error, and no reason to fall back to UDP.
        let mut may_fall_back = config.backend == Backend::Auto;
        let check_log = || match log {
            Some(log) if config.offloads.fast_ack => {
                crate::kept::check(log).inspect_err(|_| may_fall_back = false)
            }
            _ => Ok(()),
        };
        let (path, choice): (Box<dyn FastPath>, Choice) = match config.backend {
            Backend::Udp(send) => udp(&config, send, None)?,
            Backend::Ebpf | Backend::Auto => {
                match ebpf(&config, &interface, &socket, payload_bytes_max, check_log) {
                    Err(e) if may_fall_back => udp(&config, UdpSend::Mmsg, Some(e.to_string()))?,
                    opened => opened?,
                }
            }
        };
        let mut group_socket = match config.backend {
            Backend::Udp(UdpSend::Multicast) => Some(join_group(&config, &interface, &socket)?),
            _ => None,
        };
        if may_take_joined(choice.hook, joins_received(&interface.name)) {
            socket.take_joined();
            group_socket.iter_mut().for_each(BatchSocket::take_joined);
        }
        let wait = Poller::new().map_err(Error::io("creating a poller"))?;
        for source in
            [Some(socket.as_fd()), group_socket.as_ref().map(AsFd::as_fd), path.bell()].into_iter().flatten()
        {
            wait.add(source).map_err(Error::io("watching a descriptor"))?;
        }

        let mut endpoint = Self::closed(config, payload_bytes_max, socket, path, choice);
        endpoint.monitor = monitor;
        endpoint.group_socket = group_socket;
        endpoint.wait = Some(wait);
        endpoint.earlier_filters_end_ns = earlier_filters_end_ns;
        Ok(endpoint)
    }

    /// An endpoint with its gate frozen.
    fn closed(
        config: EndpointConfig,
        payload_bytes_max: usize,
        socket: BatchSocket,
        path: Box<dyn FastPath>,
        choice: Choice,
    ) -> Self {
        Self {
            gate: GateControl::new(),
            sender: Sender::new(&config),
            receiver: Receiver::new(&config),
            leader: Leader::default(),
            monitor: PathMonitor::unlimited(&config),
            read_cache: ReadCache::default(),
            encryption: Encryption::new(&config),
            config,
            payload_bytes_max,
            socket,
            group_socket: None,
            path,
            choice,
            wait: None,
            clock: Clock::Monotonic,
            plants: Plants::default(),
            events_since_wait: 0,
            earlier_filters_end_ns: 0,
            stats: Stats::default(),
        }
    }

    /// Opens the endpoint with its gate frozen. [`Endpoint::wait`] does not wait here: arm, let time pass,
    /// disarm.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    pub fn open_simulated(
        config: EndpointConfig,
        transport: Box<dyn crate::net::socket::Transport>,
        path: Box<dyn FastPath>,
        clock: Clock,
        plants: Plants,
    ) -> Result<Self> {
        config.validate()?;
        let room = config.payload_room(1500);
        let payload_bytes_max = config.payload_bytes_max.unwrap_or(room);
        let choice = Choice { backend: "simulated", hook: "none", reason: None };
        let socket = BatchSocket::simulated(transport);
        let mut endpoint = Self::closed(config, payload_bytes_max, socket, path, choice);
        endpoint.clock = clock;
        endpoint.plants = plants;
        // What opening the real thing does: nobody's acks count but those of the lives that are expected.
        for peer in endpoint.config.peers().iter() {
            let incarnation = endpoint.config.peer_incarnation;
            endpoint.path.expect_incarnation(peer, incarnation);
        }
        Ok(endpoint)
    }
}

/// An IPv6 address cannot be bound during its first second or so, while the kernel asks whether somebody else has it.
fn bind(addr: SocketAddr, calls: Calls) -> Result<BatchSocket> {
    const TENTATIVE: Duration = Duration::from_secs(3);
    let since = Instant::now();
    loop {
        match BatchSocket::bind(addr, calls) {
            Err(e)
                if e.kind() == io::ErrorKind::AddrNotAvailable
                    && addr.is_ipv6()
                    && since.elapsed() < TENTATIVE
                    && holders(addr.ip()).is_ok_and(|holders| !holders.is_empty()) =>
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
    pub fn carrying(config: &EndpointConfig) -> Result<Self> {
        let ip = config.addr().ip();
        match Self::find(ip, config.interface.as_deref())? {
            // An address that others reach on a device that leads nowhere, as hosts have it that announce theirs by BGP.
            #[cfg(ebpf)]
            lo if lo.leads_nowhere() && config.interface.is_none() && !ip.is_loopback() => {
                Ok(way_out(config)?.unwrap_or(lo))
            }
            interface => Ok(interface),
        }
    }
}

/// The interface by which the other members are reached.
#[cfg(ebpf)]
fn way_out(config: &EndpointConfig) -> Result<Option<Interface>> {
    let mut netlink = Netlink::open().map_err(Error::io("netlink socket"))?;
    let mut ways = config.peers().iter().filter_map(|peer| {
        let route = netlink.route(config.addr(), config.members[peer.index()]).ok()?;
        (!route.local).then_some(route.ifindex)
    });
    let Some(index) = ways.next() else { return Ok(None) };
    Ok(Interface::all()?.into_iter().find(|interface| interface.index == index))
}

/// Whether the socket may take joined what arrives together (UDP_GRO), for then the kernel joins what goes to it. It must not
/// join Prepares and acks on their way to a program, which takes them one by one: native XDP comes before the place where a
/// device that joins does so, TC and generic XDP come behind.
pub(super) fn may_take_joined(hook: &str, device_joins: bool) -> bool {
    matches!(hook, "none" | "xdp") || !device_joins
}

/// A build without the kernel fast path cannot look for them.
#[cfg(not(ebpf))]
fn earlier_filters_end_ns() -> u64 {
    0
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
    socket: &BatchSocket,
    payload_bytes_max: usize,
    before_attach: impl FnOnce() -> Result<()>,
) -> Result<(Box<dyn FastPath>, Choice)> {
    use crate::backend::ebpf::{Ebpf, carrier_address};
    use crate::config::{Hook, TcMechanism};
    use crate::net::is_local;
    use crate::probe::{TCX, kernel_at_least};

    let unavailable = |reason: String, hint: &str| Error::Unavailable { reason, hint: hint.into() };
    // First what no privilege changes.
    let mut peers = config.peers().iter().map(|peer| peer.index()).filter_map(|peer| {
        Some(config.members[peer]).filter(|addr| *addr != crate::config::placeholder(config.addr(), peer))
    });
    if let Some(local) = peers.find(|peer| is_local(config.addr(), *peer)) {
        return Err(unavailable(
            format!("member {local} is on this host, and local traffic bypasses the eBPF hooks"),
            "put members in separate network namespaces, or use backend udp",
        ));
    }
    if !interface.ethernet {
        let reason = format!("{} is not an Ethernet interface", interface.name);
        return Err(unavailable(reason, "use an Ethernet-like interface, or backend udp"));
    }
    if let Some(missing) = crate::sys::ebpf_obstacle() {
        return Err(missing);
    }
    if crate::clock::is_shifted() {
        return Err(unavailable(
            "this process is in a time namespace, so its clock differs from that of the eBPF programs".into(),
            "start it in the host's time namespace, or use backend udp",
        ));
    }
    let cookie = socket.socket().cookie().map_err(Error::io("SO_COOKIE"))?;
    multicast_options(socket, config.addr().ip(), interface)?;
    debug_assert!(carrier_address(config.addr()).ip().is_multicast());
    let tc = match config.tc {
        TcMechanism::Auto if kernel_at_least(TCX) => TcMechanism::Tcx,
        TcMechanism::Auto => TcMechanism::Clsact,
        chosen => chosen,
    };
    let ebpf = Ebpf::open(config, interface, cookie, payload_bytes_max, tc, before_attach)?;
    let reason = (config.hook == Hook::Auto).then(|| "the default hook".to_owned());
    let choice = Choice { backend: "ebpf", hook: ebpf.hook().name(), reason };
    Ok((Box::new(ebpf), choice))
}

#[cfg(not(ebpf))]
fn ebpf(
    _: &EndpointConfig,
    _: &Interface,
    _: &BatchSocket,
    _: usize,
    _: impl FnOnce() -> Result<()>,
) -> Result<(Box<dyn FastPath>, Choice)> {
    Err(crate::sys::ebpf_obstacle().expect("a build without kernel programs misses them"))
}

/// Multicast leaves by the endpoint's interface, far enough, and does not come back.
pub(super) fn multicast_options(socket: &BatchSocket, addr: IpAddr, interface: &Interface) -> Result<()> {
    let socket = socket.socket();
    let set = || -> io::Result<()> {
        match addr {
            IpAddr::V4(_) => {
                multicast_leaves_by(socket, interface.index)?;
                socket.set_multicast_loop_v4(false)?;
                socket.set_multicast_ttl_v4(64)
            }
            IpAddr::V6(_) => {
                socket.set_multicast_if_v6(interface.index)?;
                socket.set_multicast_loop_v6(false)?;
                socket.set_multicast_hops_v6(64)
            }
        }
    };
    set().map_err(Error::io("setting the socket's multicast options"))
}

/// By its number, for the endpoint's address may stand on another one.
fn multicast_leaves_by(socket: &Socket, ifindex: u32) -> io::Result<()> {
    let any = libc::in_addr { s_addr: 0 };
    let by = libc::ip_mreqn { imr_multiaddr: any, imr_address: any, imr_ifindex: ifindex as libc::c_int };
    // SAFETY: an open socket, and an initialised value of the length that is given.
    let set = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_IP,
            libc::IP_MULTICAST_IF,
            (&raw const by).cast(),
            size_of_val(&by) as libc::socklen_t,
        )
    };
    if set < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// A socket that hears the group; the unicast socket, bound to one address, does not.
fn join_group(config: &EndpointConfig, interface: &Interface, unicast: &BatchSocket) -> Result<BatchSocket> {
    let own = config.addr();
    if interface.loopback {
        return Err(Error::Config("udp-multicast needs each member on a separate host".into()));
    }
    multicast_options(unicast, own.ip(), interface)?;
    let mut addr: SocketAddr = (multicast_group(own.ip()), own.port()).into();
    if let SocketAddr::V6(v6) = &mut addr {
        // The group has link-local scope: it means nothing without the link.
        v6.set_scope_id(interface.index);
    }
    let group = BatchSocket::bind(addr, Calls::Batched).map_err(|source| Error::Bind { addr, source })?;
    let joined = match (addr.ip(), own.ip()) {
        (IpAddr::V4(group_ip), IpAddr::V4(own)) => group.socket().join_multicast_v4(&group_ip, &own),
        (IpAddr::V6(group_ip), _) => group.socket().join_multicast_v6(&group_ip, interface.index),
        _ => group.socket().join_multicast_v4(&Ipv4Addr::UNSPECIFIED, &Ipv4Addr::UNSPECIFIED),
    };
    joined.map_err(Error::io("joining the multicast group"))?;
    Ok(group)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Hook;

    #[cfg(all(feature = "fabric", ebpf))]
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
            (config.backend, config.hook) = (Backend::Ebpf, hook);
            // A veth has native XDP, and without its kind it looks like hardware.
            let nic = |config: &_| Ok(Interface { kind: None, ..Interface::carrying(config)? });
            let open = || {
                let endpoint = Endpoint::open_on(config, None, nic).unwrap();
                (endpoint.choice().hook, Interface::carrying(&endpoint.config).unwrap().xdp.len())
            };
            assert_eq!(fabric.host(id.into()).netns().run(open).unwrap(), expected);
        }
    }

    #[test]
    fn nothing_is_joined_in_front_of_a_program() {
        for hook in [Hook::Tc, Hook::XdpGeneric] {
            assert!(!may_take_joined(hook.name(), true), "{hook:?}");
            assert!(may_take_joined(hook.name(), false), "{hook:?}");
        }
        for hook in [Hook::Xdp.name(), "none"] {
            assert!(may_take_joined(hook, true) && may_take_joined(hook, false), "{hook}");
        }
    }
}
