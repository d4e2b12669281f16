//! Where the endpoints of a benchmark live: on virtual hosts, or on loopback where those cannot be had.

use std::net::SocketAddr;

use electrode::Endpoint;
use electrode::config::{Backend, EndpointConfig, UdpSend};
use electrode::fabric::{Fabric, FabricConfig, FabricError};
use electrode::types::ReplicaId;
use electrode_replica::Group;

const PORT: u16 = 7000;

/// Hosts for one group.
pub struct Site {
    hosts: usize,
    fabric: Option<Fabric>,
    ebpf: bool,
}

impl Site {
    /// Exactly as many hosts as members: a switch floods multicast to all of them.
    pub fn new(hosts: usize) -> Self {
        let mut site = Self { hosts, fabric: None, ebpf: false };
        match quiet_fabric(hosts) {
            Ok(fabric) => site.fabric = Some(fabric),
            Err(e) => {
                skipped(&format!("eBPF and multicast, no virtual hosts ({e}); sockets run on loopback"));
                return site;
            }
        }
        let mut config = EndpointConfig::new(site.members(), ReplicaId(0));
        config.backend = Backend::Ebpf;
        match site.open(config) {
            Ok(_) => site.ebpf = true,
            Err(e) => skipped(&format!("eBPF, {e}")),
        }
        site
    }

    /// What can be measured here, the paper's baseline first and the kernel programs last.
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

    /// The same for what is sent to one peer only, where multicast means nothing.
    pub fn unicast_backends(&self) -> Vec<Backend> {
        let mut backends = self.backends();
        backends.retain(|backend| *backend != Backend::Udp(UdpSend::Multicast));
        backends
    }

    /// Whether the kernel programs run here.
    pub fn has_ebpf(&self) -> bool {
        self.ebpf
    }

    /// The virtual hosts.
    pub fn fabric(&self) -> Option<&Fabric> {
        self.fabric.as_ref()
    }

    /// An address for each host.
    pub fn members(&self) -> Vec<SocketAddr> {
        match &self.fabric {
            Some(fabric) => fabric.hosts().iter().map(|host| (host.addr(), PORT).into()).collect(),
            None => Group::loopback(self.hosts as u8).expect("ports on loopback").replicas.clone(),
        }
    }

    /// Opens an endpoint on its member's host.
    pub fn open(&self, config: EndpointConfig) -> Result<Endpoint, Box<dyn std::error::Error>> {
        Ok(self.on_host(config.me.index(), || Endpoint::open(config))?)
    }

    /// Runs `work` in the network namespace of a host.
    pub fn on_host<T: Send>(&self, host: usize, work: impl FnOnce() -> T + Send) -> T {
        match &self.fabric {
            Some(fabric) => fabric.host(host).netns().run(work).expect("this process has made the namespace"),
            None => work(),
        }
    }
}

/// No neighbour is ever resolved while something is measured.
fn quiet_fabric(hosts: usize) -> Result<Fabric, FabricError> {
    let fabric = Fabric::new(FabricConfig { hosts, ..FabricConfig::default() })?.with_multicast_routes()?;
    (0..hosts).try_for_each(|host| fabric.pin_neighbours(host))?;
    Ok(fabric)
}

/// Says what is not measured and why.
///
/// # Panics
/// Under `ELECTRODE_REQUIRE_EBPF=1`.
pub fn skipped(what: &str) {
    electrode_testkit::skip("benchmarks", what);
}
