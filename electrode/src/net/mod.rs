//! Sockets, and queries of the kernel's interface, route and neighbour tables.

#[cfg(target_os = "linux")]
mod ethtool;
#[cfg(target_os = "linux")]
mod filters;
#[cfg(target_os = "linux")]
mod fq;
pub(crate) mod frame;
mod interface;
#[cfg(ebpf)]
mod ipsec;
pub(crate) mod multicast;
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
#[cfg(target_os = "linux")]
mod template_route;

#[cfg(ebpf)]
mod tables;
#[cfg(target_os = "linux")]
mod xdp_features;

#[cfg(all(feature = "fabric", target_os = "linux"))]
pub(crate) use ethtool::ethtool;
#[cfg(target_os = "linux")]
pub(crate) use ethtool::has_gro;
#[cfg(target_os = "linux")]
pub use filters::Direction;
#[cfg(target_os = "linux")]
pub(crate) use filters::{ClsactFilter, clsact_filters};
#[cfg(target_os = "linux")]
pub(crate) use fq::has_fq;
#[cfg(ebpf)]
pub(crate) use interface::holder_of;
pub(crate) use interface::interfaces_with_address;
pub use interface::{Interface, XdpMode, XdpProgram};
#[cfg(target_os = "linux")]
pub(crate) use netlink::Netlink;
#[cfg(ebpf)]
pub(crate) use next_hop::{NextHopTable, NextHops};
pub(crate) use path_mtu::PathMtu;
#[cfg(ebpf)]
pub(crate) use qdisc_lock::QdiscLock;
#[cfg(ebpf)]
pub(crate) use raw_tc::{FilterId, RawTc};
pub use socket::SocketStats;
#[cfg(ebpf)]
pub(crate) use tables::is_local;
#[cfg(target_os = "linux")]
pub(crate) use template_route::{TEMPLATE_ADDR_V4, has_template_route};
#[cfg(target_os = "linux")]
pub(crate) use xdp_features::native_xdp;

#[cfg(not(target_os = "linux"))]
pub(crate) fn has_gro(_name: &str) -> bool {
    false
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn has_fq(_ifindex: u32) -> std::io::Result<bool> {
    Ok(false)
}
