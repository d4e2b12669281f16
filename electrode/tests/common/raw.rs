//! Socket calls that the standard library does not have.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use socket2::{Domain, Socket, Type};

/// Returns a system call's result, or panics with `errno`.
#[track_caller]
pub fn check(result: libc::c_int, what: &str) -> libc::c_int {
    assert!(result >= 0, "{what}: {}", io::Error::last_os_error());
    result
}

/// Sets an integer socket option.
#[track_caller]
pub fn set_option(socket: &impl AsRawFd, level: libc::c_int, option: libc::c_int, value: libc::c_int) {
    // SAFETY: the pointer and the size describe `value`.
    let set = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            level,
            option,
            (&raw const value).cast(),
            size_of_val(&value) as libc::socklen_t,
        )
    };
    check(set, &format!("option {option} of level {level}"));
}

/// Returns the index of an interface in this thread's namespace.
pub fn ifindex(name: &str) -> u32 {
    let name = std::ffi::CString::new(name).unwrap();
    // SAFETY: `name` is NUL-terminated.
    let index = unsafe { libc::if_nametoindex(name.as_ptr()) };
    assert_ne!(index, 0, "no interface {name:?}");
    index
}

/// Opens a packet socket on an interface in this thread's namespace. It receives frames whose EtherType is
/// `protocol`, or no frames if that is 0.
pub fn packet_socket(interface: &str, protocol: u16) -> OwnedFd {
    // Create the socket without a protocol, so that it queues no frames before it is bound.
    let socket = OwnedFd::from(Socket::new(Domain::PACKET, Type::RAW, None).unwrap());
    // SAFETY: all-zero is a valid sockaddr_ll.
    let mut addr: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    addr.sll_family = libc::AF_PACKET as u16;
    addr.sll_protocol = protocol.to_be();
    addr.sll_ifindex = ifindex(interface) as libc::c_int;
    // SAFETY: the pointer and the size describe `addr`.
    let bound =
        unsafe { libc::bind(socket.as_raw_fd(), (&raw const addr).cast(), size_of_val(&addr) as u32) };
    check(bound, "bind");
    socket
}
