//! Lets several sockets share a port (`SO_REUSEPORT`), and steers each datagram to one of them by its header.

use std::io;
use std::mem::offset_of;
use std::os::fd::AsRawFd;

use libc::{BPF_ABS, BPF_B, BPF_JEQ, BPF_JGE, BPF_JMP, BPF_LD, BPF_LEN, BPF_RET, BPF_W, SOL_SOCKET};
use socket2::Socket;

use super::port::{Queue, unbound};
use crate::abi::{HEADER_BYTES, Header, Kind, MAGIC, MEMBERS_MAX};
use crate::sys::socket::{get_option, set_option};

/// Binds the clients' socket beside `members`, and steers datagrams between the two.
///
/// `members` was bound without `SO_REUSEPORT`, as every endpoint's first socket is. Such a bind fails if any
/// socket has the address, so two endpoints never share a port.
pub(crate) fn open_for_clients(members: &Socket) -> io::Result<Socket> {
    members.set_reuse_port(true)?;
    let mut filter = steering_program();
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let steer = || set_option(members.as_raw_fd(), SOL_SOCKET, libc::SO_ATTACH_REUSEPORT_CBPF, program);
    // The kernel accepts a program only once the port has a second socket.
    let clients = join(members).and_then(|clients| steer().map(|()| clients));
    clients.inspect_err(|_| _ = members.set_reuse_port(false))
}

/// Binds another socket to the address of `first`. The calling thread needs the user and the network namespace of `first`.
pub(crate) fn join(first: &Socket) -> io::Result<Socket> {
    let addr = first.local_addr()?;
    let socket = unbound(addr.domain())?;
    let namespace = |socket: &Socket| get_option::<u64>(socket.as_raw_fd(), libc::SO_NETNS_COOKIE).ok();
    if namespace(&socket) != namespace(first) {
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }
    socket.set_reuse_port(true)?;
    socket.bind(&addr)?;
    Ok(socket)
}

/// Returns a classic BPF program, which needs no privileges. It reads the UDP payload, and returns a socket's index.
///
/// A member's packet goes to the members' queue, unless it is a Message without a sequence number. Everything
/// else goes to the clients' queue. The first datagram decides for a whole GSO or GRO batch.
fn steering_program() -> [libc::sock_filter; 14] {
    const MEMBERS: u8 = 12;
    const CLIENTS: u8 = 13;
    const NEXT: u8 = 0;
    let load = |size, offset: usize| (BPF_LD | BPF_ABS | size, offset as u32, NEXT, NEXT);
    let branch = |test, value, if_true, if_false| (BPF_JMP | test, value, if_true, if_false);
    let choose = |queue: Queue| (BPF_RET, queue as u32, NEXT, NEXT);
    let program = [
        (BPF_LD | BPF_LEN, 0, NEXT, NEXT),
        branch(BPF_JGE, HEADER_BYTES as u32, NEXT, CLIENTS),
        // Loads are big-endian, whereas the header is little-endian.
        load(BPF_W, offset_of!(Header, magic)),
        branch(BPF_JEQ, MAGIC.swap_bytes(), NEXT, CLIENTS),
        load(BPF_B, offset_of!(Header, sender)),
        branch(BPF_JGE, MEMBERS_MAX as u32, CLIENTS, NEXT),
        load(BPF_B, offset_of!(Header, kind)),
        branch(BPF_JEQ, Kind::Message as u32, NEXT, MEMBERS),
        load(BPF_W, offset_of!(Header, round_tag)),
        branch(BPF_JEQ, 0, NEXT, MEMBERS),
        load(BPF_W, offset_of!(Header, round_tag) + 4),
        branch(BPF_JEQ, 0, CLIENTS, MEMBERS),
        choose(Queue::Members),
        choose(Queue::Clients),
    ];
    std::array::from_fn(|at| {
        let (code, k, if_true, if_false) = program[at];
        // A jump is relative to the next instruction.
        let [jt, jf] = [if_true, if_false].map(|target| target.saturating_sub(at as u8 + 1));
        libc::sock_filter { code: code as u16, jt, jf, k }
    })
}
