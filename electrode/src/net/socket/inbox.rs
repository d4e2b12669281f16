//! The receive buffers, which one `recvmmsg` fills.

use std::io;
use std::mem;
use std::net::{Ipv6Addr, SocketAddr};
use std::os::fd::RawFd;

use zerocopy::FromBytes;

use super::control::{self, Control};
use super::{BATCH, DATAGRAM_BYTES_MAX, Transport};
use crate::abi::{HEADER_BYTES, Header, MAGIC};
use crate::net::raw_addr::RawAddr;
use crate::sys::socket::{mmsghdr, recvmmsg};

/// The maximum size of a GRO batch.
const GRO_BYTES_MAX: usize = 65_536;
/// Padding between buffers. At a power-of-two stride, their first bytes would all map to the same cache sets.
const PADDING_BYTES: usize = 192;

/// The location of a datagram within a received message.
#[derive(Copy, Clone)]
struct Segment {
    message: usize,
    offset: usize,
    bytes: usize,
}

/// The datagrams of one receive call. The ring can be moved out of the socket, so that the caller can read it
/// while queueing responses.
#[derive(Default)]
pub(crate) struct Ring {
    buffers: Vec<u8>,
    buffer_bytes: usize,
    sources: Vec<RawAddr>,
    segments: Vec<Segment>,
    headers: Headers,
}

/// The arguments of `recvmmsg`. They are kept between calls, because most calls use only a few of them.
#[derive(Default)]
struct Headers {
    messages: Vec<mmsghdr>,
    parts: Vec<(libc::iovec, Control)>,
    /// The number of messages that must be set up before the next call.
    used: usize,
}

// SAFETY: the pointers lead to heap memory of the same ring, and only its receive calls follow them.
unsafe impl Send for Headers {}

/// The result of a receive call.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Received {
    pub datagrams: usize,
    /// Whether the ring was filled, so that more may be pending.
    pub more: bool,
}

impl Ring {
    pub(crate) fn new(gro: bool) -> Self {
        let buffer_bytes = if gro { GRO_BYTES_MAX } else { DATAGRAM_BYTES_MAX };
        Self {
            // The kernel supplies zeroed pages on first use, so the unused part of each buffer takes no memory.
            buffers: vec![0; BATCH * (buffer_bytes + PADDING_BYTES)],
            buffer_bytes,
            sources: vec![RawAddr::new((Ipv6Addr::UNSPECIFIED, 0).into()); BATCH],
            segments: Vec::with_capacity(BATCH),
            // SAFETY: all-zero headers, iovecs and control buffers are valid.
            headers: unsafe {
                Headers {
                    messages: vec![mem::zeroed(); BATCH],
                    parts: vec![mem::zeroed(); BATCH],
                    used: BATCH,
                }
            },
        }
    }

    /// Returns datagram `i` and its source address. An oversized datagram is returned as empty.
    pub(crate) fn datagram(&self, i: usize) -> (&[u8], SocketAddr) {
        let Segment { message, offset, bytes } = self.segments[i];
        let start = message * (self.buffer_bytes + PADDING_BYTES) + offset;
        (&self.buffers[start..start + bytes], self.sources[message].get())
    }

    pub(crate) fn has_gro(&self) -> bool {
        self.buffer_bytes > DATAGRAM_BYTES_MAX
    }

    pub(crate) fn len(&self) -> usize {
        self.segments.len()
    }

    /// Returns the number of runs with one source among the first `messages`.
    pub(crate) fn source_runs(&self, messages: usize) -> usize {
        self.sources[..messages].chunk_by(PartialEq::eq).count()
    }

    fn buffer(&mut self, message: usize) -> &mut [u8] {
        let start = message * (self.buffer_bytes + PADDING_BYTES);
        &mut self.buffers[start..start + self.buffer_bytes]
    }

