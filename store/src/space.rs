//! One database: its pairs, their deadlines, and the running hash of what is in them.

use std::collections::BTreeSet;
use std::sync::Arc;

use electrode_replica::digest::Chain;
use inline_array::InlineArray;

use super::key::Name;
use super::pair_map::PairMap;
use super::pairs::{PAIR_OVERHEAD_BYTES, Pair};

/// Beyond so many pairs they are given back by a thread of their own.
const MANY_PAIRS: usize = 10_000;

/// A database. A copy of `pairs` is free, and later changes copy only what they touch: this is what makes a snapshot of any size cost
/// nothing while it is taken.
#[derive(Clone, Debug, Default)]
pub(super) struct Space {
    pub pairs: PairMap,
    /// Hash of all pairs, whatever the order in which they came.
    pub contents: u64,
    /// Keys that have a deadline, by deadline. Follows from `pairs`.
    pub deadlines: BTreeSet<(u64, InlineArray)>,
    /// How many of them are due and not dropped yet. Follows from `deadlines` and the clock.
    pub due: usize,
    /// Follows from `pairs`.
    pub bytes: u64,
}

impl Space {
    /// Pairs for somebody who asks.
    pub fn len(&self) -> usize {
        self.pairs.len() - self.due
    }

    /// The next deadline that comes.
    pub fn next_deadline(&self, clock_ms: u64) -> Option<u64> {
        let (last, _) = self.deadlines.last()?;
        let after = (clock_ms.saturating_add(1), InlineArray::default());
        (*last > clock_ms).then(|| self.deadlines.range(after..).next().map(|(at, _)| *at))?
    }

    /// The clock went on; returns the keys that are due since then.
    pub fn advance(&mut self, before: u64, now: u64) -> Vec<InlineArray> {
        if self.deadlines.last().is_none_or(|(last, _)| *last <= before) {
            return Vec::new();
        }
        let after = |ms: u64| (ms.saturating_add(1), InlineArray::default());
        let due = self.deadlines.range(after(before)..after(now)).map(|(_, key)| key.clone());
        let due: Vec<_> = due.collect();
        self.due += due.len();
        due
    }

    /// Stores a pair, over whatever the key held.
    pub fn set(&mut self, name: Name<'_>, value: &[u8], deadline_ms: Option<u64>, clock_ms: u64) {
        let chain = Chain::seeded(0x6b65_7920_7661_6c75).bytes(name.bytes).bytes(value);
        self.bytes += value.len() as u64;
        let Some(pair) = self.pairs.get_mut(name) else {
            let key = name.to_key();
            self.bytes += key.bytes.len() as u64 + PAIR_OVERHEAD_BYTES;
            self.index(&key.bytes, deadline_ms, clock_ms);
            let pair = Pair { value: value.into(), deadline_ms, chain };
            self.contents = self.contents.wrapping_add(pair.hash());
            self.pairs.insert(key, pair);
            return;
        };
        self.contents = self.contents.wrapping_sub(pair.hash());
        self.bytes -= pair.value.len() as u64;
        // In place, unless a snapshot or the length is in the way.
        match Arc::get_mut(&mut pair.value).filter(|old| old.len() == value.len()) {
            Some(old) => old.copy_from_slice(value),
            None => pair.value = value.into(),
        }
        pair.chain = chain;
        let old = std::mem::replace(&mut pair.deadline_ms, deadline_ms);
        self.contents = self.contents.wrapping_add(pair.hash());
        self.reindex(name, old, deadline_ms, clock_ms);
    }

    /// Gives a pair another deadline; whether it is there. The value is not touched, however long it is.
    pub fn redate(&mut self, name: Name<'_>, deadline_ms: Option<u64>, clock_ms: u64) -> bool {
        let Some(pair) = self.pairs.get_mut(name) else { return false };
        self.contents = self.contents.wrapping_sub(pair.hash());
        let old = std::mem::replace(&mut pair.deadline_ms, deadline_ms);
        self.contents = self.contents.wrapping_add(pair.hash());
        self.reindex(name, old, deadline_ms, clock_ms);
        true
    }

    /// Drops a pair.
    pub fn remove(&mut self, name: Name<'_>, clock_ms: u64) {
        let Some((key, pair)) = self.pairs.remove(name) else { return };
        self.contents = self.contents.wrapping_sub(pair.hash());
        self.bytes -= (key.bytes.len() + pair.value.len()) as u64 + PAIR_OVERHEAD_BYTES;
        self.unindex(&key.bytes, pair.deadline_ms, clock_ms);
    }

    /// Drops all pairs, at once however many they are.
    pub fn clear(&mut self) {
        let old = std::mem::take(self);
        if old.pairs.len() > MANY_PAIRS {
            // If there is no thread, they are given back here.
            let _ = std::thread::Builder::new().name("flush".into()).spawn(move || drop(old));
        }
    }

    fn reindex(&mut self, name: Name<'_>, old: Option<u64>, new: Option<u64>, clock_ms: u64) {
        if old != new {
            let (key, _) = self.pairs.get(name).expect("it is there");
            let key = key.bytes.clone();
            self.unindex(&key, old, clock_ms);
            self.index(&key, new, clock_ms);
        }
    }

    fn index(&mut self, key: &InlineArray, deadline_ms: Option<u64>, clock_ms: u64) {
        let Some(at) = deadline_ms else { return };
        self.deadlines.insert((at, key.clone()));
        self.due += usize::from(at <= clock_ms);
    }

    fn unindex(&mut self, key: &InlineArray, deadline_ms: Option<u64>, clock_ms: u64) {
        let Some(at) = deadline_ms else { return };
        self.deadlines.remove(&(at, key.clone()));
        self.due -= usize::from(at <= clock_ms);
    }
}
