//! A substitute for `path_mtu.rs` on kernels without `IP_MTU`. It uses the local interface's MTU as the path MTU.

use std::io;
use std::net::{IpAddr, SocketAddr};

use super::Interface;

pub(crate) struct PathMtu(Option<usize>);

impl PathMtu {
    pub(crate) fn from(own: IpAddr) -> io::Result<Self> {
        Ok(Self(Interface::find(own, None).ok().map(|interface| interface.mtu as usize)))
    }

    pub(crate) fn to(&self, _: SocketAddr) -> io::Result<usize> {
        self.0.ok_or(io::ErrorKind::NotFound.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_has_a_larger_mtu_than_ethernet() {
        let own = SocketAddr::from(([127, 0, 0, 1], 9));
        assert!(PathMtu::from(own.ip()).unwrap().to(own).unwrap() > 1500);
    }
}
