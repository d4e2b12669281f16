//! The user-space index of the kernel read cache (L14): its entries, their cache keys and their expiry.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::Endpoint;
use crate::answers::{Answer, Caller, Question, places};
use crate::backend::Answering;

/// Buckets of the index by cache key.
const BUCKETS: usize = 4096;

/// The cache key and expiry time of a cached response.
#[doc(alias = "CacheKey")]
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Rests {
    /// The cache key, as passed to [`Answers::changed`].
    pub on: u64,
    /// The expiry time, if any, on the clock of [`Answers::pass_time`].
    pub until: Option<u64>,
}

/// Refreshes a cache entry: appends the current response to a query and returns its cache key, or `None` to
/// drop the entry.
pub type Again<'a> = dyn FnMut(&[u8], &mut Vec<u8>) -> Option<Rests> + 'a;

/// What is in the kernel's table.
#[derive(Debug, Default)]
pub(super) struct ReadCache {
    /// By place; there are none until something is kept.
    kept: Vec<Option<Entry>>,
    /// How many are kept.
    len: usize,
    /// Slots by cache key.
    by_key: Vec<Vec<u32>>,
    /// When answers end, and their places.
    ends: BTreeSet<(u64, u32)>,
    until: u64,
}

/// A cached query and its cache key.
#[derive(Debug)]
struct Entry {
    /// The message that asked.
    asked: Vec<u8>,
    rests: Rests,
}

/// The kernel read cache, returned by [`Endpoint::answers`].
///
/// While this endpoint leads and [`Self::allow_until`] permits it, the kernel serves a repeated query by
/// rewriting its packet into the response, without waking the process. The caller must invalidate entries
/// ([`Self::changed`], [`Self::pass_time`]) before it reveals a change to anyone. Each opening of the gate
/// starts with an empty cache.
///
/// The kernel serves only clients that recently reached this process ([`Self::admit`]), so the cache does not
/// bypass a firewall.
///
/// A query is a message that starts with `struct elec_ask` of `bpf/src/abi/wire.h`, and a response starts
/// with `struct elec_told`. A read batch is served only if every query hits; otherwise
/// the whole batch goes to the process.
///
/// On a follower, the response cached for one write serves all writes: it redirects the client to the leader.
#[doc(alias = "ReadCache")]
pub struct Answers<'a> {
    table: &'a mut ReadCache,
    memory: &'a mut dyn Answering,
}

impl Endpoint {
    /// Returns the kernel read cache, or `None` if it is unavailable or disabled
    /// ([`crate::config::EndpointConfig::answers`]), or while a key encrypts.
    #[doc(alias = "read_cache")]
    pub fn answers(&mut self) -> Option<Answers<'_>> {
        let memory = self.path.answering().filter(|_| !self.encryption.is_on())?;
        Some(Answers { table: &mut self.read_cache, memory })
    }

    pub(super) fn clear_read_cache(&mut self) {
        if let Some(mut answers) = self.answers() {
            answers.allow_until(0, 0);
            answers.clear();
        }
    }
}

