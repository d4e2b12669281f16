//! Replaces `reuseport.rs` where the kernel cannot steer datagrams, so that a port has one socket.

use std::io;

use socket2::Socket;

pub(crate) fn open_for_clients(_: &Socket) -> io::Result<Socket> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(crate) fn join(_: &Socket) -> io::Result<Socket> {
    Err(io::ErrorKind::Unsupported.into())
}
