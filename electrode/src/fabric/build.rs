//! Builds a fabric of virtual hosts: first the namespaces, then the veth pairs between them, then the addresses.
//!
//! One short-lived thread enters each new namespace and opens a netlink socket there. A socket stays in its
//! namespace, so the thread can then configure every namespace without entering it again.

use std::io;
use std::path::Path;

use super::netlink::{LOOPBACK_INDEX, Mac, Netlink, VethPair};
use super::{
    BRIDGE, Fabric, FabricConfig, FabricError, Family, Host, INTERFACE, NetNs, await_link, host_addr,
    host_is_ready, port_name,
};

/// The sysctls that send bridged packets through iptables, which slows them down and drops some.
const BRIDGE_NETFILTER: [&str; 3] = [
    "net/bridge/bridge-nf-call-iptables",
    "net/bridge/bridge-nf-call-ip6tables",
    "net/bridge/bridge-nf-call-arptables",
];

pub(super) fn validate(config: &FabricConfig) -> Result<(), FabricError> {
    let invalid = |text: String| Err(FabricError::Config(text));
    if !(1..=FabricConfig::HOSTS_MAX).contains(&config.hosts) {
        return invalid(format!("{} hosts: must be 1 to {}", config.hosts, FabricConfig::HOSTS_MAX));
    }
    // IPv6 is switched off by the kernel on links with an MTU below 1280.
    let mtu_min = match config.family {
        Family::V4 => 68,
        Family::V6 => 1280,
    };
    match config.mtu {
        Some(mtu) if !(mtu_min..=65535).contains(&mtu) => {
            return invalid(format!("an MTU of {mtu}: must be {mtu_min} to 65535"));
        }
        _ => {}
    }
    match config.queues {
        Some(queues) if !(1..=256).contains(&queues) => invalid(format!("{queues} queues: must be 1 to 256")),
        _ => Ok(()),
    }
}

/// Builds a fabric. Call this on a dedicated thread, because it changes the thread's namespace.
pub(super) fn build(config: FabricConfig) -> Result<Fabric, FabricError> {
    let mut namespaces = Vec::with_capacity(config.hosts);
    for _ in 0..config.hosts {
        namespaces.push(host_namespace(config.family)?);
    }
    let (switch, switch_netlink) = switch_namespace()?;
    let bridge = switch_netlink.add_bridge(BRIDGE, mac(Device::Bridge, 0))?;

    let mut hosts = Vec::with_capacity(config.hosts);
    let mut host_netlinks = Vec::with_capacity(config.hosts);
    for (i, (netns, host_netlink)) in namespaces.into_iter().enumerate() {
        let host_mac = mac(Device::Host, i);
        switch_netlink.connect_host(&VethPair {
            bridge,
            port: &port_name(i),
            host: &netns,
            interface: INTERFACE,
            host_mac,
            port_mac: mac(Device::Port, i),
            mtu: config.mtu,
            queues: config.queues,
        })?;
        let (addr, prefix_len) = host_addr(config.family, i);
        host_netlink.set_link(LOOPBACK_INDEX, true)?;
        let interface = host_netlink.index_of(INTERFACE)?;
        host_netlink.set_link(interface, true)?;
        host_netlink.add_address(interface, addr, prefix_len)?;
        hosts.push(Host { addr, mac: host_mac, netns });
        host_netlinks.push(host_netlink);
    }
    // Links come up asynchronously, and packets sent before that are lost.
    for (i, host_netlink) in host_netlinks.iter().enumerate() {
        await_link(i, || Ok(switch_netlink.port_forwards(&port_name(i))? && host_is_ready(host_netlink)?))?;
    }
    Ok(Fabric { config, hosts, switch })
}

/// Moves the thread into a new namespace for a host.
fn host_namespace(family: Family) -> Result<(NetNs, Netlink), FabricError> {
    let netns = NetNs::unshare_current_thread()?;
    match family {
        // Avoids router solicitations and multicast reports. The loopback interface already exists and keeps ::1.
        Family::V4 => set_sysctl("net/ipv6/conf/default/disable_ipv6", "1")?,
        Family::V6 => {
            // Makes the link-local address usable at once.
            set_sysctl("net/ipv6/conf/default/accept_dad", "0")?;
            set_sysctl("net/ipv6/conf/default/accept_ra", "0")?;
        }
    }
    Ok((netns, Netlink::open()?))
}

/// Moves the thread into a new namespace for the switch.
fn switch_namespace() -> Result<(NetNs, Netlink), FabricError> {
    let netns = NetNs::unshare_current_thread()?;
    // The switch's ports should have no addresses and originate no packets.
    set_sysctl("net/ipv6/conf/default/disable_ipv6", "1")?;
    for name in BRIDGE_NETFILTER {
        set_sysctl(name, "0")?;
    }
    Ok((netns, Netlink::open()?))
}

/// Sets a sysctl in this thread's namespace. Ignores a missing sysctl, because the IPv6 and bridge netfilter
/// modules may not be loaded.
fn set_sysctl(name: &str, value: &str) -> Result<(), FabricError> {
    let path = Path::new("/proc/sys").join(name);
    match std::fs::write(&path, value) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(|e| FabricError::kernel(format!("set {} to {value}", path.display()), e)),
    }
}

#[derive(Copy, Clone)]
enum Device {
    Bridge = 0,
    Port = 1,
    Host = 2,
}

/// Returns a locally administered MAC address. It is the same in every run, so that captures can be compared.
fn mac(device: Device, i: usize) -> Mac {
    let [high, low] = (i as u16 + 1).to_be_bytes();
    [0x02, 0x76, 0x00, device as u8, high, low]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(hosts: usize, family: Family, mtu: Option<u32>, queues: Option<u32>) -> FabricConfig {
        FabricConfig { hosts, family, mtu, queues }
    }

    #[test]
    fn valid_config_is_accepted() {
        for good in [
            config(1, Family::V4, None, None),
            config(FabricConfig::HOSTS_MAX, Family::V6, Some(1280), Some(1)),
            config(8, Family::V4, Some(68), Some(256)),
        ] {
            assert!(validate(&good).is_ok(), "{good:?}");
        }
    }

    #[test]
    fn invalid_config_error_names_the_value() {
        for (bad, word) in [
            (config(0, Family::V4, None, None), "0 hosts"),
            (config(255, Family::V4, None, None), "255 hosts"),
            (config(3, Family::V4, Some(67), None), "67"),
            (config(3, Family::V6, Some(1279), None), "1279"),
            (config(3, Family::V4, Some(65536), None), "65536"),
            (config(3, Family::V4, None, Some(0)), "0 queues"),
        ] {
            let text = validate(&bad).unwrap_err().to_string();
            assert!(text.contains(word), "{text}");
        }
    }

    #[test]
    fn addresses_are_distinct_and_macs_are_local_unicast() {
        let mut seen = std::collections::HashSet::new();
        for i in 0..FabricConfig::HOSTS_MAX {
            assert!(seen.insert(mac(Device::Host, i)) && seen.insert(mac(Device::Port, i)));
        }
        assert!(seen.insert(mac(Device::Bridge, 0)));
        assert!(seen.iter().all(|mac| mac[0] & 0b11 == 0b10));
        assert_eq!(host_addr(Family::V4, 0).0.to_string(), "10.76.0.1");
        assert_eq!(host_addr(Family::V4, FabricConfig::HOSTS_MAX - 1).0.to_string(), "10.76.0.254");
        assert_eq!(host_addr(Family::V6, 1).0.to_string(), "fd76::2");
    }
}
