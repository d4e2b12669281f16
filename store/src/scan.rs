//! SCAN: incremental iteration over a database.
//!
//! Keys are ordered by hash, and a cursor is a position in that order. A full scan therefore returns every
//! key that existed throughout, even if it switches replicas.

use super::databases::database_of;
use super::pattern::Pattern;
use super::{Failure, KvStore};

/// The most keys that one step examines, which keeps it from delaying other requests.
pub const SCAN_KEYS_MAX: usize = 10_000;
/// Cursors have 53 bits, so that clients can hold them in a double. Keys with the same cursor are returned together.
const CURSOR_SHIFT: u32 = 11;
/// The most pattern comparisons per step.
const COMPARISONS_MAX: usize = 10_000_000;
/// Visiting a key takes about as long as this many comparisons.
const KEY_COST: usize = 32;
/// The maximum that [`worst_cost`] can return.
pub(super) const STEP_COST_MAX: usize = SCAN_KEYS_MAX * KEY_COST + COMPARISONS_MAX;

impl KvStore {
    /// Runs one scan step from `cursor`. Returns the next cursor (0 at the end) and the matching keys, whose
    /// encoding fits `bytes_max`.
    #[doc(hidden)]
    pub fn scan(
        &self,
        database: u8,
        cursor: u64,
        count: u32,
        pattern: &[u8],
        bytes_max: usize,
    ) -> Result<(u64, Vec<&[u8]>), Failure> {
        // Reserve space for the result's type byte and the length-prefixed next cursor.
        let (mut found, mut available) =
            (Vec::new(), bytes_max.checked_sub(1 + 4 + 8).ok_or(Failure::ResultTooLong)?);
        let (pattern, mut comparisons) = (Pattern::new(pattern), COMPARISONS_MAX);
        let Some(keyspace) = self.keyspace(database) else { return Ok((0, found)) };
        let Some(first) = cursor.checked_mul(1 << CURSOR_SHIFT) else { return Ok((0, found)) };
        let (count, mut examined) = ((count as usize).clamp(1, SCAN_KEYS_MAX), 0);
        // The current cursor position, and the index in `found` of its first key.
        let (mut position, mut position_start) = (None, 0);
        for (key, pair) in keyspace.pairs.iter_from(first) {
            let key_cursor = key.hash() >> CURSOR_SHIFT;
            if position != Some(key_cursor) {
                if examined >= count {
                    return Ok((key_cursor, found));
                }
                (position, position_start) = (Some(key_cursor), found.len());
            }
            examined += 1;
            if !self.is_live(pair) {
                continue;
            }
            let remaining = match pattern.matches(database_of(&key.bytes).1, &mut comparisons) {
                Some(false) => continue,
                Some(true) => available.checked_sub(4 + key.bytes.len()).ok_or(Failure::ResultTooLong),
                None => Err(Failure::PatternTooHard),
            };
            match remaining {
                Ok(rest) => available = rest,
                // A limit is reached, but this step has made progress. Leave the keys at this position to the next step.
                Err(_) if key_cursor > cursor => {
                    found.truncate(position_start);
                    return Ok((key_cursor, found));
                }
                Err(failure) => return Err(failure),
            }
            found.push(&*key.bytes);
        }
        Ok((0, found))
    }
}

/// Returns the cursor position of a key, given with its database prefix.
pub fn cursor_of(name: &[u8]) -> u64 {
    super::key::hash(name) >> CURSOR_SHIFT
}

