//! All pairs, their deadlines, and the clock.
//!
//! **Expiry.** The only clock is the replicated one: the latest time that any applied batch had. A pair whose
//! deadline has come is gone for everybody who asks from that op on; its memory is given back a few pairs an
//! op, in order of deadline, so no op takes long and replicas drop alike.

use std::sync::Arc;

use electrode_replica::digest::Chain;

use super::databases::{DATABASES, database_of};
use super::key::{self, Name};
use super::pair_map::PairMap;
use super::scripting::Scripting;
use super::space::Space;
use super::watches::Watches;

/// Pairs that one command drops at most because their deadline has come. It brings at most one deadline, so
/// what is due does not pile up.
const SWEEP_PAIRS: usize = 8;
/// What a pair counts besides its bytes where all replicas must count alike: not quite what it takes.
pub(super) const PAIR_OVERHEAD_BYTES: u64 = 128;
/// What a pair takes besides its bytes, about. `tests/simulation/footprint.rs` measures it.
pub const PAIR_MEMORY_BYTES: u64 = 130;
/// What a deadline takes, about.
const DEADLINE_MEMORY_BYTES: u64 = 50;
/// What may be stored by default, overhead included. All replicas must use the same number.
const STORE_BYTES_MAX: u64 = 4 << 30;

/// What a key holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The value.
    pub value: Arc<[u8]>,
    /// When it expires, in unix milliseconds.
    pub deadline_ms: Option<u64>,
    /// Over key and value. Kept because hashing takes as long as storing: another deadline takes no time.
    pub(super) chain: Chain,
}

impl Pair {
    /// Its part of the hash of all contents.
    pub(super) fn hash(&self) -> u64 {
        self.deadline_ms.map_or(self.chain, |deadline_ms| self.chain.word(deadline_ms)).value()
    }
}

/// All pairs, by key. Its order means nothing.
pub type Pairs =
    imbl::GenericHashMap<Arc<[u8]>, Pair, ahash::RandomState, imbl::shared_ptr::DefaultSharedPtr>;

/// The store.
#[derive(Clone, Debug)]
pub struct KvStore {
    /// By number; as many as were ever used.
    spaces: Vec<Space>,
    clock_ms: u64,
    bytes_max: u64,
    pub(super) watches: Watches,
    pub(super) scripting: Scripting,
}

impl Default for KvStore {
    fn default() -> Self {
        Self::at(0)
    }
}

impl KvStore {
    /// An empty store at some time.
    pub fn at(clock_ms: u64) -> Self {
        Self {
            spaces: Vec::new(),
            clock_ms,
            bytes_max: STORE_BYTES_MAX,
            watches: Watches::default(),
            scripting: Scripting::default(),
        }
    }

    /// The same store with another bound on what may be stored.
    #[must_use]
    pub fn with_bytes_max(self, bytes_max: u64) -> Self {
        Self { bytes_max, ..self }
    }

    /// The replicated clock: the latest time that any applied batch had.
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// One op more, of a batch of `time_ms`: the clock goes on if that is ahead of it, and some of what is
    /// due is dropped.
    pub fn advance(&mut self, time_ms: u64) {
        if time_ms > self.clock_ms {
            let before = std::mem::replace(&mut self.clock_ms, time_ms);
            self.watches.expire_patterns(time_ms);
            for (database, space) in (0..).zip(&mut self.spaces) {
                for key in space.advance(before, time_ms) {
                    self.watches.note(key::hash(&key));
                    self.watches.note_database(database, Some(&key));
                }
            }
        }
        self.sweep();
    }

