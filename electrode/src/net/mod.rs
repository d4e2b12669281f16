//! What the kernel's own tables say: interfaces, routes, neighbours. No address is configured twice.

#[cfg(target_os = "linux")]
mod carrier;
#[cfg(target_os = "linux")]
mod ethtool;
#[cfg(target_os = "linux")]
mod filters;
#[cfg(target_os = "linux")]
mod fq;
mod interface;
#[cfg(ebpf)]
mod ipsec;
#[cfg(target_os = "linux")]
mod netlink;
#[cfg(ebpf)]
mod next_hop;
#[cfg_attr(portable, path = "interface_mtu.rs")]
mod path_mtu;
#[cfg(ebpf)]
mod qdisc_lock;
mod raw_addr;
#[cfg(ebpf)]
mod raw_tc;
pub(crate) mod socket;

#[cfg(ebpf)]
mod tables;
#[cfg(target_os = "linux")]
mod xdp_features;

#[cfg(target_os = "linux")]
pub(crate) use carrier::{CARRIER_V4, has_carrier_route};
#[cfg(all(feature = "fabric", target_os = "linux"))]
pub(crate) use ethtool::ethtool;
#[cfg(target_os = "linux")]
pub(crate) use ethtool::joins_received;
#[cfg(target_os = "linux")]
pub use filters::Direction;
#[cfg(target_os = "linux")]
pub(crate) use filters::{ClsactFilter, clsact_filters};
#[cfg(target_os = "linux")]
pub(crate) use fq::has_fq;
pub(crate) use interface::holders;
pub use interface::{Interface, XdpMode, XdpProgram};
#[cfg(target_os = "linux")]
pub(crate) use netlink::Netlink;
#[cfg(ebpf)]
pub(crate) use next_hop::{NextHops, Watcher};
pub(crate) use path_mtu::PathMtu;
#[cfg(ebpf)]
pub(crate) use qdisc_lock::QdiscLock;
#[cfg(ebpf)]
pub(crate) use raw_tc::{FilterAt, RawTc};
pub use socket::SocketStats;
#[cfg(ebpf)]
pub(crate) use tables::is_local;
#[cfg(target_os = "linux")]
pub(crate) use xdp_features::native_xdp;

#[cfg(not(target_os = "linux"))]
pub(crate) fn joins_received(_name: &str) -> bool {
    false
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn has_fq(_ifindex: u32) -> std::io::Result<bool> {
    Ok(false)
}
