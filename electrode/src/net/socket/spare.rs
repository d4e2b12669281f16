//! A spare socket, which takes over the rest of a flush when the send buffer is full.
//!
//! Linux charges a datagram to its socket while it waits for ARP or neighbour discovery. With the default limits,
//! two dead hosts fill a send buffer for seconds. A full spare is replaced, so the number of dead hosts does not
//! matter. The kernel still sends what a closed socket has queued.
//!
//! Each replacement follows a whole buffer of datagrams, which bounds its cost. The queued bytes are bounded by
//! `unres_qlen_bytes` for each dead host, and by the qdisc's limit on a congested link.

use socket2::Socket;

use super::port::Port;

/// An unused spare is closed after this many flushes. GRO ignores steering and picks one of a port's sockets by
/// hash, so some flows get no GRO while a spare exists.
const IDLE_FLUSHES_MAX: u32 = 1024;

#[derive(Default)]
pub(super) struct Spare {
    socket: Option<Socket>,
    is_active: bool,
    idle_flushes: u32,
}

impl Spare {
    /// Returns the spare if it has taken over this flush.
    pub(crate) fn active(&self) -> Option<&Socket> {
        self.socket.as_ref().filter(|_| self.is_active)
    }

    /// Takes over from a full socket, which may be the spare itself. If no socket can be opened, none is active.
    pub(crate) fn take_over(&mut self, port: &Port) {
        if self.is_active || self.socket.is_none() {
            self.socket = port.open_spare();
        }
        (self.is_active, self.idle_flushes) = (true, 0);
    }

    pub(crate) fn on_flushed(&mut self) {
        (self.is_active, self.idle_flushes) = (false, self.idle_flushes.saturating_add(1));
        if self.idle_flushes == IDLE_FLUSHES_MAX {
            self.socket = None;
        }
    }
}
