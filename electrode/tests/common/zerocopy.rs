//! Sends datagrams with MSG_ZEROCOPY. veth does not copy them, so the sender can modify a packet while a TC program reads it.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering};

use socket2::SockAddr;

use super::raw::set_option;

/// The buffer size in 64-bit words, which fits any datagram of these tests.
const WORDS: usize = 256;

#[repr(align(4096))]
pub struct Buffer([AtomicU64; WORDS]);

impl Buffer {
    pub fn new() -> Box<Self> {
        Box::new(Self(std::array::from_fn(|_| AtomicU64::new(0))))
    }

    /// Copies a datagram into the buffer, skipping the word that another thread is modifying.
    pub fn put(&self, datagram: &[u8], except: usize) {
        for (i, bytes) in datagram.chunks(8).enumerate().filter(|(i, _)| *i != except) {
            let mut word = [0; 8];
            word[..bytes.len()].copy_from_slice(bytes);
            self.0[i].store(u64::from_ne_bytes(word), Ordering::Relaxed);
        }
    }

    pub fn word(&self, index: usize) -> &AtomicU64 {
        &self.0[index]
    }

    /// Sends the first `bytes` bytes without copying.
    pub fn send(&self, socket: &UdpSocket, to: SocketAddr, bytes: usize) {
        assert!(bytes <= size_of::<Self>());
        let to = SockAddr::from(to);
        // SAFETY: the buffer has at least `bytes` bytes, and the address pointer and length describe `to`.
        let sent = unsafe {
            libc::sendto(
                socket.as_raw_fd(),
                self.0.as_ptr().cast(),
                bytes,
                libc::MSG_ZEROCOPY,
                to.as_ptr().cast(),
                to.len(),
            )
        };
        assert_eq!(sent, bytes as isize, "send: {}", io::Error::last_os_error());
    }
}

pub fn enable(socket: &UdpSocket) {
    set_option(socket, libc::SOL_SOCKET, libc::SO_ZEROCOPY, 1);
}
