//! Translates the members' advertised addresses into those that this node's endpoint uses.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use electrode::config::placeholder;

use crate::config::group::Group;

impl Group {
    /// Returns the address that `member` binds if it runs on this host. Nothing is sent.
    ///
    /// # Errors
    ///
    /// Fails if its [listen address](Self::set_listen_address) is a wildcard and there is no route to any member.
    ///
    /// # Panics
    ///
    /// If there is no such member.
    pub fn bind_address(&self, member: u8) -> io::Result<SocketAddr> {
        let advertised = self.replicas[usize::from(member)];
        let Some(listen) = self.listen_address(member) else { return Ok(advertised) };
        if !listen.ip().is_unspecified() {
            return Ok(listen);
        }
        // The kernel programs match one destination address, so the socket cannot stay on the wildcard.
        let source_for = |peer: &SocketAddr| {
            let socket = UdpSocket::bind((listen.ip(), 0))?;
            socket.connect(peer)?;
            let mut source = socket.local_addr()?;
            source.set_port(listen.port());
            Ok(source)
        };
        let mut peers =
            self.replicas.iter().filter(|peer| **peer != advertised && !peer.ip().is_unspecified());
        peers.find_map(|peer| source_for(peer).ok()).map_or_else(|| source_for(&advertised), Ok)
    }
}

/// Puts `bound` in the place of member `me`, and placeholders in the places of unresolved members.
pub(super) fn for_endpoint(advertised: &[SocketAddr], me: usize, bound: SocketAddr) -> Vec<SocketAddr> {
    let translate = |(member, address): (usize, &SocketAddr)| match address {
        _ if member == me => bound,
        _ if address.ip().is_unspecified() => placeholder(bound, member),
        _ => *address,
    };
    advertised.iter().enumerate().map(translate).collect()
}
