//! Injects frames, with one queue per CPU.

use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};

use electrode::fabric::{Fabric, FabricConfig};
use electrode::internal::model::frame;
use electrode::internal::model::frame::Checksum;

use super::CPUS;
use crate::common::group::PORT;
use crate::common::raw::{packet_socket, set_option};

/// Returns a fabric with two queues per interface.
pub fn fabric(hosts: usize) -> Fabric {
    let config = FabricConfig { hosts, queues: Some(CPUS as u32), ..FabricConfig::default() };
    Fabric::new(config).expect("a fabric")
}

/// A socket that sends frames to host `to` from its bridge port. Each CPU uses its own TX queue, so the host
/// receives on two RX queues although all frames belong to one flow.
pub struct Port<'f> {
    fabric: &'f Fabric,
    to: usize,
    socket: OwnedFd,
    sent: &'f AtomicU64,
}

impl<'f> Port<'f> {
    /// Each frame sent increments `sent`.
    pub fn new(fabric: &'f Fabric, to: usize, sent: &'f AtomicU64) -> Self {
        let open = || {
            let socket = packet_socket(&fabric.port_name(to), 0);
            // Bypassing the qdisc selects the TX queue by CPU number.
            set_option(&socket, libc::SOL_PACKET, libc::PACKET_QDISC_BYPASS, 1);
            socket
        };
        Self { fabric, to, socket: fabric.switch().run(open).unwrap(), sent }
    }

    /// Builds a frame from member `from`.
    pub fn frame(&self, from: usize, datagram: &[u8]) -> Vec<u8> {
        let macs = [self.fabric.host(from).mac(), self.fabric.host(self.to).mac()];
        let [from, to] = [from, self.to].map(|i| SocketAddr::new(self.fabric.host(i).addr(), PORT));
        frame::build(macs, from, to, datagram, Checksum::Full)
    }

    /// Returns false if the queue is full.
    pub fn send(&self, frame: &[u8]) -> bool {
        // SAFETY: the pointer and the length describe `frame`.
        let sent = unsafe { libc::send(self.socket.as_raw_fd(), frame.as_ptr().cast(), frame.len(), 0) };
        let accepted = sent == frame.len() as isize;
        self.sent.fetch_add(accepted.into(), Ordering::SeqCst);
        accepted
    }
}
