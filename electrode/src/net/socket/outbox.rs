//! The send buffer, which groups queued datagrams into GSO batches and passes them to the kernel.

use std::io;
use std::mem::{self, MaybeUninit};
use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::RawFd;

use super::control::{Control, set_hop_limit, set_segment_size};
use super::gso_backoff::GsoBackoff;
use super::{BATCH, Queue};
use crate::net::raw_addr::RawAddr;
use crate::sys::socket::{mmsghdr, sendmmsg};

/// The maximum size of a GSO batch, which must fit in one UDP datagram before segmentation.
pub(crate) const GSO_BYTES_MAX: usize = 60_000;
/// UDP_MAX_SEGMENTS of older kernels.
const GSO_SEGMENTS_MAX: usize = 64;
/// The hop limit of a datagram for a member's clients' queue. It shares a UDP flow with acks and heartbeats, and GRO would
/// append those to it, so that they would bypass the ingress program and wait behind the clients. GRO merges only
/// packets with equal hop limits, and all others leave with 64 or the host's default.
const CLIENTS_QUEUE_HOP_LIMIT: u8 = 63;

/// A label that controls batching. Adjacent datagrams form a GSO batch only if they are in the same group, other than `None`.
#[derive(Copy, Clone, PartialEq, Eq)]
pub(super) enum GsoGroup {
    None,
    Messages,
    /// An explicit batch, identified by its starting offset in the arena. No other datagram may join it,
    /// because the egress program reads only the first datagram's header.
    Batch(usize),
}

/// A queued datagram: its byte range in the arena, and its destination.
struct Queued {
    bytes: Range<usize>,
    to: RawAddr,
    group: GsoGroup,
    /// The queue in which a member receives it. A batch has only one, because the receiver may steer it as a whole.
    receive_queue: Queue,
    /// Whether only the [main socket](super::port) may send it.
    needs_main: bool,
}

pub(crate) struct Outbox {
    /// The bytes of all staged datagrams, back to back.
    arena: Vec<u8>,
    /// Where each datagram in the arena ends.
    ends: Vec<usize>,
    queue: Vec<Queued>,
    backoff: GsoBackoff,
    /// Datagrams below this index are sent individually, because the kernel refused their batch.
    no_gso_below: usize,
}

impl Outbox {
    pub(crate) fn new() -> Self {
        Self {
            arena: Vec::with_capacity(BATCH * 256),
            ends: Vec::with_capacity(BATCH),
            queue: Vec::with_capacity(BATCH * 4),
            backoff: GsoBackoff::default(),
            no_gso_below: 0,
        }
    }

    pub(crate) fn stage(&mut self, parts: &[&[u8]]) -> Range<usize> {
        let start = self.arena.len();
        for part in parts {
            self.arena.extend_from_slice(part);
        }
        self.ends.push(self.arena.len());
        start..self.arena.len()
    }

    pub(super) fn queue(
        &mut self,
        staged: &Range<usize>,
        to: SocketAddr,
        group: GsoGroup,
        receive_queue: Queue,
    ) {
        let needs_main = to.ip().is_multicast();
        self.queue.push(Queued {
            bytes: staged.clone(),
            to: RawAddr::new(to),
            group,
            receive_queue,
            needs_main,
        });
    }

    pub(crate) fn assign_to_main(&mut self, to: SocketAddr) {
        let to = RawAddr::new(to);
        self.queue.iter_mut().for_each(|queued| queued.needs_main |= queued.to == to);
    }

    pub(crate) fn needs_main(&self, at: usize) -> bool {
        self.queue[at].needs_main
    }

    pub(crate) fn staged_mut(&mut self, staged: &Range<usize>) -> &mut [u8] {
        &mut self.arena[staged.clone()]
    }

