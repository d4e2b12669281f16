//! The request-response channel between a process that owns clsact filters and its guard, a forked helper
//! that removes the filters when the owner exits.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use super::process::{Request, Response};

/// The response timeout. A request normally takes a few system calls, and waits at most a second for the qdisc lock.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// The owner's end of the channel.
pub(super) struct Channel {
    socket: OwnedFd,
    requests: u64,
}

impl Channel {
    pub(super) fn new(socket: OwnedFd) -> Self {
        Self { socket, requests: 0 }
    }

    /// Sends a request and waits for the response. Returns whether the request changed anything.
    pub(super) fn call(&mut self, mut request: Request) -> io::Result<bool> {
        self.requests += 1;
        request.number = self.requests;
        let fd = self.socket.as_raw_fd();
        // SAFETY: the pointer and the size describe `request`, which is plain data.
        let sent =
            unsafe { libc::send(fd, (&raw const request).cast(), size_of::<Request>(), libc::MSG_NOSIGNAL) };
        if sent < 0 {
            return Err(io::Error::last_os_error());
        }
        let mut response = Response::default();
        loop {
            // SAFETY: the pointer and the size describe `response`, for which any bytes are valid.
            let received = unsafe { libc::recv(fd, (&raw mut response).cast(), size_of::<Response>(), 0) };
            return match (received, response.errno) {
                (-1, _) => match io::Error::last_os_error() {
                    e if e.kind() == io::ErrorKind::Interrupted => continue,
                    e => Err(e),
                },
                (0, _) => Err(io::ErrorKind::BrokenPipe.into()),
                // A late response to a request that timed out.
                _ if response.number != request.number => continue,
                (_, 0) => Ok(response.changed != 0),
                (_, errno) => Err(io::Error::from_raw_os_error(errno)),
            };
        }
    }
}

/// Creates a socket pair that preserves message boundaries. The first socket has a receive timeout.
pub(super) fn pair(timeout: Duration) -> io::Result<[OwnedFd; 2]> {
    let (ours, theirs) = Socket::pair(Domain::UNIX, Type::SEQPACKET, None)?;
    ours.set_read_timeout(Some(timeout))?;
    Ok([ours.into(), theirs.into()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(socket: &OwnedFd) -> Request {
        let mut request = Request::default();
        // SAFETY: the pointer and the size describe the request, for which any bytes are valid.
        let received =
            unsafe { libc::recv(socket.as_raw_fd(), (&raw mut request).cast(), size_of::<Request>(), 0) };
        assert_eq!(received, size_of::<Request>() as isize);
        request
    }

    fn respond(socket: &OwnedFd, request: &Request, errno: i32) {
        let response = Response { number: request.number, errno, changed: 1 };
        // SAFETY: the pointer and the size describe the response, which is plain data.
        let sent =
            unsafe { libc::send(socket.as_raw_fd(), (&raw const response).cast(), size_of::<Response>(), 0) };
        assert_eq!(sent, size_of::<Response>() as isize);
    }

    /// A guard that was suspended responds after the request has timed out.
    #[test]
    fn late_response_is_ignored() {
        let [ours, theirs] = pair(Duration::from_millis(50)).unwrap();
        let mut channel = Channel::new(ours);
        let timed_out = channel.call(Request::MAKE_QDISC).unwrap_err();
        assert_eq!(timed_out.kind(), io::ErrorKind::WouldBlock);
        let first = receive(&theirs);
        respond(&theirs, &first, libc::EPERM);
        let guard = std::thread::spawn(move || {
            let second = receive(&theirs);
            respond(&theirs, &second, 0);
            let third = receive(&theirs);
            respond(&theirs, &third, libc::ENOSPC);
        });
        assert!(channel.call(Request::EXIT).unwrap());
        assert_eq!(channel.call(Request::EXIT).unwrap_err().raw_os_error(), Some(libc::ENOSPC));
        guard.join().unwrap();
        assert_eq!(channel.call(Request::EXIT).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    }
}