    pub(crate) fn receive_simulated(&mut self, transport: &mut dyn Transport, max: usize) {
        self.segments.clear();
        while self.segments.len() < max
            && let message = self.segments.len()
            && let Some((bytes, from)) = transport.receive(self.buffer(message))
        {
            self.sources[message] = RawAddr::new(from);
            self.segments.push(Segment { message, offset: 0, bytes });
        }
    }

    fn prepare_headers(&mut self) {
        let gro = self.has_gro();
        for i in 0..mem::take(&mut self.headers.used) {
            let buffer =
                libc::iovec { iov_base: self.buffer(i).as_mut_ptr().cast(), iov_len: self.buffer_bytes };
            let (header, (iov, control)) =
                (&mut self.headers.messages[i].msg_hdr, &mut self.headers.parts[i]);
            *iov = buffer;
            header.msg_name = (&raw mut self.sources[i].storage).cast();
            header.msg_namelen = mem::size_of::<libc::sockaddr_in6>() as libc::socklen_t;
            (header.msg_iov, header.msg_iovlen) = (iov, 1);
            if gro {
                control::attach_buffer(header, control);
            }
        }
    }

    /// Receives up to `MAX` messages without blocking. Returns the number of messages, and the number of
    /// oversized datagrams in them.
    pub(crate) fn receive<const MAX: usize>(
        &mut self,
        fd: RawFd,
        has_batches: bool,
    ) -> io::Result<(usize, u64)> {
        self.segments.clear();
        let gro = self.has_gro();
        self.prepare_headers();
        // SAFETY: all `MAX` headers point to buffers, addresses and control buffers that outlive the call.
        let received = unsafe {
            recvmmsg(
                fd,
                self.headers.messages[..MAX].as_mut_ptr(),
                MAX as libc::c_uint,
                libc::MSG_DONTWAIT as _,
                std::ptr::null_mut(),
            )
        };
        if received < 0 {
            return Err(io::Error::last_os_error());
        }
        let mut oversized = 0;
        self.headers.used = received as usize;
        for i in 0..self.headers.used {
            let message = self.headers.messages[i];
            let bytes = message.msg_len as usize;
            let truncated = message.msg_hdr.msg_flags & libc::MSG_TRUNC != 0;
            // SAFETY: the header was just received, and its control buffer is in `parts`.
            let segment = if gro { unsafe { control::segment_size(&message.msg_hdr) } } else { None };
            let segment =
                segment.or_else(|| infer_segment_size(self.buffer(i).get(..bytes).filter(|_| has_batches)?));
            self.sources[i].bytes = message.msg_hdr.msg_namelen;
            oversized += self.split(i, bytes, segment.unwrap_or(bytes), truncated);
        }
        Ok((received as usize, oversized))
    }

    /// Splits a message into datagrams of `segment` bytes, of which the last may be shorter. Oversized ones
    /// are recorded as empty, and their number is returned.
    fn split(&mut self, message: usize, bytes: usize, segment: usize, truncated: bool) -> u64 {
        let count = bytes.div_ceil(segment.max(1)).max(1);
        let mut oversized = 0;
        for n in 0..count {
            let offset = n * segment;
            let bytes = segment.min(bytes - offset);
            let too_large = truncated || bytes > DATAGRAM_BYTES_MAX;
            oversized += u64::from(too_large);
            self.segments.push(Segment { message, offset, bytes: if too_large { 0 } else { bytes } });
        }
        oversized
    }
}

/// Returns the length of a message's first datagram, if another follows it. The kernel does not report the segment size
/// of a batch that was queued when UDP_GRO was turned off.
fn infer_segment_size(message: &[u8]) -> Option<usize> {
    let (header, _) = Header::ref_from_prefix(message).ok()?;
    let bytes = HEADER_BYTES + usize::from(header.payload_bytes.get());
    message.get(bytes..)?.starts_with(&MAGIC.to_le_bytes()).then_some(bytes)
}
