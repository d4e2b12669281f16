//! The store's state: key-value pairs, their deadlines (expiry times) and the clock.
//!
//! The clock is the highest cluster time of any applied batch. A pair becomes invisible as soon as the clock
//! reaches its deadline. Each op then frees a few expired pairs in deadline order, which keeps ops short and
//! replicas identical.

use std::sync::Arc;

use electrode_replica::internal::digest::{HashBeside, HashChain};

use super::compaction::{Compactor, UnusedMemory};
use super::databases::{DATABASES, database_of};
use super::key::{self, KeyRef};
use super::keyspace::Keyspace;
use super::pair_hash::{PairHash, key_hash};
use super::pair_map::PairMap;
use super::scripting::Scripting;
use super::value::Value;
use super::watches::Watches;

/// The most expired pairs that one command frees. A command adds at most one deadline, so expired pairs cannot accumulate.
const SWEEP_PAIRS: usize = 8;
/// The nominal overhead of a pair, used for the size limit. It must be the same on all replicas.
pub(super) const PAIR_OVERHEAD_BYTES: u64 = 128;
/// The approximate memory overhead of a pair. `tests/simulation/footprint.rs` measures it.
pub const PAIR_MEMORY_BYTES: u64 = 130;
/// The approximate memory overhead of a deadline.
const DEADLINE_MEMORY_BYTES: u64 = 50;
/// The default size limit, including overhead. All replicas must use the same number.
const STORE_BYTES_MAX: u64 = 4 << 30;

/// A key's value and deadline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The value.
    pub value: Value,
    /// When it expires, in unix milliseconds.
    pub deadline_ms: Option<u64>,
    /// The hash of key and value, cached so that changing the deadline does not rehash the value.
    pub(super) key_value_hash: HashChain,
}

impl Pair {
    /// Returns this pair's contribution to the store's digest.
    pub(super) fn hash(&self) -> u64 {
        self.deadline_ms
            .map_or(self.key_value_hash, |deadline_ms| self.key_value_hash.word(deadline_ms))
            .value()
    }
}

/// An unordered map of all pairs.
pub type Pairs =
    imbl::GenericHashMap<Arc<[u8]>, Pair, ahash::RandomState, imbl::shared_ptr::DefaultSharedPtr>;

/// The key-value state machine.
#[derive(Clone, Debug)]
pub struct KvStore {
    /// Indexed by database number, up to the highest that has been used.
    keyspaces: Vec<Keyspace>,
    clock_ms: u64,
    bytes_max: u64,
    compactor: Compactor,
    pub(super) pair_hash: PairHash,
    pub(super) watches: Watches,
    pub(super) scripting: Scripting,
    /// The hash of the pair that the current command sets, with the address and length of its value.
    pub(super) prehashed: Option<((usize, usize), HashChain)>,
}

impl Default for KvStore {
    fn default() -> Self {
        Self::at(0)
    }
}

impl KvStore {
    /// Creates an empty store with its clock at `clock_ms`.
    pub fn at(clock_ms: u64) -> Self {
        Self {
            keyspaces: Vec::new(),
            clock_ms,
            bytes_max: STORE_BYTES_MAX,
            compactor: Compactor::default(),
            pair_hash: PairHash::default(),
            watches: Watches::default(),
            scripting: Scripting::default(),
            prehashed: None,
        }
    }

    /// Sets the size limit.
    #[must_use]
    pub fn with_bytes_max(self, bytes_max: u64) -> Self {
        Self { bytes_max, ..self }
    }

    /// Returns the highest cluster time of any applied batch.
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// Starts an op: advances the clock to `time_ms` if that is later, and frees some expired pairs and unused memory.
    pub fn advance(&mut self, time_ms: u64) {
        if self.is_compacting() {
            self.compactor.step(&mut self.keyspaces, time_ms.saturating_sub(self.clock_ms));
        }
        if time_ms > self.clock_ms {
            let before = std::mem::replace(&mut self.clock_ms, time_ms);
            self.watches.expire_patterns(time_ms);
            for (database, keyspace) in (0..).zip(&mut self.keyspaces) {
                for key in keyspace.advance(before, time_ms) {
                    self.watches.touch(key::hash(&key));
                    self.watches.touch_database(database, Some(&key));
                }
            }
        }
        self.sweep_expired();
    }

    /// Returns whether further ops would free unused memory.
    pub(super) fn is_compacting(&self) -> bool {
        self.compactor.has_work(&self.keyspaces)
    }

