//! A packet socket on a bridge port. Frames start with a `virtio_net_hdr`, which preserves their GSO and checksum state.

use std::io;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use socket2::{Domain, SockFilter, Socket, Type};

use crate::fabric::netlink::Mac;
use crate::fabric::relay;
use crate::sys::socket::set_option;

pub(super) const VNET_HEADER_BYTES: usize = 10;
const HEADERS_BYTES: usize = VNET_HEADER_BYTES + libc::ETH_HLEN as usize;
pub(super) const FRAME_BYTES_MAX: usize = HEADERS_BYTES + (1 << 17);
/// The socket buffer size, which must hold everything that a host sends while the relay thread sleeps.
const SOCKET_BUFFER_BYTES: libc::c_int = 64 << 20;

pub(super) struct Port {
    pub socket: Socket,
    host: Mac,
}

/// The control message of `SO_TIMESTAMPNS`.
#[repr(C)]
struct Timestamp {
    header: libc::cmsghdr,
    time: libc::timespec,
}

impl Port {
    /// Opens the bridge port of `host`. The socket captures that host's multicasts, and its unicasts to the
    /// hosts numbered up to `last_host`.
    pub(crate) fn open(ifindex: u32, host: Mac, last_host: Mac) -> io::Result<Self> {
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?;
        let fd = socket.as_raw_fd();
        socket.attach_filter(&filter(last_host))?;
        set_option(fd, libc::SOL_PACKET, libc::PACKET_VNET_HDR, 1)?;
        set_option(fd, libc::SOL_SOCKET, libc::SO_TIMESTAMPNS, 1)?;
        set_option(fd, libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, SOCKET_BUFFER_BYTES)?;
        relay::bind(&socket, ifindex, SOCKET_BUFFER_BYTES)?;
        Ok(Self { socket, host })
    }

    /// Returns the host's next frame and the time when it was sent, without blocking.
    pub(crate) fn receive<'b>(&self, buffer: &'b mut [u8]) -> Option<(&'b [u8], Instant)> {
        let mut vector = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
        // SAFETY: all zeros are valid for both C structures.
        let (mut message, mut stamp): (libc::msghdr, Timestamp) = unsafe { std::mem::zeroed() };
        (message.msg_iov, message.msg_iovlen) = (&raw mut vector, 1);
        (message.msg_control, message.msg_controllen) =
            ((&raw mut stamp).cast(), size_of::<Timestamp>() as _);
        // SAFETY: `message` points to `vector`, `buffer` and `stamp` with their sizes, and they outlive the call.
        let length = unsafe { libc::recvmsg(self.socket.as_raw_fd(), &raw mut message, 0) };
        let length = usize::try_from(length).ok().filter(|length| *length >= HEADERS_BYTES)?;
        let sent = UNIX_EPOCH + Duration::new(stamp.time.tv_sec as u64, stamp.time.tv_nsec as u32);
        // The timestamp is wall-clock time, so an implausible age means that the clock was set.
        let age = SystemTime::now().duration_since(sent).ok().filter(|age| age.as_secs() == 0);
        Some((&buffer[..length], Instant::now() - age.unwrap_or_default()))
    }

    /// Whether the frame is a multicast or addressed to this port's host.
    pub(crate) fn accepts(&self, frame: &[u8]) -> bool {
        frame[VNET_HEADER_BYTES] & 1 == 1 || frame[VNET_HEADER_BYTES..].starts_with(&self.host)
    }

    /// Delivers a frame to the host. It is lost if the port is down.
    pub(crate) fn send(&self, frame: &[u8]) {
        let _ = self.socket.send(frame);
    }
}

/// Returns a socket filter that accepts multicasts, and unicasts to the hosts up to `last_host`. The last two
/// bytes of a host's MAC address are the host's number.
fn filter(last_host: Mac) -> [SockFilter; 6] {
    use libc::{BPF_ABS, BPF_B, BPF_H, BPF_JGT, BPF_JMP, BPF_JSET, BPF_LD, BPF_RET};
    let op = |code: u32, skip_if_true, operand| SockFilter::new(code as u16, skip_if_true, 0, operand);
    [
        op(BPF_LD | BPF_B | BPF_ABS, 0, 0),
        op(BPF_JMP | BPF_JSET, 2, 1),
        op(BPF_LD | BPF_H | BPF_ABS, 0, 4),
        op(BPF_JMP | BPF_JGT, 1, u16::from_be_bytes([last_host[4], last_host[5]]).into()),
        op(BPF_RET, 0, u32::MAX),
        op(BPF_RET, 0, 0),
    ]
}

/// Returns whether a `virtio_net_hdr` can describe a UDP GSO batch, which needs Linux 6.2.
pub(super) fn supports_udp_gso() -> bool {
    crate::kernel_version::kernel_version() >= Some((6, 2))
}
