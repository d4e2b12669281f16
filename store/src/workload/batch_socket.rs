//! A connected UDP socket that sends and receives many datagrams per system call.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::time::Duration;

use electrode::internal::sys::PORTABLE;
use electrode::internal::sys::socket::{Buffer, MSG_WAITFORONE, mmsghdr, recvmmsg, sendmmsg};
use electrode::internal::udp_offload::{Control, attach_buffer, segment_size, set_gro, set_segment_size};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::BusyPoll;
use electrode_replica::internal::client::is_transient;

/// The most datagrams per system call and per GSO batch.
const BATCH_MAX: usize = 64;
const GSO_BYTES_MAX: usize = 60_000;
/// The size of a receive slot without GRO. It exceeds an MTU of 1500; longer datagrams are truncated and fail to parse.
const DATAGRAM_BYTES: usize = 1536;
/// The size of a receive slot with GRO.
const GRO_BYTES: usize = 1 << 16;

/// The socket and its buffers.
pub struct BatchSocket {
    socket: UdpSocket,
    /// The receive slots, of `slot_bytes` each.
    buffer: Vec<u8>,
    slot_bytes: usize,
    /// The datagrams last received, as ranges of the buffer.
    datagrams: Vec<Range<usize>>,
    headers: Vec<mmsghdr>,
    vectors: Vec<libc::iovec>,
    controls: Vec<Control>,
    /// Cleared if the kernel rejects a GSO batch.
    use_gso: bool,
}

impl BatchSocket {
    /// Receives up to `batch` datagrams per call. `socket` must be connected and blocking, with a read timeout.
    pub fn new(socket: UdpSocket, batch: usize) -> Self {
        let batch = batch.clamp(1, BATCH_MAX);
        // UDP_GRO needs Linux 5.0.
        let slot_bytes = if set_gro(socket.as_raw_fd(), true) { GRO_BYTES } else { DATAGRAM_BYTES };
        Self {
            socket,
            buffer: vec![0; slot_bytes * batch],
            slot_bytes,
            datagrams: Vec::with_capacity(batch),
            headers: Vec::with_capacity(BATCH_MAX),
            vectors: Vec::with_capacity(BATCH_MAX),
            controls: vec![Control::default(); BATCH_MAX],
            use_gso: !PORTABLE,
        }
    }

    /// Creates a socket for values that span many datagrams. It enlarges the receive buffer, which such
    /// bursts would otherwise overflow.
    pub(super) fn for_fragments(socket: UdpSocket) -> Self {
        Buffer::Receive.force(&socket, 16 << 20);
        Self::new(socket, BATCH_MAX)
    }

    /// Disables GSO.
    #[must_use]
    pub fn without_gso(self) -> Self {
        Self { use_gso: false, ..self }
    }

    /// Connects the socket to another peer.
    pub fn connect(&self, peer: SocketAddr) -> io::Result<()> {
        self.socket.connect(peer)
    }

    pub(super) fn udp_socket(&self) -> &UdpSocket {
        &self.socket
    }

    /// See [`is_readable_within`].
    pub fn is_readable_within(&self, time: Duration) -> io::Result<bool> {
        is_readable_within(&self.socket, time)
    }

    /// Waits for datagrams and returns their number. Returns 0 after the read timeout, or if the peer's port is closed.
    pub fn receive(&mut self) -> io::Result<usize> {
        self.receive_with(MSG_WAITFORONE)
    }

    /// Like [`Self::receive`], but [busy-polls](BusyPoll) before it sleeps.
    pub fn receive_busy_polling(&mut self) -> io::Result<usize> {
        let mut busy_poll = None;
        while self.receive_with(libc::MSG_DONTWAIT)? == 0 {
            if !busy_poll.get_or_insert_with(BusyPoll::begin).should_continue() {
                return self.receive();
            }
        }
        Ok(self.datagrams.len())
    }

