//! Socket buffers, and sending and receiving in batches.

#[cfg(any(portable, test))]
#[cfg_attr(not(portable), allow(unreachable_pub))]
mod emulated;

use std::io;
use std::os::fd::{AsFd, RawFd};

#[cfg(portable)]
pub use emulated::{MSG_WAITFORONE, mmsghdr, recvmmsg, sendmmsg};
#[cfg(not(portable))]
pub use libc::{MSG_WAITFORONE, mmsghdr, recvmmsg, sendmmsg};
use socket2::SockRef;

/// Sets a socket option. `T` must be the type that the kernel expects for it.
#[cfg(target_os = "linux")]
#[cfg_attr(portable, allow(dead_code))]
pub(crate) fn set_option<T: Copy>(fd: RawFd, level: i32, option: i32, value: T) -> io::Result<()> {
    let size = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the pointer and the size describe `value`.
    super::checked(unsafe { libc::setsockopt(fd, level, option, (&raw const value).cast(), size) }).map(drop)
}

/// Reads an option of the level `SOL_SOCKET`.
#[cfg(not(portable))]
pub(crate) fn get_option<T: zerocopy::FromBytes>(fd: RawFd, option: i32) -> io::Result<T> {
    let (mut value, mut size) = (T::new_zeroed(), size_of::<T>() as libc::socklen_t);
    // SAFETY: the pointer and the size describe `value`, for which any bytes are valid.
    super::checked(unsafe {
        libc::getsockopt(fd, libc::SOL_SOCKET, option, (&raw mut value).cast(), &raw mut size)
    })?;
    Ok(value)
}

/// Returns the number of packets dropped at a socket's receive queue, or 0 if the system does not tell.
pub(crate) fn drops(_fd: RawFd) -> u32 {
    #[cfg(not(portable))]
    if let Ok([.., drops]) = get_option::<[u32; libc::SK_MEMINFO_DROPS as usize + 1]>(_fd, libc::SO_MEMINFO) {
        return drops;
    }
    0
}

/// One of a socket's buffers.
#[derive(Copy, Clone, Debug)]
pub enum Buffer {
    /// `SO_RCVBUF`.
    Receive,
    /// `SO_SNDBUF`. On macOS it also limits the size of a datagram.
    Send,
}

impl Buffer {
    /// Sets the size to `bytes`, or close to the system's limit if that is lower.
    pub fn grow(self, socket: &impl AsFd, bytes: usize) -> io::Result<()> {
        let socket = SockRef::from(socket);
        shrink_until_accepted(bytes, |bytes| match self {
            Self::Receive => socket.set_recv_buffer_size(bytes),
            Self::Send => socket.set_send_buffer_size(bytes),
        })
    }

    /// Like [`Self::grow`], but exceeds the limit with `CAP_NET_ADMIN`. A failure leaves the default size.
    pub fn force(self, socket: &impl AsFd, bytes: usize) {
        #[cfg(not(portable))]
        {
            use std::os::fd::AsRawFd;

            let option = match self {
                Self::Receive => libc::SO_RCVBUFFORCE,
                Self::Send => libc::SO_SNDBUFFORCE,
            };
            if set_option(socket.as_fd().as_raw_fd(), libc::SOL_SOCKET, option, bytes as libc::c_int).is_ok()
            {
                return;
            }
        }
        let _ = self.grow(socket, bytes);
    }
}

/// Calls `set`, halving the size until it is accepted. Linux caps an excessive buffer size, but macOS can
/// reject it (`kern.ipc.maxsockbuf`).
fn shrink_until_accepted(mut bytes: usize, mut set: impl FnMut(usize) -> io::Result<()>) -> io::Result<()> {
    const BYTES_MIN: usize = 64 << 10;
    loop {
        match set(bytes) {
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) && bytes > BYTES_MIN => bytes /= 2,
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_buffer_size_is_halved() {
        for (limit, expected) in [(8 << 20, Some(4 << 20)), (3 << 19, Some(1 << 20)), (0, None)] {
            let mut size = 0;
            let result = shrink_until_accepted(4 << 20, |bytes| {
                size = bytes;
                if bytes <= limit { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::ENOBUFS)) }
            });
            assert_eq!(result.ok().map(|()| size), expected);
        }
    }
}
