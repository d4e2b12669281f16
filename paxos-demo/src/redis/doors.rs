//! Where clients come in: over TCP, over TLS, through a Unix socket.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::task::Poll;

use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use super::certificate::Certificate;
use super::passwords::Passwords;

/// Connections at a time, unless [`Limits`] say something else.
pub const CONNECTIONS_MAX: usize = 10_000;
/// What all connections together may hold of long requests that have not arrived as a whole, likewise.
pub const INPUT_BYTES_MAX: usize = 32 << 20;

/// What the clients of a server may take of it, all together.
#[derive(Copy, Clone, Debug)]
pub struct Limits {
    /// Connections at a time, if there are descriptors for them. Each holds two and some 50 KiB at most, without long requests.
    pub connections: usize,
    /// Bytes of long requests that have not arrived as a whole, over all connections.
    pub input_bytes: usize,
    /// Bytes of one argument, and so of a value; at most [`ARGUMENT_BYTES_MAX`](super::wire::ARGUMENT_BYTES_MAX).
    pub argument_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: CONNECTIONS_MAX,
            input_bytes: INPUT_BYTES_MAX,
            argument_bytes: super::wire::ARGUMENT_BYTES_MAX,
        }
    }
}

/// The listeners of a server, and who is let in.
#[derive(Debug, Default)]
pub struct Doors {
    /// Clients that send in clear.
    pub tcp: Option<std::net::TcpListener>,
    /// Clients that encrypt.
    pub tls: Option<(std::net::TcpListener, Certificate)>,
    /// Clients on this machine.
    pub unix: Option<UnixDoor>,
    /// Whom they have to be.
    pub passwords: Passwords,
    /// What they may take.
    pub limits: Limits,
}

impl Doors {
    /// Where clients come in over the network.
    pub(super) fn address(&self) -> io::Result<Option<SocketAddr>> {
        let listener = self.tcp.as_ref().or(self.tls.as_ref().map(|(listener, _)| listener));
        listener.map(std::net::TcpListener::local_addr).transpose()
    }

    /// The listeners as the runtime has them.
    pub(super) fn open(self) -> io::Result<OpenDoors> {
        let tcp = |listener: std::net::TcpListener| {
            listener.set_nonblocking(true)?;
            TcpListener::from_std(listener)
        };
        Ok(OpenDoors {
            tcp: self.tcp.map(tcp).transpose()?,
            tls: self
                .tls
                .map(|(listener, certificate)| io::Result::Ok((tcp(listener)?, certificate)))
                .transpose()?,
            unix: self.unix.map(UnixDoor::open).transpose()?,
        })
    }
}

/// A Unix socket, whose file goes with it.
#[derive(Debug)]
pub struct UnixDoor {
    listener: std::os::unix::net::UnixListener,
    file: Remains,
}

impl UnixDoor {
    /// Listens there. What a server left that is gone is taken away; any other file is in the way.
    pub fn at(path: &Path) -> io::Result<Self> {
        use std::os::unix::net::{UnixListener, UnixStream};
        let is_left = |path: &Path| {
            path.symlink_metadata().is_ok_and(|about| about.file_type().is_socket())
                && UnixStream::connect(path)
                    .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
        };
        if is_left(path) {
            std::fs::remove_file(path)?;
        }
        Ok(Self { listener: UnixListener::bind(path)?, file: Remains(path.to_owned()) })
    }

    fn open(self) -> io::Result<(UnixListener, Remains)> {
        self.listener.set_nonblocking(true)?;
        Ok((UnixListener::from_std(self.listener)?, self.file))
    }
}

/// Takes a file away in the end.
#[derive(Debug)]
pub(super) struct Remains(PathBuf);

impl Drop for Remains {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// A client that has come.
pub(super) enum Guest<'a> {
    Tcp(TcpStream),
    Tls(TcpStream, &'a Certificate),
    Unix(UnixStream),
}

pub(super) struct OpenDoors {
    tcp: Option<TcpListener>,
    tls: Option<(TcpListener, Certificate)>,
    unix: Option<(UnixListener, Remains)>,
}

impl OpenDoors {
    /// Whoever comes next.
    pub async fn accept(&self) -> io::Result<Guest<'_>> {
        poll_fn(|context| {
            if let Some(listener) = &self.tcp
                && let Poll::Ready(client) = listener.poll_accept(context)
            {
                return Poll::Ready(client.map(|(stream, _)| Guest::Tcp(stream)));
            }
            if let Some((listener, certificate)) = &self.tls
                && let Poll::Ready(client) = listener.poll_accept(context)
            {
                return Poll::Ready(client.map(|(stream, _)| Guest::Tls(stream, certificate)));
            }
            if let Some((listener, _)) = &self.unix
                && let Poll::Ready(client) = listener.poll_accept(context)
            {
                return Poll::Ready(client.map(|(stream, _)| Guest::Unix(stream)));
            }
            Poll::Pending
        })
        .await
    }
}
