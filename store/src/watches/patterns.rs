//! Watches on the set of keys that match a pattern.
//!
//! Every key that is added or removed is compared with all tracked patterns. To bound that cost, the number
//! and lifetime of the patterns are limited. A pattern that is no longer tracked counts as changed. All
//! replicas must use the same limits.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::Arc;

use electrode_replica::RestoreError;

use crate::databases::{DATABASES, keyspace_watch_name};
use crate::image_fields::{NUMBER_BYTES, read_length, read_number, read_string, write_number, write_string};
use crate::key::hash;
use crate::pattern::Pattern;

const PATTERNS_MAX: usize = 64;
const PREFIX_BYTES: usize = 8;
const PATTERN_BYTES_MAX: usize = 256;
const LIFETIME_MS: u64 = 60_000;
/// The work limit for matching one key against a pattern. A key that exceeds it is conservatively treated as a match.
const COMPARISONS_MAX: usize = 1024;

/// Returns the pseudo-key to watch for added or removed keys that match `pattern`. An empty or very long
/// pattern matches every key of the database.
pub fn listing_name(database: u8, pattern: &[u8]) -> Vec<u8> {
    [&keyspace_watch_name(database)[..], if pattern.len() <= PATTERN_BYTES_MAX { pattern } else { &[] }]
        .concat()
}

#[derive(Debug)]
struct TrackedPattern {
    name: Vec<u8>,
    until_ms: u64,
    database: u8,
    pattern: Pattern,
}

impl TrackedPattern {
    /// Parses `name`. Returns `None` unless it is a [`listing_name`] with a pattern.
    fn new(name: &[u8], until_ms: u64) -> Option<Arc<Self>> {
        let (prefix, pattern) = name.split_first_chunk::<PREFIX_BYTES>()?;
        let database = prefix[PREFIX_BYTES - 1] % DATABASES as u8;
        (*prefix == keyspace_watch_name(database) && (1..=PATTERN_BYTES_MAX).contains(&pattern.len())).then(
            || Arc::new(Self { name: name.to_vec(), until_ms, database, pattern: Pattern::new(pattern) }),
        )
    }
}

/// The tracked patterns, in order of expiry. The methods return the hashes of the pseudo-keys to mark as changed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Patterns(VecDeque<Arc<TrackedPattern>>);

impl Patterns {
    /// Starts tracking the pattern in `name`, if it contains one. If that evicts another pattern, returns the
    /// evicted pattern's hash.
    pub(crate) fn track(&mut self, name: &[u8], now_ms: u64) -> Option<u64> {
        let new = TrackedPattern::new(name, now_ms.saturating_add(LIFETIME_MS))?;
        self.0.retain(|old| old.name != name);
        self.0.push_back(new);
        self.evict(now_ms)
    }

    /// Removes the oldest pattern if it has expired, or if there are too many.
    pub(crate) fn evict(&mut self, now_ms: u64) -> Option<u64> {
        if self.0.front()?.until_ms > now_ms && self.0.len() <= PATTERNS_MAX {
            return None;
        }
        self.0.pop_front().map(|tracked| hash(&tracked.name))
    }

    /// Returns the hashes of the database's patterns that match `key`, or of all its patterns if `key` is `None`.
    pub(crate) fn matching(&self, database: u8, key: Option<&[u8]>) -> Vec<u64> {
        let matching = self.0.iter().filter(|tracked| {
            tracked.database == database
                && key.and_then(|key| tracked.pattern.matches(key, &mut { COMPARISONS_MAX })) != Some(false)
        });
        matching.map(|tracked| hash(&tracked.name)).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the encoded size in a snapshot.
    pub(crate) fn image_bytes(&self) -> usize {
        NUMBER_BYTES + self.0.iter().map(|tracked| 2 * NUMBER_BYTES + tracked.name.len()).sum::<usize>()
    }

    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        write_number(out, self.0.len() as u64)?;
        for tracked in &self.0 {
            write_string(out, &tracked.name)?;
            write_number(out, tracked.until_ms)?;
        }
        Ok(())
    }

    pub(crate) fn read(image: &mut dyn Read) -> Result<Self, RestoreError> {
        let all = (0..read_length(image, PATTERNS_MAX)?).map(|_| {
            TrackedPattern::new(&read_string(image, PREFIX_BYTES + PATTERN_BYTES_MAX)?, read_number(image)?)
                .ok_or_else(|| RestoreError::Unreadable("invalid watched pattern".into()))
        });
        all.collect::<Result<_, _>>().map(Self)
    }
}
