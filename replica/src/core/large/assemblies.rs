//! Reassembly of fragmented requests at the leader.

use std::collections::BTreeMap;

use super::COMMAND_BYTES_MAX;
use super::session_cache::{Limits, SessionCache, Size};
use crate::wire::message::{Fragment, READ, Sack};

/// Large enough that the connections of a front end do not evict each other.
const LIMITS: Limits = Limits { entries: 256, bytes: 64 << 20, idle_ns: 10_000_000_000 };
/// The most out-of-order byte runs per request.
const RUNS_MAX: usize = 512;

#[derive(Debug, Default)]
struct Assembly {
    total_bytes: usize,
    bytes: Vec<u8>,
    /// Disjoint out-of-order runs, by offset.
    early: BTreeMap<usize, Vec<u8>>,
    early_bytes: usize,
}

impl Size for Assembly {
    fn size(&self) -> usize {
        self.bytes.len() + self.early_bytes
    }
}

impl Assembly {
    /// Appends the bytes that extend the contiguous prefix.
    fn extend(&mut self, offset: usize, bytes: &[u8]) {
        let received = self.bytes.len();
        if let Some(more) = received.checked_sub(offset).and_then(|known| bytes.get(known..)) {
            // Allocate at most twice what has arrived, and never more than the announced total.
            if self.bytes.capacity() < received + more.len() {
                self.bytes.reserve_exact(received.clamp(more.len(), self.total_bytes - received));
            }
            self.bytes.extend_from_slice(more);
        }
    }

    /// Keeps a fragment behind a gap. The command's last byte is never kept: a client concludes that its write was not applied if every
    /// copy of that byte was rejected, so no other fragment may complete the command.
    fn keep_early(&mut self, offset: usize, bytes: &[u8]) {
        let limit = self.early.range(offset + 1..).next().map_or(self.total_bytes - 1, |(next, _)| *next);
        let bytes = &bytes[..bytes.len().min(limit.saturating_sub(offset))];
        if let Some((start, run)) = self.early.range_mut(..=offset).next_back()
            && let Some(known) = (start + run.len()).checked_sub(offset)
        {
            let more = bytes.get(known..).unwrap_or_default();
            run.extend_from_slice(more);
            self.early_bytes += more.len();
        } else if !bytes.is_empty() && self.early.len() < RUNS_MAX {
            self.early.insert(offset, bytes.to_vec());
            self.early_bytes += bytes.len();
        }
    }

    fn merge_early(&mut self) {
        while let Some(first) = self.early.first_entry().filter(|first| *first.key() <= self.bytes.len()) {
            let (offset, run) = first.remove_entry();
            self.early_bytes -= run.len();
            self.extend(offset, &run);
        }
    }
}

/// Incomplete requests, one per session. They are local to the leader and may be dropped at any time.
#[derive(Debug)]
pub struct Assemblies(SessionCache<Assembly>);

/// The state of a request after adding a fragment.
#[derive(Debug, PartialEq, Eq)]
pub enum Added {
    /// The length of the contiguous prefix, which is the offset of the next fragment.
    Have(u32),
    /// The complete request, removed from the buffer.
    Whole(Vec<u8>),
}

impl Default for Assemblies {
    fn default() -> Self {
        Self(SessionCache::new(LIMITS))
    }
}

impl Assemblies {
    /// Adds a fragment, unless its session has a newer request. One behind a gap is kept only if its sender uses selective acks.
    pub fn add(&mut self, now: u64, fragment: &Fragment<'_>) -> Added {
        let total_bytes = fragment.total_bytes as usize;
        debug_assert!(total_bytes <= COMMAND_BYTES_MAX, "the leader checks the length");
        if self.0.request(fragment.client).is_some_and(|held| is_older(fragment.request, held)) {
            return Added::Have(0);
        }
        let offset = fragment.offset as usize;
        let keeps_early = fragment.attempt & Sack::FLAG != 0 && offset + 1 < total_bytes;
        let known = self.0.get(now, fragment.client, fragment.request);
        if known.is_none_or(|assembly| assembly.total_bytes != total_bytes) {
            if offset > 0 && !keeps_early {
                return Added::Have(0);
            }
            self.0.insert(
                now,
                fragment.client,
                fragment.request,
                Assembly { total_bytes, ..Assembly::default() },
            );
        }
        let received = self.0.grow(fragment.client, fragment.bytes.len(), |assembly| {
            if offset <= assembly.bytes.len() {
                assembly.extend(offset, fragment.bytes);
                assembly.merge_early();
            } else if keeps_early {
                assembly.keep_early(offset, fragment.bytes);
            }
            assembly.bytes.len()
        });
        let received = received.unwrap_or(0);
        if received < total_bytes {
            return Added::Have(received as u32);
        }
        let whole = self.0.remove(fragment.client).expect("the entry exists");
        Added::Whole(whole.bytes)
    }

