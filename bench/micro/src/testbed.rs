//! The hosts of a benchmark's endpoints: virtual hosts if available, and otherwise loopback.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use electrode::Endpoint;
use electrode::config::{Backend, EndpointConfig, UdpSend};
use electrode::fabric::{Fabric, FabricConfig, FabricError};
use electrode::types::ReplicaId;

const PORT: u16 = 7000;

/// Hosts for one group.
pub struct Testbed {
    hosts: usize,
    fabric: Option<Fabric>,
    ebpf: bool,
}

impl Testbed {
    /// Creates the hosts. Use exactly one per member, because the bridge floods multicast to all of them.
    pub fn new(hosts: usize) -> Self {
        let mut testbed = Self { hosts, fabric: None, ebpf: false };
        match fabric_without_arp(hosts) {
            Ok(fabric) => testbed.fabric = Some(fabric),
            Err(e) => {
                report_skipped(&format!(
                    "eBPF and multicast, no virtual hosts ({e}); sockets run on loopback"
                ));
                return testbed;
            }
        }
        let mut config = EndpointConfig::new(testbed.members(), ReplicaId(0));
        config.protected = false;
        config.backend = Backend::Ebpf;
        match testbed.open(config) {
            Ok(_) => testbed.ebpf = true,
            Err(e) => report_skipped(&format!("eBPF, {e}")),
        }
        testbed
    }

    /// Returns the available backends. The first is `sendto`, the baseline of the Electrode paper, and eBPF is last.
    pub fn backends(&self) -> Vec<Backend> {
        let mut backends = vec![Backend::Udp(UdpSend::Sendto), Backend::Udp(UdpSend::Mmsg)];
        if self.fabric.is_some() {
            backends.push(Backend::Udp(UdpSend::Multicast));
        }
        if self.ebpf {
            backends.push(Backend::Ebpf);
        }
        backends
    }

    /// Returns the available backends except multicast, for benchmarks with one peer.
    pub fn unicast_backends(&self) -> Vec<Backend> {
        let mut backends = self.backends();
        backends.retain(|backend| *backend != Backend::Udp(UdpSend::Multicast));
        backends
    }

    /// Returns whether eBPF is available.
    pub fn has_ebpf(&self) -> bool {
        self.ebpf
    }

    /// Returns the virtual hosts, or `None` on loopback.
    pub fn fabric(&self) -> Option<&Fabric> {
        self.fabric.as_ref()
    }

    /// Returns one address per host.
    pub fn members(&self) -> Vec<SocketAddr> {
        match &self.fabric {
            Some(fabric) => fabric.hosts().iter().map(|host| (host.addr(), PORT).into()).collect(),
            None => loopback_addresses(self.hosts),
        }
    }

    /// Opens an endpoint on its member's host.
    pub fn open(&self, config: EndpointConfig) -> Result<Endpoint, Box<dyn std::error::Error>> {
        Ok(self.on_host(config.me.index(), || Endpoint::open(config))?)
    }

    /// Runs `work` in the network namespace of a host.
    pub fn on_host<T: Send>(&self, host: usize, work: impl FnOnce() -> T + Send) -> T {
        match &self.fabric {
            Some(fabric) => fabric
                .host(host)
                .netns()
                .run(work)
                .expect("the process can enter a namespace that it created"),
            None => work(),
        }
    }
}

/// Returns addresses on loopback whose ports are free for both UDP and TCP.
fn loopback_addresses(count: usize) -> Vec<SocketAddr> {
    // Each process has its own IP address, so no other one takes a port before the members bind it.
    let [_, x, y, z] = std::process::id().to_be_bytes();
    let candidates =
        (PORT..PORT + 1000).map(|port| SocketAddr::from((Ipv4Addr::new(127, x | 0x80, y, z), port)));
    let is_free =
        |address: &SocketAddr| UdpSocket::bind(address).is_ok() && TcpListener::bind(address).is_ok();
    let addresses: Vec<_> = candidates.filter(is_free).take(count).collect();
    assert_eq!(addresses.len(), count, "too few ports on loopback are free");
    addresses
}

/// Creates a fabric with static neighbour entries, so that ARP cannot disturb a measurement.
fn fabric_without_arp(hosts: usize) -> Result<Fabric, FabricError> {
    let fabric = Fabric::new(FabricConfig { hosts, ..FabricConfig::default() })?.with_multicast_routes()?;
    (0..hosts).try_for_each(|host| fabric.pin_neighbours(host))?;
    Ok(fabric)
}

/// Reports a skipped benchmark and the reason.
///
/// # Panics
/// Under `ELECTRODE_REQUIRE_EBPF=1`.
pub fn report_skipped(reason: &str) {
    electrode_testkit::skip("benchmarks", reason);
}
