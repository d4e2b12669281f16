//! GSO batches (UDP_SEGMENT; F12): several Prepares cross the stack and the broadcast program as one packet.
//!
//! The device splits a batch into segments of equal length, so shorter Prepares are padded. Prepares are
//! buffered here until the batch's segment length is known.

use std::collections::BTreeMap;
use std::ops::Range;

use zerocopy::IntoBytes;

use super::{BURST_MAX, Endpoint, Round};
use crate::abi::{
    EPOCH_HEADER_TAG, EPOCH_SOCKET_REPLY, FLAG_ACK_LATER, FLAG_PADDED, GSO_SEGMENTS_MAX, HEADER_BYTES,
    Header, JUMBO_MTU,
};
use crate::auth::PREPARE_OVERHEAD_BYTES;
use crate::config::{Backend, Hook, UdpSend};
use crate::net::socket::GSO_BYTES_MAX;
use crate::types::{OpNumber, ReplicaSet};

/// At most a quarter of a datagram is padding.
const PADDING_DIVISOR: usize = 4;
static PADDING: [u8; JUMBO_MTU / PADDING_DIVISOR] = [0; JUMBO_MTU / PADDING_DIVISOR];

/// Before a follower's kernel shortens a packet to an ack, it copies the whole packet. From this many payload bytes,
/// that costs more than another send, so the Prepare that gets the ack is sent as a packet of its own.
const LARGE_BATCH_BYTES: usize = 16 * 1024;
/// Large batches share an ack until they add up to this, as TCP's segments do with GRO.
const LARGE_BURST_BYTES: usize = 64 * 1024;

/// A header and its payload.
pub(super) type Datagram<'a> = (Header, &'a [u8]);

