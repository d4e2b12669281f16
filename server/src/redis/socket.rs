//! The UDP sockets through which a connection forwards its requests.

use std::io;
use std::net::SocketAddr;
use std::task::Poll;

use electrode_replica::internal::client::{SocketSet, Transmit, udp};
use tokio::io::ReadBuf;
use tokio::net::UdpSocket;

#[derive(Debug)]
pub(super) struct AsyncSocket(UdpSocket);

impl AsyncSocket {
    pub(crate) fn new(socket: std::net::UdpSocket) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket).map(Self)
    }
}

impl Transmit for AsyncSocket {
    fn transmit(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        // Tokio's `try_send_to` also fails on a new socket, until the runtime has found it writable.
        udp::transmit(&self.0, datagram, to)
    }

    fn open_dedicated(&self) -> io::Result<Self> {
        Self::new(udp::open_dedicated(&self.0)?)
    }
}

/// Receives a datagram on any of the sockets, and returns its length.
pub(super) async fn receive(sockets: &SocketSet<AsyncSocket>, buffer: &mut [u8]) -> io::Result<usize> {
    let mut buffer = ReadBuf::new(buffer);
    std::future::poll_fn(|context| {
        let ready =
            sockets.find_map(|socket| Some(socket.0.poll_recv(context, &mut buffer)).filter(Poll::is_ready));
        ready.unwrap_or(Poll::Pending)
    })
    .await?;
    Ok(buffer.filled().len())
}

/// Like [`receive`], but returns `None` if the sockets are empty when `timer` fires.
///
/// A busy runtime fires timers long before it notices that a socket is readable, and needless retries would make it
/// even busier. So after a timeout this reads the sockets directly, and sets `is_behind` until they are empty.
pub(super) async fn receive_until(
    sockets: &SocketSet<AsyncSocket>,
    buffer: &mut [u8],
    timer: impl Future<Output = ()>,
    is_behind: &mut bool,
) -> Option<io::Result<usize>> {
    let read = |buffer: &mut [u8]| sockets.find_map(|socket| rustix::io::read(&socket.0, &mut *buffer).ok());
    if *is_behind {
        tokio::task::consume_budget().await;
        if let Some(length) = read(buffer) {
            return Some(Ok(length));
        }
    }
    *is_behind = false;
    tokio::select! {
        biased;
        received = receive(sockets, buffer) => Some(received),
        () = timer => read(buffer).inspect(|_| *is_behind = true).map(Ok),
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[test]
    fn response_that_the_runtime_has_not_noticed_prevents_a_timeout() {
        tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap().block_on(async {
            let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
            let (buffer, is_behind) = (&mut [0; 8], &mut false);
            socket.send_to(b"reply", socket.local_addr().unwrap()).unwrap();
            socket.peek(buffer).unwrap();
            let sockets = SocketSet::new(AsyncSocket::new(socket).unwrap());
            for expected in [Some(5), None] {
                let received = receive_until(&sockets, buffer, ready(()), is_behind).await;
                assert_eq!((received.transpose().unwrap(), *is_behind), (expected, expected.is_some()));
            }
        });
    }
}
