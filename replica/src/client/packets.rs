//! A queue of packets in one contiguous buffer.

/// The capacity that `clear` retains.
const RETAINED_BYTES: usize = 1 << 20;

/// A sequence of packets, each with a tag such as the recipient's index.
#[derive(Debug, Default)]
pub(crate) struct Packets {
    bytes: Vec<u8>,
    /// The tag and end offset of each packet.
    packets: Vec<(usize, usize)>,
}

impl Packets {
    pub(crate) fn push(&mut self, tag: usize, packet: &[u8]) {
        self.push_with(tag, |out| out.extend_from_slice(packet));
    }

    /// Appends the packet that `write` appends to its argument.
    pub(crate) fn push_with(&mut self, tag: usize, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.bytes);
        self.packets.push((tag, self.bytes.len()));
    }

    /// Returns the tag and bytes of each packet, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let mut start = 0;
        self.packets.iter().map(move |&(tag, end)| {
            let packet = &self.bytes[start..end];
            start = end;
            (tag, packet)
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.clear_to(RETAINED_BYTES);
    }

    /// Removes all packets, and retains at most `capacity` bytes of memory.
    pub(crate) fn clear_to(&mut self, capacity: usize) {
        self.bytes.clear();
        self.bytes.shrink_to(capacity);
        self.packets.clear();
    }
}
