//! Serves clients on a second socket. A request is a number in a plain UDP datagram.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsFd;

use super::Result;
use super::adapter::Adapter;

/// The requests that one poll reads at most, so that clients cannot starve the protocol.
const REQUESTS_PER_POLL: usize = 64;

struct Proposal {
    client: SocketAddr,
    value: u64,
    term: u64,
    index: u64,
}

pub struct Service {
    socket: UdpSocket,
    pending: Vec<Proposal>,
}

impl Service {
    pub fn new(socket: UdpSocket, member: &mut Adapter) -> Result<Self> {
        socket.set_nonblocking(true)?;
        // A request now ends the transport's `wait`.
        member.transport.wake_on(socket.as_fd())?;
        Ok(Self { socket, pending: Vec::new() })
    }

    /// Proposes new requests, polls the member, and responds to committed requests. Call this after each wait.
    pub fn poll(&mut self, member: &mut Adapter) -> Result<()> {
        let mut request = [0; 64];
        for _ in 0..REQUESTS_PER_POLL {
            let (length, client) = match self.socket.recv_from(&mut request) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                received => received?,
            };
            match String::from_utf8_lossy(&request[..length]).trim().parse() {
                Ok(value) if member.node.is_leader() => {
                    member.node.propose(value);
                    let (term, index) = (member.node.term(), member.node.last_index());
                    self.pending.push(Proposal { client, value, term, index });
                }
                Ok(_) => respond(&self.socket, client, "not the leader"),
                Err(_) => respond(&self.socket, client, "not a number"),
            }
        }
        member.poll()?;
        for proposal in self.pending.extract_if(.., |proposal| proposal.index <= member.node.commit()) {
            // A later leader may have committed another entry at this index.
            let outcome =
                if member.node.term_at(proposal.index) == Some(proposal.term) { "committed" } else { "lost" };
            respond(&self.socket, proposal.client, &format!("{outcome} {}", proposal.value));
        }
        Ok(())
    }
}

/// A response that cannot be sent counts as packet loss, because one client must not stop the member.
fn respond(socket: &UdpSocket, client: SocketAddr, response: &str) {
    let _ = socket.send_to(response.as_bytes(), client);
}