    fn receive_with(&mut self, flags: libc::c_int) -> io::Result<usize> {
        self.vectors.clear();
        self.vectors.extend(
            self.buffer
                .chunks_mut(self.slot_bytes)
                .map(|slot| libc::iovec { iov_base: slot.as_mut_ptr().cast(), iov_len: slot.len() }),
        );
        self.headers.clear();
        self.headers.extend(self.vectors.chunks_mut(1).map(header_of));
        for (header, control) in self.headers.iter_mut().zip(&mut self.controls) {
            attach_buffer(&mut header.msg_hdr, control);
        }
        self.datagrams.clear();
        // SAFETY: every header points to one iovec and one control buffer, and each iovec to a disjoint part
        // of `buffer`. All of them live in `self`, which is mutably borrowed, and none is resized during the
        // call.
        let received = unsafe {
            recvmmsg(
                self.socket.as_raw_fd(),
                self.headers.as_mut_ptr(),
                self.headers.len() as libc::c_uint,
                flags as _,
                std::ptr::null_mut(),
            )
        };
        if received < 0 {
            let error = io::Error::last_os_error();
            return if is_transient(&error) { Ok(0) } else { Err(error) };
        }
        for (i, header) in self.headers[..received as usize].iter().enumerate() {
            let (from, to) = (i * self.slot_bytes, i * self.slot_bytes + header.msg_len as usize);
            // SAFETY: the header was just received, and its control buffer is in `self`.
            let segment = unsafe { segment_size(&header.msg_hdr) }.unwrap_or(self.slot_bytes).max(1);
            self.datagrams
                .extend((from..to.max(from + 1)).step_by(segment).map(|at| at..to.min(at + segment)));
        }
        Ok(self.datagrams.len())
    }

    /// Datagram `i` of those last received.
    pub fn datagram(&self, i: usize) -> &[u8] {
        &self.buffer[self.datagrams[i].clone()]
    }

    pub(super) fn datagram_mut(&mut self, i: usize) -> &mut [u8] {
        &mut self.buffer[self.datagrams[i].clone()]
    }

    /// Sends all packets, with GSO for consecutive ones of equal length. Packets that the kernel drops are
    /// left to the caller's retries.
    pub fn send<'p>(&mut self, packets: impl Iterator<Item = &'p [u8]>) -> io::Result<()> {
        let mut packets = packets.peekable();
        while packets.peek().is_some() {
            self.vectors.clear();
            self.vectors.extend(packets.by_ref().take(BATCH_MAX).map(|packet| libc::iovec {
                iov_base: packet.as_ptr().cast_mut().cast(),
                iov_len: packet.len(),
            }));
            let mut done = 0;
            while done < self.vectors.len() {
                done += self.send_from(done)?;
            }
        }
        Ok(())
    }

    /// Like [`Self::send`], without GSO.
    pub fn send_without_gso<'p>(&mut self, packets: impl Iterator<Item = &'p [u8]>) -> io::Result<()> {
        let use_gso = std::mem::take(&mut self.use_gso);
        let sent = self.send(packets);
        self.use_gso = use_gso;
        sent
    }

    /// Sends the iovecs from index `from` on, and returns how many were sent or dropped.
    fn send_from(&mut self, from: usize) -> io::Result<usize> {
        self.headers.clear();
        let mut at = from;
        while at < self.vectors.len() {
            let n = if self.use_gso { gso_batch_len(&self.vectors[at..]) } else { 1 };
            let segment = self.vectors[at].iov_len as u16;
            let mut header = header_of(&mut self.vectors[at..at + n]);
            if n > 1 {
                set_segment_size(&mut header.msg_hdr, &mut self.controls[self.headers.len()], segment);
            }
            self.headers.push(header);
            at += n;
        }
        // SAFETY: every header points to iovecs and a control message that live in `self` and are not resized
        // during the call. The kernel only reads the packets that the iovecs point to, and those outlive the
        // caller's loop.
        let sent = unsafe {
            sendmmsg(
                self.socket.as_raw_fd(),
                self.headers.as_mut_ptr(),
                self.headers.len() as libc::c_uint,
                0,
            )
        };
        let packets = |header: &mmsghdr| -> usize { header.msg_hdr.msg_iovlen as _ };
        if sent >= 0 {
            return Ok(self.headers[..(sent as usize).max(1)].iter().map(packets).sum());
        }
        let error = io::Error::last_os_error();
        let first = packets(&self.headers[0]);
        if first > 1 && !is_transient(&error) {
            self.use_gso = false;
            return Ok(0);
        }
        if is_transient(&error) { Ok(first) } else { Err(error) }
    }
}

