//! A socket's send buffer, to which Linux charges the datagrams that wait for ARP.

use std::collections::VecDeque;
use std::io;

use super::fault_profile::MS;

/// The default of both `wmem_default` and `unres_qlen_bytes`, so one dead host can fill the buffer.
const BYTES_MAX: usize = 212_992;
/// Roughly what the kernel charges for a datagram beyond its payload.
const OVERHEAD_BYTES: usize = 768;
/// ARP gives up after three seconds, and simulated timers run ten times as fast.
const ARP_TIMEOUT_NS: u64 = 300 * MS;

#[derive(Default)]
pub(super) struct SendBuffer {
    /// When each waiting datagram is discarded, and its charge.
    waiting: VecDeque<(u64, usize)>,
}

impl SendBuffer {
    /// Accounts for a send. If the buffer is full, it fails whatever the destination is.
    pub(crate) fn charge(&mut self, now: u64, bytes: usize, answers_arp: bool) -> io::Result<()> {
        self.waiting.retain(|(until, _)| now < *until);
        if self.waiting.iter().map(|(_, bytes)| bytes).sum::<usize>() >= BYTES_MAX {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if !answers_arp {
            self.waiting.push_back((now + ARP_TIMEOUT_NS, bytes + OVERHEAD_BYTES));
        }
        Ok(())
    }
}
