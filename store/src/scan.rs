//! Walking through the keys of a database, some at a time.
//!
//! Whoever walks from 0 until the cursor is 0 again meets every key that was there all the time, at whichever replica he goes on:
//! keys stand in the order of their hash, and a cursor is a place in it.

use super::databases::database_of;
use super::pattern::Pattern;
use super::{Failure, KvStore};

/// Keys that are looked at in one step at most: few enough that nobody waits for it.
pub const SCAN_KEYS_MAX: usize = 10_000;
/// Cursors have 53 bits, which clients that count in floating point take as they are. Keys of one cursor come together.
const CURSOR_SHIFT: u32 = 11;
/// Comparisons of a byte with a pattern in one step.
const COMPARISONS_MAX: usize = 10_000_000;
/// Visiting a key takes about as long as this many comparisons.
const KEY_COST: usize = 32;
/// The greatest [`worst_cost`].
pub(super) const STEP_COST_MAX: usize = SCAN_KEYS_MAX * KEY_COST + COMPARISONS_MAX;

impl KvStore {
    /// The next place, and the keys from `cursor` to there that are like `pattern`, in `bytes_max` at most.
    #[doc(hidden)]
    pub fn scan(
        &self,
        database: u8,
        cursor: u64,
        count: u32,
        pattern: &[u8],
        bytes_max: usize,
    ) -> Result<(u64, Vec<&[u8]>), Failure> {
        // The next place comes along.
        let (mut found, mut room) =
            (Vec::new(), bytes_max.checked_sub(1 + 4 + 8).ok_or(Failure::ResultTooLong)?);
        let (pattern, mut comparisons) = (Pattern::new(pattern), COMPARISONS_MAX);
        let Some(space) = self.space(database) else { return Ok((0, found)) };
        let Some(first) = cursor.checked_mul(1 << CURSOR_SHIFT) else { return Ok((0, found)) };
        let (count, mut looked_at) = ((count as usize).clamp(1, SCAN_KEYS_MAX), 0);
        // Where the keys of the last place begin among those found.
        let (mut place, mut begin) = (None, 0);
        for (key, pair) in space.pairs.iter_from(first) {
            let here = key.hash() >> CURSOR_SHIFT;
            if place != Some(here) {
                if looked_at >= count {
                    return Ok((here, found));
                }
                (place, begin) = (Some(here), found.len());
            }
            looked_at += 1;
            if !self.is_there(pair) {
                continue;
            }
            let taken = match pattern.matches(database_of(&key.bytes).1, &mut comparisons) {
                Some(false) => continue,
                Some(true) => room.checked_sub(4 + key.bytes.len()).ok_or(Failure::ResultTooLong),
                None => Err(Failure::PatternTooHard),
            };
            match taken {
                Ok(rest) => room = rest,
                // The next step begins here.
                Err(_) if here > cursor => {
                    found.truncate(begin);
                    return Ok((here, found));
                }
                Err(failure) => return Err(failure),
            }
            found.push(&*key.bytes);
        }
        Ok((0, found))
    }
}

/// The cursor at which a walk meets the key that the store calls `name`.
pub fn cursor_of(name: &[u8]) -> u64 {
    super::key::hash(name) >> CURSOR_SHIFT
}

/// An upper bound on the work of one step, in comparisons, whatever is stored.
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
    use crate::databases::name_in;
    use std::collections::BTreeSet;

    #[test]
    fn patterns_are_those_of_redis() {
        for (pattern, like, unlike) in [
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
            for (words, expected) in [(like, true), (unlike, false)] {
                for word in words {
                    let is_like = Pattern::new(pattern.as_bytes()).matches(word.as_bytes(), &mut 1000);
                    assert_eq!(is_like, Some(expected), "{word} {pattern}");
                }
            }
        }
        let (key, pattern) = ("a".repeat(60_000), format!("*{}b", "a".repeat(30_000)));
        let mut store = KvStore::default();
        store.set(key.as_bytes(), b"", None);
        let (first, none) = store.scan(0, 0, 1, pattern.as_bytes(), 1 << 20).unwrap();
        assert_eq!(none.len(), 0);
        assert_eq!(store.scan(0, first, 1, pattern.as_bytes(), 1 << 20), Err(Failure::PatternTooHard));
    }

    /// Reading the pattern again for each byte or key would take hours here.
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

    /// All keys of a database, `count` at a time.
    fn walk(store: &KvStore, database: u8, count: u32, bytes_max: usize) -> Vec<Vec<u8>> {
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
    fn every_key_is_met_once() {
        let mut store = KvStore::default();
        let mut keys = [BTreeSet::new(), BTreeSet::new()];
        for n in 0..1000_u32 {
            let database = n as u8 % 2;
            let key = name_in(database, &n.to_be_bytes()).into_owned();
            store.set(&key, b"", None);
            keys[usize::from(database)].insert(key);
        }
        store.set(b"gone", b"", Some(0));
        for (count, bytes_max) in [(1, 1000), (7, 1000), (300, 1000), (u32::MAX, 1 << 20)] {
            for (database, keys) in keys.iter().enumerate() {
                let met = walk(&store, database as u8, count, bytes_max);
                assert_eq!(met.len(), keys.len());
                assert_eq!(met.into_iter().collect::<BTreeSet<_>>(), *keys);
            }
        }
        let (first, _) = store.scan(0, 0, 10, b"*", 16).unwrap();
        let refused = Err(Failure::ResultTooLong);
        assert_eq!(store.scan(0, first, 10, b"*", 16), refused, "not even one fits");
        assert_eq!(store.scan(0, u64::MAX, 10, b"*", 1000), Ok((0, vec![])));
        assert_eq!(store.scan(9, 0, 10, b"*", 1000), Ok((0, vec![])));
    }
}