/// Returns how many packets form one GSO batch: those as long as the first, and optionally one shorter one.
fn gso_batch_len(vectors: &[libc::iovec]) -> usize {
    let segment = vectors[0].iov_len;
    let (mut n, mut bytes) = (1, segment);
    while segment > 0 && n < vectors.len() && (1..=segment).contains(&vectors[n].iov_len) {
        bytes += vectors[n].iov_len;
        if bytes > GSO_BYTES_MAX {
            break;
        }
        n += 1;
        if vectors[n - 1].iov_len < segment {
            break;
        }
    }
    n
}

/// Builds a message header for `vectors`.
fn header_of(vectors: &mut [libc::iovec]) -> mmsghdr {
    // SAFETY: all zero is a valid mmsghdr: null pointers with zero lengths.
    let mut header: mmsghdr = unsafe { std::mem::zeroed() };
    header.msg_hdr.msg_iov = vectors.as_mut_ptr();
    header.msg_hdr.msg_iovlen = vectors.len() as _;
    header
}

/// Waits up to `time` for a datagram or a pending socket error.
pub fn is_readable_within(socket: &UdpSocket, time: Duration) -> io::Result<bool> {
    let time = Timespec::try_from(time).ok();
    match poll(&mut [PollFd::new(socket, PollFlags::IN)], time.as_ref()).map_err(io::Error::from) {
        Err(error) if is_transient(&error) => Ok(false),
        ready => Ok(ready? > 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(batch: usize) -> (BatchSocket, UdpSocket) {
        let (a, b) = (UdpSocket::bind("127.0.0.1:0").unwrap(), UdpSocket::bind("127.0.0.1:0").unwrap());
        a.connect(b.local_addr().unwrap()).unwrap();
        b.connect(a.local_addr().unwrap()).unwrap();
        for socket in [&a, &b] {
            socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        }
        (BatchSocket::new(a, batch), b)
    }

    #[test]
    fn more_packets_than_a_batch_arrive_whole_and_in_order() {
        let (mut socket, peer) = pair(16);
        let packets: Vec<Vec<u8>> = (0..150u8).map(|n| vec![n; usize::from(n) * 2]).collect();
        socket.send(packets.iter().map(Vec::as_slice)).unwrap();
        let mut buffer = [0; 2000];
        for packet in &packets {
            let length = peer.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..length], packet);
            peer.send(&buffer[..length]).unwrap();
        }
        let mut returned = Vec::new();
        while returned.len() < packets.len() {
            let count = socket.receive().unwrap();
            assert!((1..=16).contains(&count));
            returned.extend((0..count).map(|i| socket.datagram(i).to_vec()));
        }
        assert_eq!(returned, packets);
    }

    #[test]
    fn gso_batches_are_split_on_receipt() {
        let (mut socket, peer) = pair(2);
        let mut peer = BatchSocket::new(peer, 2);
        let lengths = [70, 70, 70, 20, 20, 70, 0, 5, 1400, 1400];
        let packets: Vec<Vec<u8>> = (0u8..).zip(lengths).map(|(n, bytes)| vec![n; bytes]).collect();
        socket.send(packets.iter().map(Vec::as_slice)).unwrap();
        let (mut returned, mut calls) = (Vec::new(), 0);
        while returned.len() < packets.len() {
            let count = peer.receive().unwrap();
            returned.extend((0..count).map(|i| peer.datagram(i).to_vec()));
            calls += 1;
        }
        assert_eq!(returned, packets);
        // The batches have 4, 1, 1, 1, 1 and 2 datagrams, and each call receives two batches.
        assert!(PORTABLE || calls <= 3, "{calls}");
    }

    #[test]
    fn timeout_and_closed_port_are_not_errors() {
        let (mut socket, peer) = pair(4);
        assert_eq!(socket.receive().unwrap(), 0);
        drop(peer);
        for _ in 0..4 {
            socket.send([&b"x"[..], b"y"].into_iter()).unwrap();
            assert_eq!(socket.receive().unwrap(), 0);
        }
    }
}
