//! Lists network interfaces and finds the one that an endpoint uses.

#[cfg(any(portable, test))]
mod ifaddrs;
#[cfg(target_os = "linux")]
#[cfg_attr(portable, allow(dead_code))]
mod netlink;

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

#[cfg(portable)]
use self::ifaddrs as source;
#[cfg(not(portable))]
use self::netlink as source;
pub(crate) use self::source::interfaces_with_address;
use crate::error::{Error, Result};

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
        let fail = |reason: String| Error::Interface { addr, name: name.map(str::to_owned), reason };
        let all = Self::all()?;
        let mut indices = interfaces_with_address(addr)?;
        if addr.is_loopback() {
            // The loopback interface has all of 127.0.0.0/8, but lists only one address.
            indices.extend(all.iter().filter(|i| i.loopback).map(|i| i.index));
        }
        let index = match name {
            Some(name) => {
                let Some(named) = all.iter().find(|i| i.name == name) else {
                    let names: Vec<_> = all.iter().map(|i| i.name.as_str()).collect();
                    return Err(fail(format!("it does not exist; available: {}", names.join(", "))));
                };
                if indices.is_empty() {
                    return Err(fail("no interface of this host has the address".into()));
                }
                named.index
            }
            None => indices.first().copied().ok_or_else(|| fail("no interface has this address".into()))?,
        };
        all.into_iter().find(|i| i.index == index).ok_or_else(|| fail("it has just disappeared".into()))
    }
}