    /// The ack for a fragment that was just added. It lists the fragment's run and the nearest ones before it.
    pub(crate) fn sack(&mut self, now: u64, fragment: &Fragment<'_>, received: u32) -> Sack {
        let mut sack = Sack { received, ..Sack::default() };
        if let Some(assembly) = self.0.get(now, fragment.client, fragment.request) {
            let runs = assembly.early.range(..fragment.offset as usize + fragment.bytes.len()).rev();
            for (range, (start, run)) in sack.ranges.iter_mut().zip(runs) {
                *range = *start as u32..(start + run.len()) as u32;
            }
        }
        sack
    }

    /// Buffers a complete request that could not be admitted, until the client resends its last fragment.
    pub fn put_back(&mut self, now: u64, client: u64, request: u64, mut bytes: Vec<u8>) {
        let total_bytes = bytes.len();
        // Drop the last byte, so that the retransmission completes the request again.
        bytes.truncate(total_bytes.saturating_sub(1));
        self.0.insert(now, client, request, Assembly { total_bytes, bytes, ..Assembly::default() });
    }

    /// Discards the fragments of a request.
    pub fn forget(&mut self, client: u64, request: u64) {
        if self.0.request(client) == Some(request) {
            self.0.remove(client);
        }
    }

    /// Discards idle requests.
    pub fn expire(&mut self, now: u64) {
        self.0.expire(now);
    }

    /// Returns the number of buffered bytes.
    pub fn bytes(&self) -> usize {
        self.0.bytes()
    }

    /// Returns the number of incomplete requests.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether no request is buffered.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Returns whether `request` is known to precede `than`. Reads and writes are numbered separately, so a read
/// and a write are unordered.
fn is_older(request: u64, than: u64) -> bool {
    request & READ == than & READ && request < than
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn fragment(client: u64, request: u64, total_bytes: u32, offset: u32, bytes: &[u8]) -> Fragment<'_> {
        Fragment { client, request, attempt: 1, total_bytes, offset, asks: true, bytes }
    }

    #[test]
    fn accepts_only_contiguous_fragments() {
        let mut assemblies = Assemblies::default();
        assert_eq!(
            assemblies.add(0, &fragment(1, 1, 6, 2, b"cd")),
            Added::Have(0),
            "the first fragment is missing"
        );
        assert!(assemblies.is_empty());
        assert_eq!(assemblies.add(0, &fragment(1, 1, 6, 0, b"ab")), Added::Have(2));
        assert_eq!(assemblies.add(0, &fragment(1, 1, 6, 0, b"ab")), Added::Have(2), "twice");
        assert_eq!(assemblies.add(0, &fragment(1, 1, 6, 4, b"ef")), Added::Have(2), "one is missing");
        assert_eq!(assemblies.add(0, &fragment(1, 1, 7, 2, b"cd")), Added::Have(0), "another length");
        assert_eq!(assemblies.add(0, &fragment(1, 2, 6, 2, b"cd")), Added::Have(0), "another request");
        assert_eq!(assemblies.add(0, &fragment(2, 1, 6, 2, b"cd")), Added::Have(0), "another session");
        assert_eq!(assemblies.add(0, &fragment(1, 1, 6, 2, b"cd")), Added::Have(4));
        assert_eq!(assemblies.add(0, &fragment(1, 1, 6, 4, b"ef")), Added::Whole(b"abcdef".to_vec()));
        assert!(assemblies.is_empty());
        assert_eq!(assemblies.0.bytes(), 0);

        assert_eq!(assemblies.add(0, &fragment(1, 1, 6, 0, b"ab")), Added::Have(2));
        assert_eq!(
            assemblies.add(0, &fragment(1, 2, 2, 0, b"xy")),
            Added::Whole(b"xy".to_vec()),
            "a newer request replaces it"
        );
        assert_eq!(assemblies.0.bytes(), 0);
    }

    #[test]
    fn last_fragment_completes_postponed_request() {
        let mut assemblies = Assemblies::default();
        assemblies.put_back(0, 1, 1, b"abcdef".to_vec());
        assert_eq!(assemblies.add(0, &fragment(1, 1, 6, 3, b"def")), Added::Whole(b"abcdef".to_vec()));
        assert_eq!(assemblies.0.bytes(), 0);
    }