/// Returns an upper bound on the work of one step, in comparisons. It holds for any stored data.
pub(super) fn worst_cost(count: u32, pattern: &[u8]) -> usize {
    let keys = (count as usize).clamp(1, SCAN_KEYS_MAX);
    // Without backtracking the work per key does not depend on the key's length.
    let backtracks = pattern.strip_suffix(b"*").unwrap_or(pattern).contains(&b'*');
    let per_key = if backtracks { COMPARISONS_MAX } else { pattern.len() };
    keys * KEY_COST + keys.saturating_mul(per_key).min(COMPARISONS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::databases::prefixed_key;
    use std::collections::BTreeSet;

    #[test]
    fn patterns_match_like_redis() {
        for (pattern, matching, non_matching) in [
            ("", &["", "a"][..], &[][..]),
            ("*", &["", "abc"], &[]),
            ("h?llo", &["hello", "hallo"], &["hllo", "heello"]),
            ("h*llo", &["hllo", "heeeello"], &["hllo!", "ello"]),
            ("h[ae]llo", &["hello", "hallo"], &["hillo"]),
            ("h[^e]llo", &["hallo"], &["hello"]),
            ("h[b-a]llo", &["hallo", "hbllo"], &["hcllo"]),
            ("*a*b", &["ab", "xaab", "aabab"], &["ba", "abc"]),
            ("a\\*", &["a*"], &["ab", "a\\*"]),
            ("a[\\]]", &["a]"], &["a\\"]),
            ("a[bc", &["ab", "ac"], &["ad", "a["]),
            ("a\\", &["a\\"], &["a"]),
            ("user:*:name", &["user:1:name", "user::name"], &["user:1:mail"]),
        ] {
            for (candidates, expected) in [(matching, true), (non_matching, false)] {
                for candidate in candidates {
                    let is_match = Pattern::new(pattern.as_bytes()).matches(candidate.as_bytes(), &mut 1000);
                    assert_eq!(is_match, Some(expected), "{candidate} {pattern}");
                }
            }
        }
        let (key, pattern) = ("a".repeat(60_000), format!("*{}b", "a".repeat(30_000)));
        let mut store = KvStore::default();
        store.set(key.as_bytes(), b"", None);
        let (first, found) = store.scan(0, 0, 1, pattern.as_bytes(), 1 << 20).unwrap();
        assert_eq!(found.len(), 0);
        assert_eq!(store.scan(0, first, 1, pattern.as_bytes(), 1 << 20), Err(Failure::PatternTooHard));
    }

    /// Parsing the pattern again for each byte or key would make this test take hours.
    #[test]
    fn a_long_pattern_is_read_once_per_step() {
        let mut store = KvStore::default();
        (0..10_000).for_each(|n| store.set(format!("{n:040}").as_bytes(), b"", None));
        let class = format!("*[{}7]", "x".repeat(1_000_000));
        let stars = format!("{}7{}", "?".repeat(39), "*".repeat(1_000_000));
        for pattern in [class, stars] {
            let (next, keys) = store.scan(0, 0, 10_000, pattern.as_bytes(), 1 << 20).unwrap();
            assert_eq!((next, keys.len()), (0, 1000));
        }
    }

    /// Scans a whole database.
    fn scan_all(store: &KvStore, database: u8, count: u32, bytes_max: usize) -> Vec<Vec<u8>> {
        let (mut all, mut cursor) = (Vec::new(), 0);
        loop {
            let (next, keys) = store.scan(database, cursor, count, b"*", bytes_max).unwrap();
            all.extend(keys.into_iter().map(<[u8]>::to_vec));
            if next == 0 {
                return all;
            }
            assert!(next > cursor && next < 1 << 53);
            cursor = next;
        }
    }

    #[test]
    fn scan_returns_every_key_once() {
        let mut store = KvStore::default();
        let mut keys = [BTreeSet::new(), BTreeSet::new()];
        for n in 0..1000_u32 {
            let database = n as u8 % 2;
            let key = prefixed_key(database, &n.to_be_bytes()).into_owned();
            store.set(&key, b"", None);
            keys[usize::from(database)].insert(key);
        }
        store.set(b"gone", b"", Some(0));
        for (count, bytes_max) in [(1, 1000), (7, 1000), (300, 1000), (u32::MAX, 1 << 20)] {
            for (database, keys) in keys.iter().enumerate() {
                let seen = scan_all(&store, database as u8, count, bytes_max);
                assert_eq!(seen.len(), keys.len());
                assert_eq!(seen.into_iter().collect::<BTreeSet<_>>(), *keys);
            }
        }
        let (first, _) = store.scan(0, 0, 10, b"*", 16).unwrap();
        let refused = Err(Failure::ResultTooLong);
        assert_eq!(store.scan(0, first, 10, b"*", 16), refused, "not even one fits");
        assert_eq!(store.scan(0, u64::MAX, 10, b"*", 1000), Ok((0, vec![])));
        assert_eq!(store.scan(9, 0, 10, b"*", 1000), Ok((0, vec![])));
    }
}