/// Returns the length of the longest payload.
pub(super) fn max_payload_len(datagrams: &[Datagram<'_>]) -> usize {
    datagrams.iter().map(|(_, payload)| payload.len()).max().unwrap_or(0)
}

/// The location of one datagram, or of a whole GSO batch, in the socket's send buffer.
pub(super) struct Packet {
    pub all: Range<usize>,
    /// The length of every datagram except the last.
    pub segment_len: usize,
    pub last: Range<usize>,
}

/// One Prepare of a GSO batch.
#[derive(Debug)]
struct Segment {
    round: Round,
    header: Header,
    payload: Range<usize>,
}

/// The GSO batch being built, and the peers to which earlier batches could not be sent.
#[derive(Debug, Default)]
pub(super) struct GsoBatch {
    is_on: bool,
    segments: Vec<Segment>,
    payloads: Vec<u8>,
    /// The rounds in queued broadcasts, as `(first round of its GSO batch, round)`. A round is identified by its last op.
    in_templates: Vec<(OpNumber, OpNumber)>,
    /// The peers that missed each round, until the caller takes them.
    missed: BTreeMap<OpNumber, ReplicaSet>,
}

impl GsoBatch {
    fn max_payload_len(&self) -> usize {
        self.segments.iter().map(|segment| segment.payload.len()).max().unwrap_or(0)
    }

    /// Returns whether a round with a payload of `bytes` can be appended. The last segment needs no padding.
    fn accepts(&self, round: &Round, bytes: usize) -> bool {
        let Some(Segment { round: previous, .. }) = self.segments.last() else { return true };
        let segment_len = HEADER_BYTES + self.max_payload_len().max(bytes);
        (previous.last.next(), previous.targets) == (round.first, round.targets)
            && self.segments.len() < GSO_SEGMENTS_MAX.min(GSO_BYTES_MAX / segment_len)
            && self.segments.iter().all(|segment| {
                segment_len - HEADER_BYTES - segment.payload.len() <= segment_len / PADDING_DIVISOR
            })
    }
}

/// # Tuning the send path
///
/// These calls are optional. They lower the cost of a burst of broadcasts, repair a broadcast sooner, or pace
/// large transfers.
impl Endpoint {
    /// Returns whether this endpoint can receive GSO batches of Prepares on its fast path. This is false only
    /// with generic XDP, which cannot see segment boundaries. The leader must know this of every follower
    /// before it calls [`Endpoint::set_gso`].
    #[doc(alias = "GSO", alias = "GRO")]
    pub fn supports_gso(&self) -> bool {
        self.choice.hook != Hook::XdpGeneric.name()
    }

    /// Enables or disables GSO: Prepares of similar length that are queued together are sent as one packet,
    /// which the device segments. A batch costs little more than one Prepare.
    ///
    /// Enable it only if all followers [support it](Endpoint::supports_gso). Others
    /// may lose Prepares of a batch, which must then be [resent](Endpoint::resend).
    #[doc(alias = "GSO")]
    pub fn set_gso(&mut self, enabled: bool) {
        self.sender.gso.is_on = enabled && self.config.backend != Backend::Udp(UdpSend::Sendto);
    }

    /// Adds a Prepare to the GSO batch, and encrypts it there. Returns `false` if it is not eligible.
    pub(super) fn add_to_gso_batch(&mut self, round: &Round, payload: &[u8]) -> bool {
        let bytes = payload.len() + self.encryption.for_members().map_or(0, |_| PREPARE_OVERHEAD_BYTES);
        // An independent round needs its own ack, but only a batch's last Prepare gets one.
        if !self.sender.gso.is_on || round.independent || bytes > self.path_payload_bytes() {
            return false;
        }
        if !self.sender.gso.accepts(round, bytes) {
            self.queue_segments(true);
        }
        let mut header = self.prepare_header(round, payload);
        let GsoBatch { segments, payloads, .. } = &mut self.sender.gso;
        match self.encryption.for_members() {
            Some(cipher) => cipher.encrypt_prepare(&mut header, payload, payloads),
            None => payloads.extend_from_slice(payload),
        }
        segments.push(Segment { round: *round, header, payload: payloads.len() - bytes..payloads.len() });
        assert!(segments.len() <= GSO_SEGMENTS_MAX, "F12: a GSO batch has too many segments");
        true
    }

    /// Queues the pending batch. Call this before queueing anything else, to preserve the order.
    #[inline]
    pub(crate) fn queue_gso_batch(&mut self) {
        if !self.sender.gso.segments.is_empty() {
            self.queue_segments(false);
        }
    }

    /// Queues the pending batch, which is not empty. `more_follow` tells whether another batch has begun.
    fn queue_segments(&mut self, more_follow: bool) {
        // With batching, most GSO batches hold one Prepare, and filling the array for a whole one is a waste.
        match self.sender.gso.segments.len() {
            1 => self.queue_up_to::<1>(more_follow),
            _ => self.queue_up_to::<GSO_SEGMENTS_MAX>(more_follow),
        }
    }

    #[inline(never)]
    fn queue_up_to<const MAX: usize>(&mut self, more_follow: bool) {
        let mut batch = std::mem::take(&mut self.sender.gso);
        let prepares: [Datagram<'_>; MAX] = std::array::from_fn(|nth| {
            let segment = batch.segments.get(nth).unwrap_or(&batch.segments[0]);
            (segment.header, &batch.payloads[segment.payload.clone()])
        });
        let (count, bytes) = (batch.segments.len(), batch.payloads.len());
        self.sender.has_large_batch |= bytes >= LARGE_BATCH_BYTES;
        let is_large = bytes >= LARGE_BATCH_BYTES
            && self.acks_in_kernel()
            && !self.uses_header_tag(&batch.segments[0].header, batch.segments[0].round.targets);
        let weight = if is_large { (bytes * BURST_MAX).div_ceil(LARGE_BURST_BYTES) } else { count };
        let per_packet = if batch.max_payload_len() > self.path_payload_bytes() {
            // The path MTU has shrunk since the Prepares were added.
            1
        } else if is_large && !(more_follow && weight < self.sender.room_in_burst()) {
            count - 1
        } else {
            count
        };
        for (segments, prepares) in batch.segments.chunks(per_packet).zip(prepares.chunks(per_packet)) {
            let (first, last) = (segments[0].round, segments[segments.len() - 1].round.last);
            // The batch counts towards its burst only at its end, so that its packets share one ack.
            let weight = if last == batch.segments[count - 1].round.last { weight } else { 0 };
            if self.queue_prepares(&Round { last, ..first }, &prepares[..segments.len()], weight)
                && segments.len() > 1
            {
                batch.in_templates.extend(segments.iter().map(|segment| (first.last, segment.round.last)));
            }
        }
        batch.segments.clear();
        batch.payloads.clear();
        self.sender.gso = batch;
    }

    /// Collects the peers that the flushed batches missed (L7). The egress program records them only for a batch's first Prepare.
    pub(super) fn collect_missed(&mut self) {
        let GsoBatch { in_templates, missed, .. } = &mut self.sender.gso;
        let mut peers = ReplicaSet::EMPTY;
        for (first, op) in in_templates.drain(..) {
            if op == first {
                peers = self.fast_path.take_missed(first);
            }
            if !peers.is_empty() {
                missed.insert(op, peers);
            }
        }
        // Bound the memory use in case the caller never calls `take_missed`.
        while missed.len() > self.config.quorum_window as usize {
            missed.pop_first();
        }
    }

    /// Returns whether this is an encrypted Prepare that the targets are to authenticate in user space (E4).
    fn uses_header_tag(&self, header: &Header, targets: ReplicaSet) -> bool {
        header.leader_epoch().marks_encrypted()
            && self.encryption.header_tags.suit_prepares(targets, self.sender.has_large_batch)
    }

    /// Stages one datagram, or those of a GSO batch, for these targets, and counts them as sent.
    pub(super) fn stage_packet(
        &mut self,
        datagrams: &[Datagram<'_>],
        targets: ReplicaSet,
        wants_socket_reply: bool,
    ) -> Packet {
        let (longest, mut start, mut last) = (max_payload_len(datagrams), None, 0..0);
        for (nth, (header, payload)) in (1..).zip(datagrams) {
            let mut header = Header { targets: targets.mask().into(), ..*header };
            if wants_socket_reply {
                header.leader_epoch |= EPOCH_SOCKET_REPLY;
            }
            if self.uses_header_tag(&header, targets) {
                header.leader_epoch |= EPOCH_HEADER_TAG;
            }
            let mut padding = &PADDING[..0];
            if nth < datagrams.len() {
                padding = &PADDING[..longest - payload.len()];
                header.flags |= FLAG_ACK_LATER | if padding.is_empty() { 0 } else { FLAG_PADDED };
            }
            last = self.socket.stage(&[header.as_bytes(), payload, padding]);
            start.get_or_insert(last.start);
            self.count_sent(&header, targets);
        }
        Packet { all: start.unwrap_or(0)..last.end, segment_len: HEADER_BYTES + longest, last }
    }

    /// Returns the peers that the broadcast of the round ending at `op` missed (L7). Each is reported once.
    pub fn take_missed(&mut self, op: OpNumber) -> ReplicaSet {
        self.sender.gso.missed.remove(&op).unwrap_or_else(|| self.fast_path.take_missed(op))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::EndpointConfig;
    use crate::types::{ReplicaId, View};

    #[test]
    fn single_member_group_retains_no_batches() {
        let free = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let mut config = EndpointConfig::new(vec![free], ReplicaId(0));
        config.backend = Backend::Udp(UdpSend::Mmsg);
        let mut endpoint = Endpoint::open(config).unwrap();
        endpoint.gate().lead(View(0), OpNumber(0)).unwrap();
        endpoint.set_gso(true);
        for op in (1..=3).map(OpNumber) {
            endpoint.elec_broadcast(&Round::majority(1, ReplicaId(0), op..=op, OpNumber(0)), b"op").unwrap();
        }
        assert_eq!(endpoint.sender.gso.segments.len(), 3);
        endpoint.flush().unwrap();
        assert!(endpoint.sender.gso.segments.is_empty() && endpoint.sender.gso.in_templates.is_empty());
    }
}
