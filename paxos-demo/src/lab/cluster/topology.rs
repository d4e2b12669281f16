//! The network of a local cluster: virtual hosts, or ports on the loopback address.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::sync::Arc;

use electrode::fabric::{Fabric, FabricConfig};

use super::process::lock_spawning;
use super::{ClusterError, Spec};
use crate::server::choices::BackendChoice;

/// The placement of a group on virtual hosts that it shares with other groups.
#[derive(Clone, Debug)]
pub struct Placement {
    /// One host per replica, and one more for the clients.
    pub fabric: Arc<Fabric>,
    /// The group's index, from 0, which determines its ID and port.
    pub number: u16,
    /// The rotation: replica i runs on host `(i + turn) % replicas`.
    pub turn: usize,
}

/// The network on which the replicas run.
#[derive(Debug)]
pub(super) enum Topology {
    /// One virtual host per replica, and one more for the clients.
    Fabric(Arc<Fabric>),
    /// Ports on 127.0.0.1, with the reason why there are no virtual hosts.
    Loopback { reason: String },
}

/// Creates virtual hosts if possible, and otherwise falls back to loopback if the backend allows it.
pub(super) fn create_topology(spec: &Spec) -> Result<Topology, ClusterError> {
    if spec.loopback {
        return Ok(Topology::Loopback { reason: "it was requested".to_owned() });
    }
    if let Some(site) = &spec.site {
        return Ok(Topology::Fabric(Arc::clone(&site.fabric)));
    }
    let config = FabricConfig {
        hosts: spec.replicas + 1,
        family: spec.family,
        mtu: Some(spec.mtu),
        ..FabricConfig::default()
    };
    match Fabric::new(config).and_then(Fabric::with_multicast_routes) {
        Ok(fabric) => Ok(Topology::Fabric(Arc::new(fabric))),
        Err(source) => match spec.backend {
            BackendChoice::Ebpf | BackendChoice::UdpMulticast => {
                Err(ClusterError::Fabric { backend: spec.backend, source })
            }
            _ => Ok(Topology::Loopback { reason: source.to_string() }),
        },
    }
}

/// Returns free UDP addresses outside the ephemeral port range, so that a killed replica finds its port still
/// free. If another program takes it anyway, the replica reports that.
///
/// The ports are unbound until the replicas start, so `reservations` gets sockets that keep other clusters from choosing them.
pub(super) fn loopback_addresses(
    count: usize,
    reservations: &mut Vec<UnixDatagram>,
) -> io::Result<Vec<SocketAddr>> {
    let _spawn_guard = lock_spawning();
    let ephemeral = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let candidates = non_ephemeral_ports(&ephemeral);
    let mut sockets: Vec<UdpSocket> = Vec::new();
    for _ in 0..PORT_ATTEMPTS {
        if sockets.len() == count {
            break;
        }
        let port = fastrand::u16(candidates.clone());
        let name = unix::SocketAddr::from_abstract_name(format!("paxos-demo-port-{port}"))?;
        if let Ok(reservation) = UnixDatagram::bind_addr(&name) {
            reservations.push(reservation);
            sockets.extend(UdpSocket::bind((Ipv4Addr::LOCALHOST, port)));
        }
    }
    while sockets.len() < count {
        sockets.push(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?);
    }
    sockets.iter().map(UdpSocket::local_addr).collect()
}

/// Random ports tried before falling back to ephemeral ones.
const PORT_ATTEMPTS: usize = 1000;

/// Returns the larger port range below or above `ephemeral`, the contents of `ip_local_port_range`.
fn non_ephemeral_ports(ephemeral: &str) -> std::ops::RangeInclusive<u16> {
    const FIRST: u16 = 10_000;
    let mut bounds = ephemeral.split_whitespace().map(|bound| bound.parse::<u16>().unwrap_or(0));
    let (first, last) = (bounds.next().unwrap_or(32_768), bounds.next().unwrap_or(60_999));
    let (below, above) = (FIRST..=first.saturating_sub(1), last.saturating_add(1)..=u16::MAX);
    if below.len() >= above.len().max(1) { below } else { above }
}

/// Checks that the Redis ports are free, to fail once instead of in every child.
pub(super) fn check_ports(first: u16, count: usize) -> Result<(), ClusterError> {
    let _spawn_guard = lock_spawning();
    for id in 0..count as u16 {
        let taken = |source| ClusterError::PortTaken { port: first.saturating_add(id), source };
        let port = first
            .checked_add(id)
            .ok_or_else(|| taken(io::Error::new(io::ErrorKind::InvalidInput, "there is no such port")))?;
        std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(taken)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use electrode_replica::Group;

    #[test]
    fn ephemeral_ports_are_avoided() {
        assert_eq!(non_ephemeral_ports("32768\t60999\n"), 10_000..=32_767);
        assert_eq!(non_ephemeral_ports("1024 50000"), 50_001..=u16::MAX);
        assert_eq!(non_ephemeral_ports("1024 65535"), u16::MAX..=u16::MAX);
        assert_eq!(non_ephemeral_ports(""), 10_000..=32_767);
    }

    #[test]
    fn loopback_ports_are_distinct() {
        let mut reservations = Vec::new();
        let mut addresses = [(); 2].map(|()| loopback_addresses(8, &mut reservations).unwrap()).concat();
        addresses.sort_unstable();
        addresses.dedup();
        assert_eq!(addresses.len(), 16);
        let mut config = Group::new(1, addresses);
        config.set_durability(electrode_replica::Durability::Memory);
        assert!(Group::parse(&config.to_toml()).is_ok());
    }

    #[test]
    fn port_in_use_is_reported_early() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let error = check_ports(port, 1).unwrap_err().to_string();
        assert!(error.contains(&port.to_string()) && error.contains("--resp-port"), "{error}");
        assert!(check_ports(u16::MAX, 2).is_err());
    }
}