    pub(crate) fn each_staged(&mut self, mut f: impl FnMut(&mut [u8])) {
        let mut from = 0;
        for end in &self.ends {
            f(&mut self.arena[from..*end]);
            from = *end;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(crate) fn address(&self, at: usize) -> SocketAddr {
        self.queue[at].to.get()
    }

    pub(crate) fn datagram(&self, at: usize) -> &[u8] {
        &self.arena[self.queue[at].bytes.clone()]
    }

    /// Removes the datagrams at these ascending indexes.
    pub(crate) fn remove(&mut self, indexes: &[usize]) {
        let (mut indexes, mut positions) = (indexes.iter().copied().peekable(), 0..);
        self.queue.retain(|_| positions.next().and_then(|at| indexes.next_if_eq(&at)).is_none());
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SocketAddr, &[u8])> {
        self.queue.iter().map(|queued| (queued.to.get(), &self.arena[queued.bytes.clone()]))
    }

    /// Returns the destination of each packet. A GSO batch counts as one packet.
    pub(crate) fn packets(&self) -> impl Iterator<Item = SocketAddr> {
        let next = |at: &usize| Some(at + self.batch_len(*at)).filter(|next| *next < self.len());
        std::iter::successors((!self.is_empty()).then_some(0), next).map(|at| self.address(at))
    }

    /// See [`BatchSocket::split`](super::BatchSocket::split).
    pub(crate) fn split(
        &mut self,
        other: &mut Self,
        mut assign: impl FnMut(SocketAddr, &mut [u8], &mut [u8]) -> [bool; 2],
    ) {
        self.queue.retain(|queued| {
            let datagram = &mut self.arena[queued.bytes.clone()];
            let copy = other.stage(&[datagram]);
            let [send_original, send_copy] = assign(queued.to.get(), datagram, other.staged_mut(&copy));
            if send_copy {
                other.queue.push(Queued { bytes: copy, ..*queued });
            } else {
                other.ends.pop();
                other.arena.truncate(copy.start);
            }
            send_original
        });
    }

    pub(crate) fn clear(&mut self) {
        self.queue.clear();
        self.arena.clear();
        self.ends.clear();
        self.no_gso_below = 0;
        self.backoff.on_flushed();
    }

    /// Returns the number of datagrams in the GSO batch at index `at`. They are adjacent in the arena, and
    /// have the same destination and length. The last may be shorter.
    pub(crate) fn batch_len(&self, at: usize) -> usize {
        let first = &self.queue[at];
        let segment = first.bytes.len();
        if at < self.no_gso_below
            || first.group == GsoGroup::None
            || segment == 0
            || !self.backoff.allows(&first.to)
        {
            return 1;
        }
        let mut n = 1;
        while n < GSO_SEGMENTS_MAX
            && let Some(next) = self.queue.get(at + n)
            && (next.group, next.receive_queue) == (first.group, first.receive_queue)
            && next.bytes.start == self.queue[at + n - 1].bytes.end
            && (1..=segment).contains(&next.bytes.len())
            && next.bytes.end - first.bytes.start <= GSO_BYTES_MAX
            && next.to == first.to
        {
            n += 1;
            if next.bytes.len() < segment {
                break;
            }
        }
        n
    }

    /// Handles a send error at index `at`. If GSO may be the cause (no checksum offload, a smaller path MTU,
    /// an old kernel), marks the batch for sending individually and returns true.
    pub(crate) fn retry_without_gso(&mut self, at: usize, error: &io::Error) -> bool {
        let n = self.batch_len(at);
        let gso_error = matches!(
            error.raw_os_error(),
            Some(libc::EINVAL | libc::EIO | libc::EMSGSIZE | libc::EOPNOTSUPP)
        );
        if n == 1 || !gso_error {
            return false;
        }
        self.no_gso_below = at + n;
        self.backoff.on_refused(at, self.queue[at].to);
        true
    }

    /// Makes one `sendmmsg` call, from index `from` up to the first datagram for another socket. Returns the number
    /// of datagrams sent.
    pub(crate) fn send_batch(&mut self, fd: RawFd, from: usize) -> io::Result<usize> {
        // Most calls use only a few of the headers, so each is initialised when it is needed.
        let mut messages = [const { MaybeUninit::<mmsghdr>::uninit() }; BATCH];
        let mut parts = [const { MaybeUninit::<(libc::iovec, [Control; 2])>::uninit() }; BATCH];
        let (mut at, mut used, mut datagrams) = (from, 0, [0u8; BATCH]);
        while at < self.queue.len() && used < BATCH && self.needs_main(at) == self.needs_main(from) {
            let n = self.batch_len(at);
            let queued = &self.queue[at];
            let bytes = &self.arena[queued.bytes.start..self.queue[at + n - 1].bytes.end];
            let iov = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
            let (iov, controls) = parts[used].write((iov, Default::default()));
            // SAFETY: an all-zero mmsghdr is valid.
            let header = &mut messages[used].write(unsafe { mem::zeroed() }).msg_hdr;
            header.msg_name = (&raw const queued.to.storage).cast_mut().cast();
            header.msg_namelen = queued.to.bytes;
            header.msg_iov = iov;
            header.msg_iovlen = 1;
            if n > 1 {
                set_segment_size(header, &mut controls[0], queued.bytes.len() as u16);
            }
            if queued.receive_queue == Queue::Clients {
                set_hop_limit(header, controls, queued.to.get().is_ipv6(), CLIENTS_QUEUE_HOP_LIMIT);
            }
            datagrams[used] = n as u8;
            (at, used) = (at + n, used + 1);
        }
        // SAFETY: the first `used` messages point to addresses, iovecs and control messages that live until the call
        // returns; the kernel only reads what they point to.
        let sent = unsafe { sendmmsg(fd, messages.as_mut_ptr().cast(), used as libc::c_uint, 0) };
        if sent < 0 {
            return Err(io::Error::last_os_error());
        }
        let count = datagrams[..sent as usize].iter().map(|n| usize::from(*n)).sum();
        self.backoff.on_sent(from, from + count);
        Ok(count)
    }

    /// Sends datagram number `at`.
    pub(crate) fn send_one(&self, fd: RawFd, at: usize) -> io::Result<usize> {
        let queued = &self.queue[at];
        let bytes = &self.arena[queued.bytes.clone()];
        // SAFETY: pointers and lengths describe live buffers.
        let sent = unsafe {
            libc::sendto(
                fd,
                bytes.as_ptr().cast(),
                bytes.len(),
                0,
                (&raw const queued.to.storage).cast(),
                queued.to.bytes,
            )
        };
        if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(1) }
    }
}