    /// The next deadline that comes.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.spaces.iter().filter_map(|space| space.next_deadline(self.clock_ms)).min()
    }

    /// A lower bound on the sweeps that drop everything due at `time_ms`; 0 only if nothing is due.
    pub(super) fn sweeps_needed(&self, time_ms: u64) -> u64 {
        let due = |space: &Space| {
            space.due.max(space.deadlines.first().is_some_and(|(at, _)| *at <= time_ms).into())
        };
        self.spaces.iter().map(due).sum::<usize>().div_ceil(SWEEP_PAIRS) as u64
    }

    /// Drops some of what is due.
    #[inline]
    pub(super) fn sweep(&mut self) {
        if self.spaces.iter().any(|space| space.due > 0) {
            self.drop_due();
        }
    }

    fn drop_due(&mut self) {
        for _ in 0..SWEEP_PAIRS {
            let spaces = self.spaces.iter_mut().filter(|space| space.due > 0);
            let Some(space) = spaces.min_by(|a, b| a.deadlines.first().cmp(&b.deadlines.first())) else {
                return;
            };
            let (_, key) = space.deadlines.first().expect("what is due has a deadline");
            let key = key.clone();
            space.remove(Name::new(&key), self.clock_ms);
        }
    }

    pub(super) fn space(&self, database: u8) -> Option<&Space> {
        self.spaces.get(usize::from(database))
    }

    fn space_of(&mut self, key: &[u8]) -> &mut Space {
        let at = usize::from(database_of(key).0);
        if at >= self.spaces.len() {
            self.spaces.resize_with(at + 1, Space::default);
        }
        &mut self.spaces[at]
    }

    /// What a key holds, unless its deadline has come.
    pub fn get(&self, key: &[u8]) -> Option<&Pair> {
        let (_, pair) = self.space(database_of(key).0)?.pairs.get(Name::new(key))?;
        self.is_there(pair).then_some(pair)
    }

    /// Whether the deadline of a pair is still to come.
    pub(super) fn is_there(&self, pair: &Pair) -> bool {
        pair.deadline_ms.is_none_or(|at| at > self.clock_ms)
    }

    /// Stores a pair, over whatever the key held.
    pub fn set(&mut self, key: &[u8], value: &[u8], deadline_ms: Option<u64>) {
        let (name, clock_ms) = (Name::new(key), self.clock_ms);
        self.watches.note(name.hash);
        let space = self.space_of(key);
        let before = space.len();
        space.set(name, value, deadline_ms, clock_ms);
        if space.len() != before {
            self.watches.note_database(database_of(key).0, Some(key));
        }
    }

    /// Gives a pair that is there another deadline. The value is not touched, however long it is.
    pub(super) fn redate(&mut self, key: &[u8], deadline_ms: Option<u64>) {
        let (name, clock_ms) = (Name::new(key), self.clock_ms);
        if self.space_of(key).redate(name, deadline_ms, clock_ms) {
            self.watches.note(name.hash);
        }
    }

    /// Removes a pair; whether it was there for somebody who asks.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let there = self.get(key).is_some();
        let (name, clock_ms) = (Name::new(key), self.clock_ms);
        if there {
            self.watches.note_database(database_of(key).0, Some(key));
            self.watches.note(name.hash);
        }
        self.space_of(key).remove(name, clock_ms);
        there
    }

    /// Removes all pairs of a database, or of all of them.
    pub(super) fn flush(&mut self, database: Option<u8>) {
        let first = usize::from(database.unwrap_or(0));
        let count = if database.is_some() { 1 } else { DATABASES };
        for (database, space) in (0..).zip(&mut self.spaces).skip(first).take(count) {
            self.watches.note_database(database, None);
            let clock_ms = self.clock_ms;
            let is_live = |pair: &Pair| pair.deadline_ms.is_none_or(|at| at > clock_ms);
            let has_live_key = |hash| space.pairs.get_by_hash(hash).is_some_and(is_live);
            // Walk the smaller set, so that repeated flushes in one transaction stay cheap.
            if space.pairs.len() < self.watches.key_count() {
                let hashes = space.pairs.iter().map(|(key, _)| key.hash());
                hashes.filter(|hash| has_live_key(*hash)).for_each(|hash| self.watches.note(hash));
            } else {
                self.watches.note_all(has_live_key);
            }
            space.clear();
        }
    }

    /// Memory that the store takes, about. Nothing that replicas agree on may depend on it.
    pub fn memory_bytes(&self) -> u64 {
        let each = |space: &Space| {
            let (pairs, deadlines) = (space.pairs.len() as u64, space.deadlines.len() as u64);
            space.bytes - pairs * PAIR_OVERHEAD_BYTES
                + pairs * PAIR_MEMORY_BYTES
                + deadlines * DEADLINE_MEMORY_BYTES
        };
        self.spaces.iter().map(each).sum::<u64>() + self.scripting.sources.memory_bytes() as u64
    }

    /// Bytes that keys and values take, as [`Self::is_full`] counts them.
    pub fn bytes(&self) -> u64 {
        self.spaces.iter().map(|space| space.bytes).sum()
    }

    /// Whether `value_bytes` more, in so many new pairs, would be too much.
    pub fn is_full(&self, value_bytes: usize, pairs: usize) -> bool {
        self.bytes() + value_bytes as u64 + pairs as u64 * PAIR_OVERHEAD_BYTES > self.bytes_max
    }

    /// All of it, by database, at no cost: what changes later is copied then.
    pub(super) fn snapshot(&self) -> Vec<PairMap> {
        self.spaces.iter().map(|space| space.pairs.clone()).collect()
    }

    /// All pairs, those that are due and not dropped yet among them: when they are dropped is part
    /// of what replicas agree on.
    pub fn pairs(&self) -> Pairs {
        self.iter().map(|(key, pair)| (Arc::from(key), pair.clone())).collect()
    }

    /// The same, one after the other.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Pair)> {
        self.spaces.iter().flat_map(|space| space.pairs.iter()).map(|(key, pair)| (&*key.bytes, pair))
    }

    /// Hash of what is stored, whatever the order in which it came ([`electrode_replica::digest::Digest::contents`]).
    pub fn contents(&self) -> u64 {
        self.spaces.iter().fold(0, |sum, space| sum.wrapping_add(space.contents))
    }

    /// Number of keys for somebody who asks, in all databases.
    pub fn len(&self) -> usize {
        self.spaces.iter().map(Space::len).sum()
    }

    /// Keys of one database, and how many of them expire.
    pub(super) fn size_of(&self, database: u8) -> (usize, usize) {
        self.space(database).map_or((0, 0), |space| (space.len(), space.deadlines.len() - space.due))
    }

    /// Whether nothing is stored.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
