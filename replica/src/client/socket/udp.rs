//! The system calls of a client's sockets. They work alike on blocking and non-blocking sockets.

use std::io;
use std::mem::MaybeUninit;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::Instant;

use electrode::internal::sys::socket::Buffer;
use electrode::internal::udp_offload::{Control, attach_buffer, segment_size};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::SockRef;

use super::{RECEIVE_BUFFER_BYTES, Receive, Transmit, ignore_transient};

/// The send buffer of a socket with one destination. With Linux's default limits, the socket gets twice as much as
/// can wait for the ARP reply of one host.
pub const SEND_BUFFER_BYTES: usize = 4 << 20;

/// Sends a datagram without blocking.
pub fn transmit(socket: &impl AsFd, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
    SockRef::from(socket).send_to_with_flags(datagram, &to.into(), libc::MSG_DONTWAIT).map(drop)
}

/// Opens a socket for one destination, on the IP address of `original`. Fails if the calling thread is in another
/// network namespace than `original`.
pub fn open_dedicated(original: &impl AsFd) -> io::Result<UdpSocket> {
    let mut address = SockRef::from(original).local_addr()?.as_socket().ok_or(io::ErrorKind::InvalidInput)?;
    address.set_port(0);
    let has_both_families =
        address.is_ipv6() && address.ip().is_unspecified() && !SockRef::from(original).only_v6()?;
    let socket = if has_both_families { super::bind_both_families() } else { UdpSocket::bind(address) }?;
    #[cfg(target_os = "linux")]
    if namespace_cookie(&socket) != namespace_cookie(original) {
        return Err(io::Error::other("the socket belongs to another network namespace"));
    }
    Buffer::Receive.grow(&socket, RECEIVE_BUFFER_BYTES)?;
    Buffer::Send.grow(&socket, SEND_BUFFER_BYTES)?;
    Ok(socket)
}

/// Identifies a socket's network namespace. Returns `None` before Linux 5.14.
#[cfg(target_os = "linux")]
fn namespace_cookie(socket: &impl AsFd) -> Option<u64> {
    let (fd, mut cookie, mut size) = (socket.as_fd().as_raw_fd(), 0u64, size_of::<u64>() as libc::socklen_t);
    // SAFETY: the pointer and the size describe `cookie`.
    let status = unsafe {
        libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_NETNS_COOKIE, (&raw mut cookie).cast(), &raw mut size)
    };
    (status == 0).then_some(cookie)
}

/// Waits until a descriptor is readable, a signal arrives, or `deadline` passes.
pub(crate) fn wait_readable<'a>(
    fds: impl Iterator<Item = BorrowedFd<'a>>,
    deadline: Option<Instant>,
) -> io::Result<()> {
    let mut fds: Vec<_> = fds.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)).collect();
    let timeout =
        deadline.and_then(|at| Timespec::try_from(at.saturating_duration_since(Instant::now())).ok());
    ignore_transient(poll(&mut fds, timeout.as_ref()).map_err(io::Error::from)).map(drop)
}

impl Transmit for UdpSocket {
    fn transmit(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        transmit(self, datagram, to)
    }

    fn open_dedicated(&self) -> io::Result<Self> {
        // If this socket has to do alone, a larger buffer lets it cope with at least one dead host.
        open_dedicated(self).inspect_err(|_| Buffer::Send.force(self, SEND_BUFFER_BYTES))
    }
}

impl Receive for UdpSocket {
    fn try_receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        // SAFETY: the layouts are equal, and socket2 promises to write no uninitialised bytes.
        let buffer = unsafe { &mut *(std::ptr::from_mut(buffer) as *mut [MaybeUninit<u8>]) };
        let (length, from) = SockRef::from(self).recv_from_with_flags(buffer, libc::MSG_DONTWAIT)?;
        Ok((length, from.as_socket().ok_or(io::ErrorKind::InvalidData)?))
    }

    fn try_receive_batch(&self, buffer: &mut [u8]) -> io::Result<(usize, usize)> {
        let mut data = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
        // SAFETY: all-zero is a valid `msghdr`.
        let (mut header, mut control) = (unsafe { std::mem::zeroed::<libc::msghdr>() }, Control::default());
        (header.msg_iov, header.msg_iovlen) = (&raw mut data, 1);
        attach_buffer(&mut header, &mut control);
        // SAFETY: the header points to `buffer` and `control`, with their lengths.
        let received = unsafe { libc::recvmsg(self.as_raw_fd(), &raw mut header, libc::MSG_DONTWAIT) };
        let length = usize::try_from(received).map_err(|_| io::Error::last_os_error())?;
        // SAFETY: the call has filled in the header, and `control` is still valid.
        Ok((length, unsafe { segment_size(&header) }.unwrap_or(length)))
    }

    fn wait(sockets: &[&Self], deadline: Instant) -> io::Result<()> {
        wait_readable(sockets.iter().map(AsFd::as_fd), Some(deadline))
    }
}