    /// Returns the earliest deadline in the future.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.keyspaces.iter().filter_map(|keyspace| keyspace.next_deadline(self.clock_ms)).min()
    }

    /// Returns a lower bound on the number of sweeps needed to free all pairs that have expired by `time_ms`.
    /// It is 0 only if there are no such pairs.
    pub(super) fn sweeps_needed(&self, time_ms: u64) -> u64 {
        let expired = |keyspace: &Keyspace| {
            keyspace.expired.max(keyspace.deadlines.first().is_some_and(|(at, _)| *at <= time_ms).into())
        };
        self.keyspaces.iter().map(expired).sum::<usize>().div_ceil(SWEEP_PAIRS) as u64
    }

    /// Frees up to [`SWEEP_PAIRS`] expired pairs.
    #[inline]
    pub(super) fn sweep_expired(&mut self) {
        if self.keyspaces.iter().any(|keyspace| keyspace.expired > 0) {
            self.free_expired();
        }
    }

    fn free_expired(&mut self) {
        for _ in 0..SWEEP_PAIRS {
            let keyspaces = self.keyspaces.iter_mut().filter(|keyspace| keyspace.expired > 0);
            let Some(keyspace) = keyspaces.min_by(|a, b| a.deadlines.first().cmp(&b.deadlines.first()))
            else {
                return;
            };
            let (_, key) = keyspace.deadlines.first().expect("an expired pair has a deadline");
            let key = key.clone();
            keyspace.remove(KeyRef::new(&key), self.clock_ms, &mut self.compactor.unused);
        }
    }

    pub(super) fn keyspace(&self, database: u8) -> Option<&Keyspace> {
        self.keyspaces.get(usize::from(database))
    }

    fn keyspace_of(&mut self, key: &[u8]) -> (&mut Keyspace, &mut UnusedMemory) {
        let at = usize::from(database_of(key).0);
        if at >= self.keyspaces.len() {
            self.keyspaces.resize_with(at + 1, Keyspace::default);
        }
        (&mut self.keyspaces[at], &mut self.compactor.unused)
    }

    /// Returns a key's pair, unless it has expired.
    pub fn get(&self, key: &[u8]) -> Option<&Pair> {
        let (_, pair) = self.keyspace(database_of(key).0)?.pairs.get(KeyRef::new(key))?;
        self.is_live(pair).then_some(pair)
    }

    pub(super) fn is_live(&self, pair: &Pair) -> bool {
        pair.deadline_ms.is_none_or(|at| at > self.clock_ms)
    }

    /// Inserts or replaces a pair.
    pub fn set(&mut self, key: &[u8], value: &[u8], deadline_ms: Option<u64>) {
        let clock_ms = self.clock_ms;
        let key_value_hash = match self.prehashed.take() {
            Some((place, hash)) if place == (value.as_ptr().addr(), value.len()) => hash,
            _ => self.pair_hash.of(key, value),
        };
        self.write(key, |keyspace, name, unused| {
            keyspace.set(name, value, key_value_hash, deadline_ms, clock_ms, unused)
        });
    }

    /// Gives the key `to` the value and deadline of `pair`, which is that of the key `from`. It copies no bytes of the value.
    pub(super) fn set_shared(&mut self, from: &[u8], to: &[u8], pair: Pair) {
        let key_value_hash = self.pair_hash.moved(pair.key_value_hash, from, to, &pair.value);
        let clock_ms = self.clock_ms;
        self.write(to, |keyspace, name, unused| {
            keyspace.remove(name, clock_ms, unused);
            keyspace.insert(name, Pair { key_value_hash, ..pair }, clock_ms, unused);
        });
    }

    /// Runs a change of one key, and reports it to the watches.
    #[inline]
    fn write(&mut self, key: &[u8], change: impl FnOnce(&mut Keyspace, KeyRef<'_>, &mut UnusedMemory)) {
        let name = KeyRef::new(key);
        self.watches.touch(name.hash);
        let (keyspace, unused) = self.keyspace_of(key);
        let before = keyspace.len();
        change(keyspace, name, unused);
        if keyspace.len() != before {
            self.watches.touch_database(database_of(key).0, Some(key));
        }
    }

    /// Writes `bytes` into the value of a live pair. `offset` must not exceed its length.
    pub(super) fn patch(&mut self, key: &[u8], offset: usize, bytes: &[u8]) {
        let pair_hash = self.pair_hash;
        self.write(key, |keyspace, name, unused| keyspace.patch(name, pair_hash, offset, bytes, unused));
    }

    /// Executes [`Command::HashBlocks`](super::Command::HashBlocks).
    pub fn hash_blocks(&mut self) {
        if std::mem::replace(&mut self.pair_hash, PairHash::Blocks) != PairHash::Blocks {
            self.keyspaces.iter_mut().for_each(Keyspace::hash_blocks);
        }
    }

    /// Hashes a pair for the next call of [`Self::set`].
    pub(super) fn prehash_pair(&mut self, key: &[u8], value: &[u8], beside: &mut dyn HashBeside) {
        if self.pair_hash.sums_blocks_of(value) {
            return;
        }
        let hash = beside.hash(key_hash(key), value, self.get(key).map_or(&[], |pair| &pair.value));
        self.prehashed = Some(((value.as_ptr().addr(), value.len()), hash));
    }

    /// Changes an existing pair's deadline without copying its value.
    pub(super) fn update_deadline(&mut self, key: &[u8], deadline_ms: Option<u64>) {
        let (name, clock_ms) = (KeyRef::new(key), self.clock_ms);
        if self.keyspace_of(key).0.update_deadline(name, deadline_ms, clock_ms) {
            self.watches.touch(name.hash);
        }
    }

    /// Removes a pair, and returns whether it existed and had not expired.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let existed = self.get(key).is_some();
        let (name, clock_ms) = (KeyRef::new(key), self.clock_ms);
        if existed {
            self.watches.touch_database(database_of(key).0, Some(key));
            self.watches.touch(name.hash);
        }
        let (keyspace, unused) = self.keyspace_of(key);
        keyspace.remove(name, clock_ms, unused);
        existed
    }

    /// Removes all pairs of a database, or of all of them.
    pub(super) fn flush(&mut self, database: Option<u8>) {
        let first = usize::from(database.unwrap_or(0));
        let count = if database.is_some() { 1 } else { DATABASES };
        for (database, keyspace) in (0..).zip(&mut self.keyspaces).skip(first).take(count) {
            self.watches.touch_database(database, None);
            let clock_ms = self.clock_ms;
            let is_live = |pair: &Pair| pair.deadline_ms.is_none_or(|at| at > clock_ms);
            let has_live_key = |hash| keyspace.pairs.get_by_hash(hash).is_some_and(is_live);
            // Mark the watched keys that are being deleted as changed. Iterate over the pairs or the watched
            // keys, whichever are fewer, so that repeated flushes in one transaction stay cheap.
            if keyspace.pairs.len() < self.watches.key_count() {
                let hashes = keyspace.pairs.iter().map(|(key, _)| key.hash());
                hashes.filter(|hash| has_live_key(*hash)).for_each(|hash| self.watches.touch(hash));
            } else {
                self.watches.touch_all(has_live_key);
            }
            self.compactor.unused.on_flushed(keyspace.bytes);
            keyspace.clear();
        }
    }

    /// Returns the approximate memory use. Replicated decisions must not depend on it.
    pub fn memory_bytes(&self) -> u64 {
        let bytes_of = |keyspace: &Keyspace| {
            let (pairs, deadlines) = (keyspace.pairs.len() as u64, keyspace.deadlines.len() as u64);
            keyspace.bytes - pairs * PAIR_OVERHEAD_BYTES
                + pairs * PAIR_MEMORY_BYTES
                + deadlines * DEADLINE_MEMORY_BYTES
        };
        self.keyspaces.iter().map(bytes_of).sum::<u64>() + self.scripting.sources.memory_bytes() as u64
    }

    /// Bytes that keys and values take, as [`Self::is_full`] counts them.
    pub fn bytes(&self) -> u64 {
        self.keyspaces.iter().map(|keyspace| keyspace.bytes).sum()
    }

    /// Returns whether adding `value_bytes` in `pairs` new pairs would exceed the size limit.
    pub fn is_full(&self, value_bytes: usize, pairs: usize) -> bool {
        self.bytes() + value_bytes as u64 + pairs as u64 * PAIR_OVERHEAD_BYTES > self.bytes_max
    }

    /// Returns a copy-on-write clone of each database.
    pub(super) fn snapshot(&self) -> Vec<PairMap> {
        self.keyspaces.iter().map(|keyspace| keyspace.pairs.clone()).collect()
    }

    /// Returns all pairs, including expired ones that have not been freed, which are part of the replicated state.
    pub fn pairs(&self) -> Pairs {
        self.iter().map(|(key, pair)| (Arc::from(key), pair.clone())).collect()
    }

    /// Iterates over the same pairs as [`Self::pairs`].
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Pair)> {
        self.keyspaces
            .iter()
            .flat_map(|keyspace| keyspace.pairs.iter())
            .map(|(key, pair)| (&*key.bytes, pair))
    }

    /// Returns an order-independent hash of all pairs ([`electrode_replica::internal::digest::Digest::contents`]).
    pub fn content_hash(&self) -> u64 {
        self.keyspaces.iter().fold(0, |sum, keyspace| sum.wrapping_add(keyspace.digest))
    }

    /// Returns the number of unexpired keys in all databases.
    pub fn len(&self) -> usize {
        self.keyspaces.iter().map(Keyspace::len).sum()
    }

    /// Returns a database's number of keys, and how many of them have a deadline.
    pub(super) fn size_of(&self, database: u8) -> (usize, usize) {
        self.keyspace(database)
            .map_or((0, 0), |keyspace| (keyspace.len(), keyspace.deadlines.len() - keyspace.expired))
    }

    /// Whether nothing is stored.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
