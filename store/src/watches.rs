//! Which keys changed since somebody began to watch them: what a transaction relies on.
//!
//! Only keys that are watched take memory, and a key that is not there can be watched, too. Time is counted in turns: each
//! [`Watches::watch`] begins one, and a change is noted with the turn in which it comes. Nobody says that he watches no longer, so
//! the keys that were named longest ago are forgotten, and count as changed.
//!
//! In an image: the turn, then twice a number of keys, and `key, turn` of each by ascending key. All are u64, little-endian.

pub mod patterns;

use self::patterns::Patterns;
use super::databases::{database_of, name_of};
use super::image_fields::read_number;
use super::key::hash;
use electrode_replica::RestoreError;
use imbl::OrdMap;
use std::collections::BTreeMap;
use std::io::{self, Read, Write};

/// So many further keys can be watched before one is forgotten. All replicas must use the same number.
const WATCHED_KEYS: usize = 65_536;

/// Keys, by their hash, and the turn of their last change, or the one before they were watched. Two keys of one hash would only have a
/// transaction be tried again.
type Turns = OrdMap<u64, u64>;

/// What somebody watches: what his transaction relies on.
#[derive(Clone, Debug, Default)]
pub struct Watched(BTreeMap<u64, u64>);

impl Watched {
    /// What a key takes of [`Self::bytes`]: its hash, and the turn in which it was watched first.
    pub const KEY_BYTES: usize = 16;

    /// Adds keys that the store began to watch in `turn`.
    pub fn add(&mut self, keys: &[&[u8]], turn: u64) {
        for key in keys {
            self.0.entry(hash(key)).or_insert(turn);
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

    /// As a command names it.
    pub fn bytes(&self) -> Vec<u8> {
        self.0.iter().flat_map(|(key, turn)| [key.to_le_bytes(), turn.to_le_bytes()]).flatten().collect()
    }

    /// Decodes [`Self::bytes`] into each key's hash and turn.
    pub(super) fn rows(bytes: &[u8]) -> impl Iterator<Item = [u64; 2]> {
        let rows = bytes.as_chunks::<{ Self::KEY_BYTES }>().0.iter();
        rows.map(|row| [0, 1].map(|at| u64::from_le_bytes(row.as_chunks().0[at])))
    }
}

/// What is watched by anybody. A copy is free.
#[derive(Clone, Debug, Default)]
pub(super) struct Watches {
    turn: u64,
    recent: Turns,
    /// What was recent before there was too much of it. No key is in both.
    older: Turns,
    /// A separate part of an image.
    pub patterns: Patterns,
}

impl Watches {
    /// Begins a turn, from which on these keys are watched, and returns it.
    pub fn watch<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) -> u64 {
        self.turn += 1;
        for key in keys.map(hash) {
            // Of one that was forgotten nobody knows: whoever watched it before has to think that it changed.
            let changed = self.older.remove(&key).unwrap_or(self.turn - 1);
            self.recent.entry(key).or_insert(changed);
            if self.recent.len() > WATCHED_KEYS {
                self.older = std::mem::take(&mut self.recent);
            }
        }
        self.turn
    }

    /// The keys of a hash change now.
    pub fn note(&mut self, key: u64) {
        if self.is_empty() {
            return;
        }
        if let Some(changed) = self.recent.get_mut(&key).or_else(|| self.older.get_mut(&key)) {
            *changed = self.turn;
        }
    }

    /// A database gets or loses the key `name` now, or with `None` all of its keys.
    pub fn note_database(&mut self, database: u8, name: Option<&[u8]>) {
        if !self.is_empty() {
            self.note(hash(&name_of(database)));
            for listing in self.patterns.matching(database, name.map(|name| database_of(name).1)) {
                self.note(listing);
            }
        }
    }

    /// Tracks the patterns among `names`. Call this after [`Self::watch`], so that an eviction counts as a change in that turn too.
    pub fn track_patterns<'a>(&mut self, names: impl Iterator<Item = &'a [u8]>, now_ms: u64) {
        let evicted: Vec<u64> = names.filter_map(|name| self.patterns.track(name, now_ms)).collect();
        evicted.into_iter().for_each(|listing| self.note(listing));
    }

    pub fn expire_patterns(&mut self, now_ms: u64) {
        while let Some(listing) = self.patterns.evict(now_ms) {
            self.note(listing);
        }
    }

    /// All keys that are there change now.
    pub fn note_all(&mut self, are_there: impl Fn(u64) -> bool) {
        let watched = self.recent.keys().chain(self.older.keys()).copied();
        let changed: Vec<u64> = watched.filter(|key| are_there(*key)).collect();
        changed.into_iter().for_each(|key| self.note(key));
    }

    /// Whether one of some keys changed since it was watched: [`Watched::bytes`].
    pub fn have_changed(&self, watched: &[u8]) -> bool {
        Watched::rows(watched).any(|[key, turn]| {
            let changed = self.recent.get(&key).or_else(|| self.older.get(&key));
            changed.is_none_or(|changed| *changed >= turn)
        })
    }

    /// Number of watched keys.
    pub fn key_count(&self) -> usize {
        self.recent.len() + self.older.len()
    }

    /// Whether nothing was ever watched.
    pub fn is_empty(&self) -> bool {
        self.turn == 0
    }

    /// Length of its part of an image.
    pub fn image_bytes(&self) -> usize {
        size_of::<u64>() * (3 + 2 * (self.recent.len() + self.older.len()))
    }

    /// Writes its part of an image.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.turn.to_le_bytes())?;
        for turns in [&self.recent, &self.older] {
            out.write_all(&(turns.len() as u64).to_le_bytes())?;
            for (key, changed) in turns {
                out.write_all(&key.to_le_bytes())?;
                out.write_all(&changed.to_le_bytes())?;
            }
        }
        Ok(())
    }

    /// Reads what [`Self::write`] wrote.
    pub fn read(image: &mut dyn Read) -> Result<Self, RestoreError> {
        let mut number = || read_number(image);
        let turn = number()?;
        let cannot_be = || RestoreError::Unreadable("invalid watched keys".into());
        let mut maps = [Turns::new(), Turns::new()];
        for at in 0..maps.len() {
            for _ in 0..number()? {
                let (key, changed) = (number()?, number()?);
                let is_next = maps[at].get_max().is_none_or(|(last, _)| *last < key);
                if !is_next || maps[0].contains_key(&key) || changed > turn {
                    return Err(cannot_be());
                }
                maps[at].insert(key, changed);
            }
        }
        let [recent, older] = maps;
        Ok(Self { turn, recent, older, patterns: Patterns::default() })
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
    fn what_was_watched_long_ago_counts_as_changed() {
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
        assert!(watches.have_changed(&first), "also once somebody watches it again");
        assert!(!watches.have_changed(&again));
        assert!(watches.recent.len() + watches.older.len() <= 2 * WATCHED_KEYS + 1, "memory is bounded");
    }
}
