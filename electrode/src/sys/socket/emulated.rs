//! Emulates `sendmmsg` and `recvmmsg` with one POSIX call per message. The names and signatures match those in `libc`.

use libc::{c_int, c_uint};

/// Makes [`recvmmsg`] wait only for the first message. The emulation handles this flag and does not pass it to the kernel.
pub const MSG_WAITFORONE: c_int = 0x10000;

/// One message of a batch.
#[derive(Copy, Clone)]
#[repr(C)]
pub struct mmsghdr {
    /// The message's address and buffers.
    pub msg_hdr: libc::msghdr,
    /// The bytes that were sent or received.
    pub msg_len: c_uint,
}

/// Sends messages until one fails. Returns how many were sent, or -1 if the first failed.
///
/// # Safety
///
/// `messages` must point to `count` headers that are valid for `sendmsg`.
pub unsafe fn sendmmsg(fd: c_int, messages: *mut mmsghdr, count: c_uint, flags: c_int) -> c_int {
    // SAFETY: the caller guarantees that `messages` points to `count` valid headers.
    unsafe {
        transfer(std::slice::from_raw_parts_mut(messages, count as usize), |_, header| {
            libc::sendmsg(fd, header, flags)
        })
    }
}

/// Receives messages until one fails. Returns how many were received, or -1 if the first failed.
///
/// # Safety
///
/// `messages` must point to `count` headers that are valid for `recvmsg`.
pub unsafe fn recvmmsg(
    fd: c_int,
    messages: *mut mmsghdr,
    count: c_uint,
    flags: c_int,
    timeout: *mut libc::timespec,
) -> c_int {
    assert!(timeout.is_null(), "the timeout is not emulated");
    let first = flags & !MSG_WAITFORONE;
    let later = if flags == first { first } else { first | libc::MSG_DONTWAIT };
    // SAFETY: the caller guarantees that `messages` points to `count` valid headers.
    unsafe {
        transfer(std::slice::from_raw_parts_mut(messages, count as usize), |index, header| {
            libc::recvmsg(fd, header, if index == 0 { first } else { later })
        })
    }
}

fn transfer(messages: &mut [mmsghdr], call: impl Fn(usize, &mut libc::msghdr) -> isize) -> c_int {
    for (index, message) in messages.iter_mut().enumerate() {
        match call(index, &mut message.msg_hdr) {
            bytes @ 0.. => message.msg_len = bytes as c_uint,
            _ if index == 0 => return -1,
            _ => return index as c_int,
        }
    }
    messages.len() as c_int
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::os::fd::AsRawFd;
    use std::{io, mem, ptr};

    use super::*;

    /// Runs `call` on one message per size. Returns the lengths of the messages that it transferred.
    fn lengths(sizes: [usize; 4], call: impl Fn(*mut mmsghdr) -> c_int) -> io::Result<Vec<c_uint>> {
        let mut buffers = sizes.map(|size| vec![0u8; size]);
        let mut vectors = buffers
            .each_mut()
            .map(|buffer| libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() });
        let mut messages = vectors.each_mut().map(|vector| {
            // SAFETY: all-zero is a valid header.
            let mut message: mmsghdr = unsafe { mem::zeroed() };
            (message.msg_hdr.msg_iov, message.msg_hdr.msg_iovlen) = (ptr::from_mut(vector), 1);
            message
        });
        let count = crate::sys::checked(call(messages.as_mut_ptr()))?;
        Ok(messages[..count as usize].iter().map(|message| message.msg_len).collect())
    }

    #[test]
    fn batch_ends_at_first_error() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.connect(socket.local_addr().unwrap()).unwrap();
        let fd = socket.as_raw_fd();
        // SAFETY: `lengths` passes four valid headers.
        let send = |sizes| lengths(sizes, |messages| unsafe { sendmmsg(fd, messages, 4, 0) });
        // SAFETY: as above.
        let receive =
            |flags| lengths([9; 4], |messages| unsafe { recvmmsg(fd, messages, 4, flags, ptr::null_mut()) });

        assert_eq!(send([70_000, 1, 1, 1]).unwrap_err().raw_os_error(), Some(libc::EMSGSIZE));
        assert_eq!(send([0, 5, 70_000, 1]).unwrap(), [0, 5]);
        let mut received = Vec::new();
        while received.len() < 2 {
            received.extend(receive(MSG_WAITFORONE).unwrap());
        }
        assert_eq!(received, [0, 5]);
        assert_eq!(receive(libc::MSG_DONTWAIT).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    }
}
