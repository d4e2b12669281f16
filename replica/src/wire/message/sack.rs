//! Selective acks for the fragments of a command. They travel as a [`Fragment`] from the leader.

use std::ops::Range;

use bytes::BufMut;
use electrode::types::ReplicaId;

use super::Fragment;

/// The byte ranges of a command that the leader has received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sack {
    /// The cumulative ack: all bytes before this offset have arrived.
    pub received: u32,
    /// Up to four later ranges that have arrived. Unused entries are empty.
    pub ranges: [Range<u32>; 4],
}

impl Sack {
    /// A flag in [`Fragment::attempt`]. It marks the fragments of a command and their acks.
    pub(crate) const FLAG: u16 = 1 << 15;
    pub(crate) const BYTES: usize = 37;

    /// Returns the sender and the ack, if the fragment is one.
    pub(crate) fn parse(fragment: &Fragment<'_>) -> Option<(ReplicaId, Self)> {
        let bytes: &[u8; Self::BYTES] =
            fragment.bytes.try_into().ok().filter(|_| fragment.attempt == Self::FLAG)?;
        let word = |index: usize| u32::from_le_bytes(std::array::from_fn(|byte| bytes[1 + 4 * index + byte]));
        let ranges = std::array::from_fn(|index| word(1 + 2 * index)..word(2 + 2 * index));
        Some((ReplicaId(bytes[0]), Self { received: word(0), ranges }))
    }

    /// Appends the ack for a request.
    pub(crate) fn encode(&self, sender: ReplicaId, (client, request): (u64, u64), out: &mut impl BufMut) {
        let mut bytes = [0; Self::BYTES];
        let mut rest = &mut bytes[..];
        rest.put_u8(sender.0);
        rest.put_u32_le(self.received);
        self.ranges.iter().flat_map(|range| [range.start, range.end]).for_each(|word| rest.put_u32_le(word));
        let total_bytes = Self::BYTES as u32;
        // An ack is not itself acknowledged, so `asks` is false.
        Fragment { client, request, attempt: Self::FLAG, total_bytes, offset: 0, asks: false, bytes: &bytes }
            .encode(out);
    }
}
