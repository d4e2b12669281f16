//! Queries the kernel's path MTU.

use std::io;
use std::mem::size_of_val;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;

use socket2::{Domain, Protocol, Socket, Type};

/// A socket for looking up path MTUs, which sends no packets. The kernel derives a path MTU from the
/// interface, the route and ICMP reports.
pub(crate) struct PathMtu(Socket);

impl PathMtu {
    /// Opens a socket for paths from the local address `own`.
    pub(crate) fn from(own: IpAddr) -> io::Result<Self> {
        let own = SocketAddr::new(own, 0);
        let socket = Socket::new(Domain::for_address(own), Type::DGRAM, Some(Protocol::UDP))?;
        socket.bind(&own.into())?;
        Ok(Self(socket))
    }

    /// Returns the path MTU to a destination.
    pub(crate) fn to(&self, to: SocketAddr) -> io::Result<usize> {
        // Connect every time, because that is when the kernel looks up the route.
        self.0.connect(&to.into())?;
        let (level, option) = match to {
            SocketAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_MTU),
            SocketAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_MTU),
        };
        let mut mtu: libc::c_int = 0;
        let mut length = size_of_val(&mtu) as libc::socklen_t;
        // SAFETY: the socket is open, and `length` is the size of `mtu`.
        let read = unsafe {
            libc::getsockopt(self.0.as_raw_fd(), level, option, (&raw mut mtu).cast(), &raw mut length)
        };
        if read < 0 { Err(io::Error::last_os_error()) } else { Ok(usize::try_from(mtu).unwrap_or(0)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{Ipv4Addr, Ipv6Addr};

    #[test]
    fn loopback_mtu_exceeds_ethernet() {
        let v4 = PathMtu::from(Ipv4Addr::LOCALHOST.into()).unwrap();
        assert!(v4.to((Ipv4Addr::LOCALHOST, 9).into()).unwrap() > 1500);
        assert!(v4.to((Ipv4Addr::new(127, 9, 9, 9), 9).into()).unwrap() > 1500, "the socket can be reused");
        if let Ok(v6) = PathMtu::from(Ipv6Addr::LOCALHOST.into()) {
            assert!(v6.to((Ipv6Addr::LOCALHOST, 9).into()).unwrap() > 1500);
        }
    }
}
