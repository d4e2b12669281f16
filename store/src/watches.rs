//! Change tracking for WATCH.
//!
//! Each [`Watches::watch`] increments a sequence number, and a change to a watched key records the current
//! number. Only watched keys use memory, and they need not exist. Clients never unregister, so the least
//! recently watched keys are evicted and then count as changed.
//!
//! Eviction uses two generations of keys: when the recent one is full, it replaces the older one.
//!
//! A snapshot holds the sequence number and both generations. Each generation is a count followed by pairs of
//! a key hash and a sequence number, in hash order. All are little-endian `u64`s.

pub(crate) mod patterns;

use self::patterns::Patterns;
use super::databases::{database_of, keyspace_watch_name};
use super::image_fields::read_number;
use super::key::hash;
use electrode_replica::RestoreError;
use imbl::OrdMap;
use std::collections::BTreeMap;
use std::io::{self, Read, Write};

/// The size of a generation. A key is not evicted until at least this many other keys have been watched. All
/// replicas must use the same number.
const WATCHED_KEYS: usize = 65_536;

/// Maps a key's hash to the sequence number of its last change. A newly watched key starts with the preceding
/// sequence number. A hash collision only causes a spurious retry.
type Generation = OrdMap<u64, u64>;

/// The keys that one client watches.
#[derive(Clone, Debug, Default)]
pub struct Watched(BTreeMap<u64, u64>);

impl Watched {
    /// The encoded size of a key: its hash and the sequence number at which it was first watched.
    pub const KEY_BYTES: usize = 16;

    /// Adds keys for which the store's `Watch` command returned `seq`.
    pub fn add(&mut self, keys: &[&[u8]], seq: u64) {
        for key in keys {
            self.0.entry(hash(key)).or_insert(seq);
        }
    }

    /// Number of keys.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether nothing is watched.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Encodes the keys for an `IfUnchanged` or `Commit` command.
    pub fn bytes(&self) -> Vec<u8> {
        self.0.iter().flat_map(|(key, seq)| [key.to_le_bytes(), seq.to_le_bytes()]).flatten().collect()
    }

    /// Decodes [`Self::bytes`] into each key's hash and sequence number.
    pub(super) fn entries(bytes: &[u8]) -> impl Iterator<Item = [u64; 2]> {
        let entries = bytes.as_chunks::<{ Self::KEY_BYTES }>().0.iter();
        entries.map(|entry| [0, 1].map(|at| u64::from_le_bytes(entry.as_chunks().0[at])))
    }
}

/// The keys that any client watches. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub(super) struct Watches {
    seq: u64,
    recent: Generation,
    /// The previous generation, which shares no key with `recent`.
    older: Generation,
    /// The watched key patterns. A snapshot stores them in a separate section.
    pub patterns: Patterns,
}

