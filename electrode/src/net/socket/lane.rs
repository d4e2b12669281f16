//! What one thread has to send, and what came of it.

use std::io;
use std::net::SocketAddr;
use std::os::fd::RawFd;

use super::outbox::Outbox;
use super::{Calls, SocketStats};

pub(super) struct Lane {
    pub outbox: Outbox,
    /// To whom nothing could be sent, and the error.
    pub refused: Vec<(SocketAddr, i32)>,
    pub stats: SocketStats,
}

impl Lane {
    pub fn new() -> Self {
        Self { outbox: Outbox::new(), refused: Vec::new(), stats: SocketStats::default() }
    }

    /// [`BatchSocket::flush`](super::BatchSocket::flush).
    pub fn send(&mut self, fd: RawFd, calls: Calls) -> io::Result<()> {
        let calls = if crate::sys::PORTABLE { Calls::Single } else { calls };
        let mut at = 0;
        let mut waited = false;
        while at < self.outbox.len() {
            let result = match calls {
                Calls::Batched => self.outbox.send_batch(fd, at),
                Calls::Single => self.outbox.send_one(fd, at),
            };
            self.stats.syscalls += 1;
            match result {
                Ok(sent) => {
                    at += sent;
                    self.stats.sent += sent as u64;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                // A full send buffer drains in microseconds: wait once, then count the rest as lost.
                Err(e) if e.kind() == io::ErrorKind::WouldBlock && !waited => {
                    waited = true;
                    self.stats.syscalls += 1;
                    poll_writable(fd);
                }
                Err(e) if matches!(e.raw_os_error(), Some(libc::EBADF | libc::ENOTSOCK)) => return Err(e),
                Err(e) if calls == Calls::Batched && self.outbox.part(at, &e) => self.stats.parted += 1,
                // What was to leave as one goes to one address, and is lost as one.
                Err(e) => {
                    self.refused.extend(refusal(&e).map(|error| (self.outbox.address(at), error)));
                    let lost = if calls == Calls::Batched { self.outbox.joined(at) } else { 1 };
                    at += lost;
                    self.stats.send_failed += lost as u64;
                }
            }
        }
        self.outbox.clear();
        Ok(())
    }

    /// Takes over what came of another one.
    pub fn absorb(&mut self, other: &mut Self) {
        let SocketStats { syscalls, sent, send_failed, parted, sent_beside, .. } =
            std::mem::take(&mut other.stats);
        self.stats.syscalls += syscalls;
        self.stats.sent += sent;
        self.stats.send_failed += send_failed;
        self.stats.parted += parted;
        self.stats.sent_beside += sent_beside;
        self.refused.append(&mut other.refused);
    }
}

/// The error by which the host says that it sends nothing to an address; `None` if the datagram or the moment was at fault.
fn refusal(error: &io::Error) -> Option<i32> {
    // macOS reports EHOSTDOWN while a neighbour does not respond.
    let passing = [libc::EAGAIN, libc::ENOBUFS, libc::ENOMEM, libc::EMSGSIZE, libc::EHOSTDOWN];
    error.raw_os_error().filter(|error| !passing.contains(error))
}

fn poll_writable(fd: RawFd) {
    let mut poll = libc::pollfd { fd, events: libc::POLLOUT, revents: 0 };
    // SAFETY: one initialised pollfd.
    unsafe { libc::poll(&raw mut poll, 1, 1) };
}