impl Answers<'_> {
    /// Lets the kernel serve responses until `until_ns`, on the clock of [`Endpoint::now_ns`]. The caller
    /// guarantees that no other member leads before then. `slept_ns` is the value of [`Endpoint::slept_ns`]
    /// when that deadline was known to be valid.
    #[doc(alias = "lease")]
    pub fn allow_until(&mut self, until_ns: u64, slept_ns: u64) {
        let until = if until_ns == 0 { 0 } else { until_ns + slept_ns.saturating_sub(1 << 62) };
        if until != self.table.until {
            self.table.until = until;
            self.memory.allow_until(until);
        }
    }

    /// Returns whether the cache had a hit since the last call.
    pub fn were_given(&mut self) -> bool {
        self.memory.take_answered()
    }

    /// Returns the number of cached responses.
    pub fn len(&self) -> usize {
        self.table.len
    }

    /// Returns whether the cache is empty.
    pub fn is_empty(&self) -> bool {
        self.table.len == 0
    }

    /// Lets the kernel serve the client at `from` for the next few seconds.
    pub fn admit(&mut self, from: SocketAddr) {
        let caller = Caller::new(self.memory.seed(), from);
        self.memory.admit(caller);
    }

    /// Caches the response `told` to the query `asked`. Returns `true` if the query had neither an existing
    /// slot nor a free one.
    ///
    /// In that case it evicts a colliding entry that had no hit since the last eviction scan. If there is
    /// none, the next insertion evicts one.
    #[doc(alias = "insert")]
    pub fn keep(&mut self, asked: &[u8], told: &[u8], rests: Rests) -> bool {
        let Some(question) = Question::of_any(asked) else { return false };
        let Some(answer) = Answer::new(self.memory.seed(), &question, told) else { return false };
        self.table.make_room(self.memory.places());
        let both = places(answer.hash, self.memory.places());
        let holds = |place: &u32| {
            let kept = &self.table.kept[*place as usize];
            kept.as_ref().is_some_and(|kept| Question::of_any(&kept.asked).as_ref() == Some(&question))
        };
        let is_free = |place: &u32| self.table.kept[*place as usize].is_none();
        let easy = both.into_iter().find(holds).or_else(|| both.into_iter().find(is_free));
        if let Some(place) = easy.or_else(|| both.into_iter().find(|place| !self.memory.take_used(*place))) {
            self.table.forget(place);
            self.memory.write(place, &answer);
            self.table.insert(place, Entry { asked: asked.to_vec(), rests });
        }
        easy.is_none()
    }

    /// Invalidates the cache key `number`. Entries that had a hit since they were written are refreshed
    /// through `again`, and the others are removed.
    #[doc(alias = "invalidate")]
    pub fn changed(&mut self, number: u64, again: &mut Again<'_>) {
        let Some(places) = self.table.by_key.get_mut(number as usize % BUCKETS) else { return };
        for place in std::mem::take(places) {
            let Some(kept) = self.table.take(place) else { continue };
            if kept.rests.on != number {
                self.table.insert(place, kept);
                continue;
            }
            let (asked, mut told) = (kept.asked, Vec::new());
            let rests = if self.memory.take_used(place) { again(&asked, &mut told) } else { None };
            let question = Question::of_any(&asked).filter(|_| rests.is_some());
            let answer = question.and_then(|question| Answer::new(self.memory.seed(), &question, &told));
            match (rests, answer) {
                (Some(rests), Some(answer)) => {
                    self.memory.write(place, &answer);
                    self.table.insert(place, Entry { asked, rests });
                }
                _ => self.memory.clear(place),
            }
        }
    }

    /// Returns whether any entry has an expiry time.
    pub fn end_sometime(&self) -> bool {
        !self.table.ends.is_empty()
    }

    /// Removes the entries that have expired at `now`.
    pub fn pass_time(&mut self, now: u64) {
        while let Some((_, place)) = self.table.ends.first().copied().filter(|(end, _)| *end <= now) {
            self.table.forget(place);
            self.memory.clear(place);
        }
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        if self.is_empty() {
            return;
        }
        for place in 0..self.memory.places() {
            if self.table.take(place).is_some() {
                self.memory.clear(place);
            }
        }
        self.table.by_key.iter_mut().for_each(Vec::clear);
    }
}

impl ReadCache {
    fn make_room(&mut self, places: u32) {
        if self.kept.is_empty() {
            self.kept.resize_with(places as usize, || None);
            self.by_key.resize(BUCKETS, Vec::new());
        }
    }

    fn insert(&mut self, place: u32, kept: Entry) {
        self.by_key[kept.rests.on as usize % BUCKETS].push(place);
        if let Some(until) = kept.rests.until {
            self.ends.insert((until, place));
        }
        self.len += 1;
        let replaced = self.kept[place as usize].replace(kept);
        assert!(replaced.is_none(), "L14: a cache slot is indexed twice");
    }

    /// What is in a place, which stays in the list of what it rests on.
    fn take(&mut self, place: u32) -> Option<Entry> {
        let kept = self.kept.get_mut(place as usize)?.take()?;
        self.len -= 1;
        if let Some(until) = kept.rests.until {
            self.ends.remove(&(until, place));
        }
        Some(kept)
    }

    fn forget(&mut self, place: u32) {
        if let Some(kept) = self.take(place) {
            self.by_key[kept.rests.on as usize % BUCKETS].retain(|of| *of != place);
        }
    }
}