impl Watches {
    /// Starts watching `keys`, and returns the new sequence number.
    pub(crate) fn watch<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) -> u64 {
        self.seq += 1;
        for key in keys.map(hash) {
            // An unknown key may have been evicted, so earlier watchers must see it as changed.
            let changed = self.older.remove(&key).unwrap_or(self.seq - 1);
            self.recent.entry(key).or_insert(changed);
            if self.recent.len() > WATCHED_KEYS {
                self.older = std::mem::take(&mut self.recent);
            }
        }
        self.seq
    }

    /// Marks the key with this hash as changed.
    pub(crate) fn touch(&mut self, key: u64) {
        if self.is_empty() {
            return;
        }
        if let Some(changed) = self.recent.get_mut(&key).or_else(|| self.older.get_mut(&key)) {
            *changed = self.seq;
        }
    }

    /// Records that the key `name` was added to or removed from a database. `None` stands for all of its keys.
    pub(crate) fn touch_database(&mut self, database: u8, name: Option<&[u8]>) {
        if !self.is_empty() {
            self.touch(hash(&keyspace_watch_name(database)));
            for pattern_hash in self.patterns.matching(database, name.map(|name| database_of(name).1)) {
                self.touch(pattern_hash);
            }
        }
    }

    /// Starts tracking the patterns among `names`. Call this after [`Self::watch`]: tracking may evict a
    /// pattern that was just watched, and the new watch must see that eviction as a change.
    pub(crate) fn track_patterns<'a>(&mut self, names: impl Iterator<Item = &'a [u8]>, now_ms: u64) {
        let evicted: Vec<u64> = names.filter_map(|name| self.patterns.track(name, now_ms)).collect();
        evicted.into_iter().for_each(|pattern_hash| self.touch(pattern_hash));
    }

    pub(crate) fn expire_patterns(&mut self, now_ms: u64) {
        while let Some(pattern_hash) = self.patterns.evict(now_ms) {
            self.touch(pattern_hash);
        }
    }

    /// Marks every watched key for which `exists` holds as changed.
    pub(crate) fn touch_all(&mut self, exists: impl Fn(u64) -> bool) {
        let watched = self.recent.keys().chain(self.older.keys()).copied();
        let changed: Vec<u64> = watched.filter(|key| exists(*key)).collect();
        changed.into_iter().for_each(|key| self.touch(key));
    }

    /// Returns whether any key in an encoded [`Watched`] has changed.
    pub(crate) fn have_changed(&self, watched: &[u8]) -> bool {
        Watched::entries(watched).any(|[key, seq]| {
            let changed = self.recent.get(&key).or_else(|| self.older.get(&key));
            changed.is_none_or(|changed| *changed >= seq)
        })
    }

    /// Number of watched keys.
    pub(crate) fn key_count(&self) -> usize {
        self.recent.len() + self.older.len()
    }

    /// Whether nothing was ever watched.
    pub(crate) fn is_empty(&self) -> bool {
        self.seq == 0
    }

    /// Returns the number of bytes that [`Self::write`] writes.
    pub(crate) fn image_bytes(&self) -> usize {
        size_of::<u64>() * (3 + 2 * (self.recent.len() + self.older.len()))
    }

    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.seq.to_le_bytes())?;
        for generation in [&self.recent, &self.older] {
            out.write_all(&(generation.len() as u64).to_le_bytes())?;
            for (key, changed) in generation {
                out.write_all(&key.to_le_bytes())?;
                out.write_all(&changed.to_le_bytes())?;
            }
        }
        Ok(())
    }

    pub(crate) fn read(image: &mut dyn Read) -> Result<Self, RestoreError> {
        let mut number = || read_number(image);
        let seq = number()?;
        let invalid = || RestoreError::Unreadable("invalid watched keys".into());
        let mut maps = [Generation::new(), Generation::new()];
        for at in 0..maps.len() {
            for _ in 0..number()? {
                let (key, changed) = (number()?, number()?);
                let is_next = maps[at].get_max().is_none_or(|(last, _)| *last < key);
                if !is_next || maps[0].contains_key(&key) || changed > seq {
                    return Err(invalid());
                }
                maps[at].insert(key, changed);
            }
        }
        let [recent, older] = maps;
        Ok(Self { seq, recent, older, patterns: Patterns::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watch(watches: &mut Watches, keys: &[&[u8]]) -> Vec<u8> {
        let mut watched = Watched::default();
        watched.add(keys, watches.watch(keys.iter().copied()));
        watched.bytes()
    }

    #[test]
    fn evicted_key_counts_as_changed() {
        let mut watches = Watches::default();
        let first = watch(&mut watches, &[b"first"]);
        let keys: Vec<Vec<u8>> = (0..2 * WATCHED_KEYS).map(|n| n.to_string().into_bytes()).collect();
        let keys: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
        let (some, more) = keys.split_at(WATCHED_KEYS);
        watch(&mut watches, some);
        assert!(!watches.have_changed(&first));
        let last = watch(&mut watches, more);
        watch(&mut watches, &[b"one more"]);
        assert!(watches.have_changed(&first) && !watches.have_changed(&last));
        let again = watch(&mut watches, &[b"first"]);
        assert!(watches.have_changed(&first), "even after it is watched again");
        assert!(!watches.have_changed(&again));
        assert!(watches.recent.len() + watches.older.len() <= 2 * WATCHED_KEYS + 1, "memory is bounded");
    }
}
