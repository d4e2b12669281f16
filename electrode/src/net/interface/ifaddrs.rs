//! Lists interfaces and addresses with `getifaddrs`.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::{io, mem, ptr};

use socket2::{Domain, Socket, Type};

use super::Interface;
use crate::error::{Error, Result};
use crate::sys::checked;

pub(super) fn all() -> Result<Vec<Interface>> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None).map_err(Error::io("listing interfaces"))?;
    let mut interfaces = BTreeMap::new();
    for_each_entry(|Entry { index, name, flags, .. }| {
        // The query fails if the interface has just disappeared.
        let Ok(mtu) = mtu(&socket, name) else { return };
        interfaces.entry(index).or_insert_with(|| Interface {
            index,
            name: name.to_string_lossy().into_owned(),
            mtu,
            // There is no portable way to get the link type, so infer it from IFF_BROADCAST, which loopback
            // devices and tunnels lack.
            ethernet: flags & libc::IFF_BROADCAST != 0,
            loopback: flags & libc::IFF_LOOPBACK != 0,
            kind: None,
            up: flags & libc::IFF_UP != 0,
            xdp: Vec::new(),
        });
    })?;
    Ok(interfaces.into_values().collect())
}

#[cfg(portable)]
pub(super) fn with_index(index: u32) -> Result<Option<Interface>> {
    Ok(all()?.into_iter().find(|interface| interface.index == index))
}

#[cfg(portable)]
pub(super) fn with_name(name: &str) -> Result<Option<Interface>> {
    Ok(all()?.into_iter().find(|interface| interface.name == name))
}

/// The indices of the interfaces that have `address`.
pub(crate) fn interfaces_with_address(address: IpAddr) -> Result<Vec<u32>> {
    let mut indices = Vec::new();
    for_each_entry(|entry| indices.extend((entry.address == Some(address)).then_some(entry.index)))?;
    Ok(indices)
}

struct Entry<'a> {
    index: u32,
    name: &'a CStr,
    flags: libc::c_int,
    address: Option<IpAddr>,
}

fn for_each_entry(mut visit: impl FnMut(Entry<'_>)) -> Result<()> {
    let mut list = ptr::null_mut();
    // SAFETY: the list is valid until it is freed. Its names are C strings, and its addresses are null or as long as their family requires.
    unsafe {
        checked(libc::getifaddrs(&raw mut list)).map_err(Error::io("listing interfaces"))?;
        for entry in std::iter::successors(list.as_ref(), |entry| entry.ifa_next.as_ref()) {
            let raw = entry.ifa_addr;
            let address = match (!raw.is_null()).then(|| (*raw).sa_family.into()) {
                Some(libc::AF_INET) => Some(
                    raw.cast::<libc::sockaddr_in>().read_unaligned().sin_addr.s_addr.to_ne_bytes().into(),
                ),
                Some(libc::AF_INET6) => {
                    Some(raw.cast::<libc::sockaddr_in6>().read_unaligned().sin6_addr.s6_addr.into())
                }
                _ => None,
            };
            let (index, name) = (libc::if_nametoindex(entry.ifa_name), CStr::from_ptr(entry.ifa_name));
            visit(Entry { index, name, flags: entry.ifa_flags as libc::c_int, address });
        }
        libc::freeifaddrs(list);
    }
    Ok(())
}

fn mtu(socket: &Socket, name: &CStr) -> io::Result<u32> {
    // SAFETY: all-zero is a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { mem::zeroed() };
    for (to, from) in request.ifr_name[..libc::IFNAMSIZ - 1].iter_mut().zip(name.to_bytes()) {
        *to = *from as libc::c_char;
    }
    // SAFETY: the name is terminated, and the call fills in the field that is read.
    unsafe {
        checked(libc::ioctl(socket.as_raw_fd(), libc::SIOCGIFMTU as _, &raw mut request))?;
        Ok(request.ifr_ifru.ifru_mtu as u32)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::super::netlink;
    use super::*;

    #[test]
    fn getifaddrs_agrees_with_netlink_about_loopback() {
        let loopback = |all: Result<Vec<Interface>>| all.unwrap().into_iter().find(|i| i.loopback).unwrap();
        assert_eq!(loopback(all()), loopback(netlink::all()));
        for address in ["127.0.0.1", "::1", "192.0.2.77"].map(|text| text.parse().unwrap()) {
            assert_eq!(
                interfaces_with_address(address).unwrap(),
                netlink::interfaces_with_address(address).unwrap(),
                "{address}"
            );
        }
    }
}
