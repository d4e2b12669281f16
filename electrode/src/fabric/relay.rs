//! The thread and the packet sockets with which fault injection and link emulation forward frames.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use socket2::Socket;

use super::FabricError;
use crate::sys::checked;
use crate::sys::socket::set_option;

/// The longest time that a relay may take to notice that it should stop.
pub(super) const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// A thread that forwards frames. Dropping the handle stops and joins the thread.
#[derive(Debug)]
pub(super) struct RelayThread {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl RelayThread {
    pub(crate) fn spawn(
        name: &str,
        run: impl FnOnce(&AtomicBool) + Send + 'static,
    ) -> Result<Self, FabricError> {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::Builder::new().name(name.into()).spawn(move || run(&stopped));
        Ok(Self { stop, thread: Some(thread.map_err(|e| FabricError::kernel("start a thread", e))?) })
    }
}

impl Drop for RelayThread {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Makes a packet socket receive all incoming frames of an interface.
pub(super) fn bind(socket: &Socket, ifindex: u32, buffer_bytes: i32) -> io::Result<()> {
    let fd = socket.as_raw_fd();
    set_option(fd, libc::SOL_PACKET, libc::PACKET_IGNORE_OUTGOING, 1)?;
    set_option(fd, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, buffer_bytes)?;
    // SAFETY: all zeros are a valid `sockaddr_ll`.
    let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
    address.sll_family = libc::AF_PACKET as u16;
    address.sll_protocol = (libc::ETH_P_ALL as u16).to_be();
    address.sll_ifindex = ifindex as libc::c_int;
    // SAFETY: the pointer and the size describe `address`.
    checked(unsafe { libc::bind(fd, (&raw const address).cast(), size_of_val(&address) as _) }).map(drop)
}

/// Waits up to `timeout` for a frame, and returns whether any socket has one.
pub(super) fn wait<'s>(sockets: impl IntoIterator<Item = &'s Socket>, timeout: Duration) -> bool {
    let entry = |socket: &Socket| libc::pollfd { fd: socket.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    let mut entries: Vec<_> = sockets.into_iter().map(entry).collect();
    let timeout = libc::timespec { tv_sec: timeout.as_secs() as _, tv_nsec: timeout.subsec_nanos().into() };
    // SAFETY: the entries and the timeout outlive the call.
    unsafe { libc::ppoll(entries.as_mut_ptr(), entries.len() as _, &raw const timeout, std::ptr::null()) > 0 }
}