    #[test]
    fn evicts_lru_and_expires_idle() {
        let mut assemblies = Assemblies::default();
        for client in 0..LIMITS.entries as u64 {
            assemblies.add(client, &fragment(client, 1, 4, 0, b"ab"));
        }
        // Client 0 is active again, so client 1 is evicted.
        assert_eq!(assemblies.add(1000, &fragment(0, 1, 4, 2, b"c")), Added::Have(3));
        assemblies.add(1001, &fragment(1000, 1, 4, 0, b"ab"));
        assert_eq!(assemblies.len(), LIMITS.entries);
        assert_eq!(assemblies.add(1002, &fragment(1, 1, 4, 2, b"c")), Added::Have(0));
        assert_eq!(assemblies.add(1002, &fragment(0, 1, 4, 3, b"d")), Added::Whole(b"abcd".to_vec()));
        assemblies.expire(LIMITS.idle_ns + 10);
        assert_eq!(assemblies.len(), LIMITS.entries - 1 - 9, "clients 2 to 10 have expired");
        assemblies.expire(2 * LIMITS.idle_ns);
        assert_eq!((assemblies.len(), assemblies.0.bytes()), (0, 0));
    }

    #[test]
    fn memory_is_bounded() {
        let mut assemblies = Assemblies::default();
        let bytes = vec![7; 60_000];
        for round in 0..17 {
            for client in 0..300 {
                let total = COMMAND_BYTES_MAX as u32;
                assemblies.add(round, &fragment(client, 1, total, round as u32 * 60_000, &bytes));
            }
            let capacity: usize = assemblies.0.values().map(|a| a.bytes.capacity()).sum();
            assert!(assemblies.len() <= LIMITS.entries && capacity <= 2 * LIMITS.bytes);
            assert!(assemblies.0.bytes() <= LIMITS.bytes);
        }
    }

    #[test]
    fn older_request_does_not_replace_newer() {
        let mut assemblies = Assemblies::default();
        assert_eq!(assemblies.add(0, &fragment(1, 8, 6, 0, b"ab")), Added::Have(2));
        assert_eq!(assemblies.add(0, &fragment(1, 7, 9, 0, b"xyz")), Added::Have(0), "a late copy");
        assemblies.forget(1, 7);
        assert_eq!(assemblies.add(0, &fragment(1, 8, 6, 2, b"cd")), Added::Have(4));
        // Reads and writes are numbered separately, so either replaces the other.
        assert_eq!(assemblies.add(0, &fragment(1, READ | 3, 6, 0, b"ab")), Added::Have(2));
        assert_eq!(assemblies.add(0, &fragment(1, READ | 2, 6, 0, b"ab")), Added::Have(0));
        assert_eq!(assemblies.add(0, &fragment(1, 9, 6, 0, b"a")), Added::Have(1));
        assemblies.forget(1, 9);
        assert!(assemblies.is_empty());
    }

    #[test]
    fn concurrent_clients_do_not_evict_each_other() {
        let mut assemblies = Assemblies::default();
        let bytes = vec![7; 1000];
        for offset in (0..9000).step_by(1000) {
            for client in 0..256 {
                assert_eq!(
                    assemblies.add(offset, &fragment(client, 1, 10_000, offset as u32, &bytes)),
                    Added::Have(offset as u32 + 1000)
                );
            }
        }
        for client in 0..256 {
            let whole = assemblies.add(9000, &fragment(client, 1, 10_000, 9000, &bytes));
            assert!(matches!(whole, Added::Whole(whole) if whole.len() == 10_000));
        }
    }

    proptest! {
        #[test]
        fn reassembles_despite_loss_duplication_and_reordering(
            bytes in proptest::collection::vec(any::<u8>(), 1..300),
            cuts in proptest::collection::vec((0u32..300, 1usize..40), 0..400),
            attempt in prop_oneof![Just(1), Just(Sack::FLAG)],
        ) {
            let mut assemblies = Assemblies::default();
            let total = bytes.len() as u32;
            let send = |assemblies: &mut Assemblies, offset: u32, length: usize| {
                let end = bytes.len().min(offset as usize + length);
                let fragment = Fragment { attempt, ..fragment(1, 1, total, offset, &bytes[offset as usize..end]) };
                let added = assemblies.add(0, &fragment);
                assert!(end == bytes.len() || matches!(added, Added::Have(_)), "only the end completes it");
                added
            };
            let mut received = 0;
            for (offset, length) in cuts.into_iter().filter(|(offset, _)| *offset < total) {
                match send(&mut assemblies, offset, length) {
                    Added::Have(next) => received = next,
                    Added::Whole(whole) => { prop_assert_eq!(whole, bytes); return Ok(()); }
                }
            }
            loop {
                match send(&mut assemblies, received, 7) {
                    Added::Have(next) => { prop_assert!(next > received); received = next; }
                    Added::Whole(whole) => { prop_assert_eq!(whole, bytes); break; }
                }
            }
        }
    }
}
