//! Lists network interfaces and finds the one that an endpoint uses.

#[cfg(any(portable, test))]
mod ifaddrs;
#[cfg(target_os = "linux")]
#[cfg_attr(portable, allow(dead_code))]
mod netlink;

use std::net::IpAddr;
#[cfg(ebpf)]
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

#[cfg(portable)]
use self::ifaddrs as source;
#[cfg(not(portable))]
use self::netlink as source;
#[cfg(ebpf)]
pub(crate) use self::netlink::holder_of;
pub(crate) use self::source::interfaces_with_address;
use crate::error::{Error, Result};

/// The loopback device is the first that a host or a namespace creates.
const LOOPBACK_INDEX: u32 = 1;

/// Where the XDP program runs.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum XdpMode {
    /// In the driver.
    Native,
    /// In the network stack, after the driver.
    Generic,
    /// On the NIC.
    Offloaded,
}

/// An XDP program attached to an interface, by any process.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct XdpProgram {
    /// Where the XDP program runs.
    pub mode: XdpMode,
    /// The program ID, as listed by `bpftool prog`.
    pub id: u32,
}

/// A network interface of this namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    /// The interface index.
    pub index: u32,
    /// The interface name.
    pub name: String,
    /// Largest IP packet in bytes.
    pub mtu: u32,
    /// Whether frames have an Ethernet header.
    pub ethernet: bool,
    /// Whether this is the loopback device.
    pub loopback: bool,
    /// Kind of a software device (`veth`, `bridge`, ...); `None` for hardware.
    pub kind: Option<String>,
    /// Whether the interface is up.
    pub up: bool,
    /// The attached XDP programs, at most one per mode.
    pub xdp: Vec<XdpProgram>,
}

impl Interface {
    /// Lists the interfaces in this thread's network namespace.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if the kernel cannot be queried.
    pub fn all() -> Result<Vec<Self>> {
        source::all()
    }

    /// Returns whether the interface still exists. It is looked up by index, so a new interface with the same
    /// name does not count.
    #[cfg(ebpf)]
    pub(crate) fn exists(&self) -> bool {
        let mut name: [libc::c_char; libc::IF_NAMESIZE] = [0; libc::IF_NAMESIZE];
        // SAFETY: `name` has the required `IF_NAMESIZE` bytes.
        let found = unsafe { libc::if_indextoname(self.index, name.as_mut_ptr()) };
        !found.is_null()
    }

    /// Returns whether the interface is a loopback or dummy device, which cannot reach other hosts.
    #[cfg(ebpf)]
    pub(crate) fn is_host_local(&self) -> bool {
        self.loopback || self.kind.as_deref() == Some("dummy")
    }

    /// Finds the interface called `name` or, if no name is given, the interface that has `addr`. The named
    /// interface need not have `addr`: an address may be assigned to `lo` while its packets arrive on another
    /// interface.
    ///
    /// # Errors
    ///
    /// [`Error::Interface`] if `name` does not exist or `addr` is not local; [`Error::Io`] if a netlink
    /// request fails.
    pub fn find(addr: IpAddr, name: Option<&str>) -> Result<Self> {
        Self::find_among(&interfaces_with_address(addr)?, addr, name)
    }

    /// Like [`Self::find`], given the indices of the interfaces that have `addr`.
    pub(crate) fn find_among(holders: &[u32], addr: IpAddr, name: Option<&str>) -> Result<Self> {
        let fail = |reason: String| Error::Interface { addr, name: name.map(str::to_owned), reason };
        // The loopback interface has all of 127.0.0.0/8, but lists only one address.
        let holder = holders.first().copied().or(addr.is_loopback().then_some(LOOPBACK_INDEX));
        let Some(name) = name else {
            let index = holder.ok_or_else(|| fail("no interface has this address".into()))?;
            return source::with_index(index)?.ok_or_else(|| fail("it has just disappeared".into()));
        };
        let named = source::with_name(name)?.ok_or_else(|| {
            let names: Vec<_> = Self::all().unwrap_or_default().into_iter().map(|it| it.name).collect();
            fail(format!("it does not exist; available: {}", names.join(", ")))
        })?;
        holder.map(|_| named).ok_or_else(|| fail("no interface of this host has the address".into()))
    }

    /// Replaces a host-local device by the interface of a route to a remote peer, if there is one. That is the interface
    /// `preferred` as long as any such route uses it.
    ///
    /// Hosts that announce their address by BGP often have it on a loopback or dummy device.
    #[cfg(ebpf)]
    pub(crate) fn or_uplink(
        self,
        own: SocketAddr,
        peers: impl Iterator<Item = SocketAddr>,
        preferred: Option<u32>,
    ) -> Result<Self> {
        if !self.is_host_local() || own.ip().is_loopback() {
            return Ok(self);
        }
        let mut netlink = super::Netlink::open().map_err(Error::io("netlink socket"))?;
        let routes = peers.filter_map(|peer| netlink.route(own, peer).ok());
        let uplinks = routes.filter(|route| !route.local).map(|route| route.ifindex);
        let Some(index) = uplinks.min_by_key(|index| Some(*index) != preferred) else { return Ok(self) };
        Ok(source::with_index(index)?.unwrap_or(self))
    }
}
