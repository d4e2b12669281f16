//! The UDP sockets of a client.

mod set;
#[doc(hidden)]
pub mod udp;

use std::fmt::Debug;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::{Duration, Instant};

use super::session::Group;
use crate::config::PAYLOAD_BYTES_MAX_IPV6;

#[doc(hidden)]
pub use set::SocketSet;
pub use set::failed_sends;

/// The receive buffer size: enough for the responses to a thousand calls, or one window of a backup download.
/// The kernel caps it at `net.core.rmem_max`.
const RECEIVE_BUFFER_BYTES: usize = 4 << 20;

/// A UDP socket, real or simulated. A [transient error](is_transient) counts as a lost datagram.
pub(crate) trait Socket: Debug + RefUnwindSafe + Send + Sync + UnwindSafe {
    fn send_datagram(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()>;

    /// Returns the length and the source of a datagram, or `None` if none arrives by `deadline`.
    fn receive_from(&self, buffer: &mut [u8], deadline: Instant) -> io::Result<Option<(usize, SocketAddr)>>;
}

/// The sending side of one socket in a [`SocketSet`].
#[doc(hidden)]
pub trait Transmit: Sized {
    /// Sends a datagram, or fails with `WouldBlock` if the send buffer is full.
    fn transmit(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()>;

    /// Opens a socket for one destination, on another port of the same IP address.
    fn open_dedicated(&self) -> io::Result<Self>;
}

/// The receiving side of one socket in a [`SocketSet`].
pub(crate) trait Receive: Debug + RefUnwindSafe + Send + Sync + UnwindSafe {
    /// Returns the length and the source of a datagram, or fails with `WouldBlock` if there is none.
    fn try_receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)>;

    /// Receives datagrams of one length, of which only the last may be shorter. Returns their total length, and that length.
    fn try_receive_batch(&self, buffer: &mut [u8]) -> io::Result<(usize, usize)> {
        self.try_receive(buffer).map(|(length, _)| (length, length))
    }

    /// Waits until one of the sockets has a datagram, at most until `deadline`.
    fn wait(sockets: &[&Self], deadline: Instant) -> io::Result<()>;
}

/// This suits only exchanges with a single member. All others need a [`SocketSet`].
impl Socket for UdpSocket {
    fn send_datagram(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        ignore_transient(self.send_to(datagram, to)).map(drop)
    }

    fn receive_from(&self, buffer: &mut [u8], deadline: Instant) -> io::Result<Option<(usize, SocketAddr)>> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        self.set_read_timeout(Some(timeout.max(Duration::from_millis(1))))?;
        ignore_transient(self.recv_from(buffer))
    }
}

/// Opens a socket that reaches the members of `group`, in the network namespace of the calling thread.
/// The group's datagrams then fit the path MTU that this host knows.
pub fn open_socket(group: &Group) -> io::Result<UdpSocket> {
    let any: SocketAddr = match group.members().first() {
        Some(address) if address.is_ipv6() => (Ipv6Addr::UNSPECIFIED, 0).into(),
        _ => (Ipv4Addr::UNSPECIFIED, 0).into(),
    };
    // Binding fails while an IPv6 address is tentative.
    let source = group.from().and_then(|source| UdpSocket::bind((source, 0)).ok());
    let has_family = group.members().iter().any(|address| !address.ip().is_unspecified());
    let source = if has_family { source } else { bind_both_families().ok() };
    let socket = source.map_or_else(|| UdpSocket::bind(any), Ok)?;
    electrode::internal::sys::socket::Buffer::Receive.grow(&socket, RECEIVE_BUFFER_BYTES)?;
    let from = socket.local_addr()?.ip();
    let paths = group
        .members()
        .iter()
        .filter_map(|to| electrode::internal::diagnostics::path_payload_bytes(from, *to));
    let bytes = if has_family { paths.min().unwrap_or(usize::MAX) } else { PAYLOAD_BYTES_MAX_IPV6 as usize };
    group.set_path_payload_bytes(bytes);
    Ok(socket)
}

/// Opens a socket for a group none of whose names has resolved yet.
fn bind_both_families() -> io::Result<UdpSocket> {
    let socket = socket2::Socket::new(socket2::Domain::IPV6, socket2::Type::DGRAM, None)?;
    socket.set_only_v6(false)?;
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)).into())?;
    Ok(socket.into())
}

/// Turns a [transient error](is_transient) into `None`.
pub fn ignore_transient<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    result.map(Some).or_else(|error| if is_transient(&error) { Ok(None) } else { Err(error) })
}

/// Returns whether an error concerns only one packet, such as an ICMP error, a full buffer or a firewall rule.
pub fn is_transient(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::WouldBlock
            | Kind::TimedOut
            | Kind::Interrupted
            | Kind::ConnectionRefused
            | Kind::HostUnreachable
            | Kind::NetworkDown
            | Kind::NetworkUnreachable
    ) || matches!(
        error.raw_os_error(),
        Some(libc::ENOBUFS | libc::EHOSTDOWN | libc::EINVAL | libc::EACCES | libc::EPERM)
    )
}
