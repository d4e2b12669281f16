//! One thread's TX queue, with its counters and send errors.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};

use super::outbox::Outbox;
use super::port::Port;
use super::spare::Spare;
use super::{SocketStats, SyscallMode};

pub(super) struct TxQueue {
    pub outbox: Outbox,
    /// The destinations that the host refused to send to, each with its `errno`.
    pub refused: Vec<(SocketAddr, i32)>,
    pub stats: SocketStats,
    spare: Spare,
}

impl TxQueue {
    pub(crate) fn new() -> Self {
        Self {
            outbox: Outbox::new(),
            refused: Vec::new(),
            stats: SocketStats::default(),
            spare: Spare::default(),
        }
    }

    /// Sends all queued datagrams, as described at [`BatchSocket::flush`](super::BatchSocket::flush).
    pub(crate) fn send(&mut self, port: &Port, syscall_mode: SyscallMode) -> io::Result<()> {
        let syscall_mode = if crate::sys::PORTABLE { SyscallMode::Single } else { syscall_mode };
        let mut at = 0;
        let mut waited = false;
        // A datagram tries at most the existing spare and a new one.
        let mut spares_tried = 0;
        while at < self.outbox.len() {
            let needs_main = self.outbox.needs_main(at);
            let fd =
                self.spare.active().filter(|_| !needs_main).unwrap_or(port.sender(needs_main)).as_raw_fd();
            let result = match syscall_mode {
                SyscallMode::Batched => self.outbox.send_batch(fd, at),
                SyscallMode::Single => self.outbox.send_one(fd, at),
            };
            self.stats.syscalls += 1;
            match result {
                Ok(sent) => {
                    (at, spares_tried) = (at + sent, 0);
                    self.stats.sent += sent as u64;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if e.kind() == io::ErrorKind::WouldBlock && !needs_main && spares_tried < 2 => {
                    spares_tried += 1;
                    self.spare.take_over(port);
                }
                // Without a spare, wait once for the device to drain the buffer. Datagrams that still do not fit count as lost.
                Err(e) if e.kind() == io::ErrorKind::WouldBlock && !waited => {
                    waited = true;
                    self.stats.syscalls += 1;
                    poll_writable(fd);
                }
                Err(e) if matches!(e.raw_os_error(), Some(libc::EBADF | libc::ENOTSOCK)) => return Err(e),
                Err(e) if syscall_mode == SyscallMode::Batched && self.outbox.retry_without_gso(at, &e) => {
                    // `parted` counts GSO batches that fell back to single datagrams.
                    self.stats.parted += 1
                }
                // A GSO batch has one destination, so it fails as a whole.
                Err(e) => {
                    self.refused.extend(destination_errno(&e).map(|error| (self.outbox.address(at), error)));
                    let lost =
                        if syscall_mode == SyscallMode::Batched { self.outbox.batch_len(at) } else { 1 };
                    at += lost;
                    self.stats.send_failed += lost as u64;
                }
            }
        }
        self.outbox.clear();
        self.spare.on_flushed();
        Ok(())
    }

    /// Moves the counters and errors of `other` into this queue.
    pub(crate) fn merge_stats_from(&mut self, other: &mut Self) {
        // `sent_beside` counts the datagrams that the TX thread sent.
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

/// Returns the `errno` if the host refuses the destination, or `None` if the error is transient or specific to the datagram.
fn destination_errno(error: &io::Error) -> Option<i32> {
    // macOS reports EHOSTDOWN while a neighbour does not respond.
    let transient = [libc::EAGAIN, libc::ENOBUFS, libc::ENOMEM, libc::EMSGSIZE, libc::EHOSTDOWN];
    error.raw_os_error().filter(|error| !transient.contains(error))
}

fn poll_writable(fd: RawFd) {
    let mut poll = libc::pollfd { fd, events: libc::POLLOUT, revents: 0 };
    // SAFETY: one initialised pollfd.
    unsafe { libc::poll(&raw mut poll, 1, 1) };
}
