//! Packets that wait to be handed on, back to back.

/// Memory that is kept for the next ones.
const KEPT_BYTES: usize = 1 << 20;

/// Packets in order, each with a number that says whose it is.
#[derive(Debug, Default)]
pub(crate) struct Packets {
    bytes: Vec<u8>,
    /// Number and end of each.
    packets: Vec<(usize, usize)>,
}

impl Packets {
    /// Appends one.
    pub fn push(&mut self, number: usize, packet: &[u8]) {
        self.push_with(number, |out| out.extend_from_slice(packet));
    }

    /// Appends the packet that `write` appends to its argument.
    pub fn push_with(&mut self, number: usize, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.bytes);
        self.packets.push((number, self.bytes.len()));
    }

    /// Number and bytes of each, in order.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let mut start = 0;
        self.packets.iter().map(move |&(number, end)| {
            let packet = &self.bytes[start..end];
            start = end;
            (number, packet)
        })
    }

    /// How many there are.
    pub fn count(&self) -> usize {
        self.packets.len()
    }

    /// Bytes of all.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }

    /// Forgets all of them.
    pub fn clear(&mut self) {
        self.clear_to(KEPT_BYTES);
    }

    /// Forgets all of them, and keeps at most `capacity` bytes of memory.
    pub fn clear_to(&mut self, capacity: usize) {
        self.bytes.clear();
        self.bytes.shrink_to(capacity);
        self.packets.clear();
    }
}
