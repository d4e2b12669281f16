//! Where the replicas live: virtual hosts, or ports of the loopback address.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use electrode::fabric::{Fabric, FabricConfig};

use super::process::none_starts;
use super::{ClusterError, Spec};
use crate::cli::BackendChoice;

/// A place beside other groups, on virtual hosts that all of them share.
#[derive(Clone, Debug)]
pub struct Site {
    /// One host a replica, and one more for the clients.
    pub fabric: Arc<Fabric>,
    /// Number of the group, from 0: it has an id and a port of its own.
    pub number: u16,
    /// Replica i lives in host i plus this, in turns.
    pub turn: usize,
}

/// Where the replicas live.
#[derive(Debug)]
pub(super) enum Place {
    /// A virtual host each, and one more for the clients.
    Fabric(Arc<Fabric>),
    /// Ports of 127.0.0.1, and why.
    Loopback { reason: String },
}

/// Virtual hosts where this machine and this user can, else the loopback address if the backend allows it.
pub(super) fn place(spec: &Spec) -> Result<Place, ClusterError> {
    if spec.loopback {
        return Ok(Place::Loopback { reason: "it was requested".to_owned() });
    }
    if let Some(site) = &spec.site {
        return Ok(Place::Fabric(Arc::clone(&site.fabric)));
    }
    let config = FabricConfig {
        hosts: spec.replicas + 1,
        family: spec.family,
        mtu: Some(spec.mtu),
        ..FabricConfig::default()
    };
    match Fabric::new(config).and_then(Fabric::with_multicast_routes) {
        Ok(fabric) => Ok(Place::Fabric(Arc::new(fabric))),
        Err(source) => match spec.backend {
            BackendChoice::Ebpf | BackendChoice::UdpMulticast => {
                Err(ClusterError::Fabric { backend: spec.backend, source })
            }
            _ => Ok(Place::Loopback { reason: source.to_string() }),
        },
    }
}

/// Free UDP ports, and none that the kernel gives to whoever asks for any: a replica that was killed has to find its own free
/// again. Somebody else may want the same all the same: then the replica says so.
pub(super) fn loopback_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    let _none_starts = none_starts();
    let given = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let ours = apart_from(&given);
    let mut sockets: Vec<UdpSocket> = Vec::new();
    for _ in 0..TRIES {
        if sockets.len() == count {
            break;
        }
        sockets.extend(UdpSocket::bind((Ipv4Addr::LOCALHOST, fastrand::u16(ours.clone()))));
    }
    while sockets.len() < count {
        sockets.push(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?);
    }
    sockets.iter().map(UdpSocket::local_addr).collect()
}

/// Ports looked at before any will do.
const TRIES: usize = 1000;

/// The greater part of the unprivileged ports that is not given to whoever asks for any: first and last of those are
/// `given`.
fn apart_from(given: &str) -> std::ops::RangeInclusive<u16> {
    const FIRST: u16 = 10_000;
    let mut bounds = given.split_whitespace().map(|bound| bound.parse::<u16>().unwrap_or(0));
    let (first, last) = (bounds.next().unwrap_or(32_768), bounds.next().unwrap_or(60_999));
    let (below, above) = (FIRST..=first.saturating_sub(1), last.saturating_add(1)..=u16::MAX);
    if below.len() >= above.len().max(1) { below } else { above }
}

/// Better an error before anything is made than five children that each fail.
pub(super) fn check_ports(first: u16, count: usize) -> Result<(), ClusterError> {
    let _none_starts = none_starts();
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
    use electrode_replica::node::config::ClusterConfig;

    #[test]
    fn ports_that_the_kernel_gives_away_are_left_to_it() {
        assert_eq!(apart_from("32768\t60999\n"), 10_000..=32_767);
        assert_eq!(apart_from("1024 50000"), 50_001..=u16::MAX);
        assert_eq!(apart_from("1024 65535"), u16::MAX..=u16::MAX);
        assert_eq!(apart_from(""), 10_000..=32_767);
    }

    #[test]
    fn loopback_ports_are_distinct() {
        let mut addresses = loopback_addresses(16).unwrap();
        addresses.sort_unstable();
        addresses.dedup();
        assert_eq!(addresses.len(), 16);
        assert!(ClusterConfig::parse(&ClusterConfig::new(1, addresses).to_toml()).is_ok());
    }

    #[test]
    fn a_taken_port_is_named_before_anything_starts() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let error = check_ports(port, 1).unwrap_err().to_string();
        assert!(error.contains(&port.to_string()) && error.contains("--resp-port"), "{error}");
        assert!(check_ports(u16::MAX, 2).is_err());
    }
}
