//! Reassembly of a command that spans several ops of the log.

use super::COMMAND_BYTES_MAX;
use crate::wire::batch::BatchEntry;

/// Buffer capacity that is retained between commands.
const RETAINED_CAPACITY: usize = 128 << 10;
/// The buffer grows ahead by at most this many announced fragments.
const RESERVED_FRAGMENTS_MAX: u16 = 64;

/// The fragments of the current incomplete command, if any.
///
/// The leader logs a command's fragments consecutively, but a view change can truncate the sequence. The next
/// op is then not the expected fragment, so every replica drops the command, and the client's retry logs it
/// again. This buffer depends only on the applied ops, so it is part of the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Partial {
    pub(crate) client: u64,
    pub(crate) request: u64,
    /// Index of the next expected fragment; 0 if there is no command.
    pub(crate) next_fragment: u16,
    pub(crate) fragment_count: u16,
    pub(crate) command: Vec<u8>,
}

impl Partial {
    /// Processes the next op of the log, and returns the command if it is now complete.
    pub(crate) fn join<'a>(&'a mut self, entry: &BatchEntry<'a>) -> Option<&'a [u8]> {
        if entry.parts == 0 {
            self.drop_command();
            return Some(entry.command);
        }
        if entry.part == 0 {
            self.drop_command();
            (self.client, self.request, self.fragment_count) = (entry.client, entry.request, entry.parts);
        }
        if !self.continues_with(entry) {
            self.drop_command();
            return None;
        }
        if self.command.capacity() - self.command.len() < entry.command.len() {
            // Only the first and the last fragment can be short, so this one predicts the others.
            let fragments = (self.fragment_count - self.next_fragment).min(RESERVED_FRAGMENTS_MAX);
            self.command.reserve(usize::from(fragments) * entry.command.len());
        }
        self.command.extend_from_slice(entry.command);
        self.next_fragment += 1;
        if self.next_fragment < self.fragment_count {
            return None;
        }
        // The caller executes the command, and the next op clears the buffer.
        (self.client, self.request, self.next_fragment, self.fragment_count) = (0, 0, 0, 0);
        Some(&self.command)
    }

    /// Returns whether `entry` is the next fragment of the incomplete command. Any other op drops that command.
    pub(crate) fn continues_with(&self, entry: &BatchEntry<'_>) -> bool {
        // A correct leader never exceeds the limit, but memory must be bounded regardless.
        (entry.client, entry.request, entry.part, entry.parts)
            == (self.client, self.request, self.next_fragment, self.fragment_count)
            && self.command.len() + entry.command.len() <= COMMAND_BYTES_MAX
    }

    /// Returns whether a command is incomplete.
    pub(crate) fn is_waiting(&self) -> bool {
        self.next_fragment > 0
    }

    fn drop_command(&mut self) {
        (self.client, self.request, self.next_fragment, self.fragment_count) = (0, 0, 0, 0);
        self.command.clear();
        if self.command.capacity() > RETAINED_CAPACITY {
            self.command = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fragment(request: u64, part: u16, command: &[u8]) -> BatchEntry<'_> {
        BatchEntry { part, parts: 3, ..BatchEntry::whole(1, request, command) }
    }

    /// Returns the commands that `entries` complete.
    fn join(entries: &[BatchEntry<'_>]) -> Vec<Vec<u8>> {
        let mut partial = Partial::default();
        entries.iter().filter_map(|entry| partial.join(entry).map(<[u8]>::to_vec)).collect()
    }

    #[test]
    fn interrupted_command_is_dropped() {
        let [a, b, c] = [fragment(1, 0, b"a"), fragment(1, 1, b"b"), fragment(1, 2, b"c")];
        let other = BatchEntry::whole(2, 1, b"x");
        assert_eq!(join(&[a, b, c]), [b"abc"]);
        assert_eq!(join(&[a, b, c, c]), [b"abc"]);
        assert_eq!(join(&[a, b, BatchEntry::NO_OP, c]), [b""]);
        assert_eq!(join(&[a, BatchEntry::NO_OP, a, b, c]), [&b""[..], b"abc"]);
        assert_eq!(join(&[a, b, other, c, a, b, c]), [&b"x"[..], b"abc"]);
        assert_eq!(join(&[a, b, a, b, c]), [b"abc"], "a retry");
        assert_eq!(join(&[a, c, b]), [b""; 0], "out of order");
        assert_eq!(join(&[b, c]), [b""; 0], "without a beginning");
        assert_eq!(join(&[a, b, fragment(2, 2, b"c")]), [b""; 0], "of another request");
        assert_eq!(join(&[a, b, BatchEntry { client: 2, ..c }]), [b""; 0], "of another client");
        assert_eq!(join(&[a, b, BatchEntry { parts: 4, ..c }]), [b""; 0], "of another number of parts");
    }

    #[test]
    fn memory_is_bounded() {
        let bytes = vec![7; 60_000];
        let mut partial = Partial::default();
        for number in 0..1000 {
            let entry = BatchEntry { part: number, parts: 1000, ..BatchEntry::whole(1, 1, &bytes) };
            assert_eq!(partial.join(&entry), None);
            assert!(partial.command.len() <= COMMAND_BYTES_MAX);
        }
        assert!(!partial.is_waiting());
    }
}
