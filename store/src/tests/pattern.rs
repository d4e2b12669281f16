//! Compares compiled glob patterns with the matcher of earlier releases. They must agree, so that replaying
//! an old log gives the same results.

use crate::pattern::Pattern;

#[test]
fn compiled_pattern_agrees_with_reference_matcher() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut seen = std::collections::BTreeSet::new();
    for round in 0..100_000 {
        let mut text = |alphabet: &[u8]| -> Vec<u8> {
            (0..rng.usize(0..9))
                .map(|_| alphabet.get(rng.usize(0..=alphabet.len())).map_or(rng.u8(..), |b| *b))
                .collect()
        };
        let (key, pattern) = (text(b"aaab-]\\\0\xff"), text(b"aab***?[[]^--\\\0\xff"));
        let [mut old, mut new] = [round % 30; 2];
        let expected = reference_match(&key, &pattern, &mut old);
        let found = Pattern::new(&pattern).matches(&key, &mut new);
        assert_eq!(found.zip(Some(new)), expected.zip(Some(old)), "{key:?} {pattern:?}");
        seen.insert(found);
    }
    assert_eq!(seen.len(), 3);
}

/// The matcher of earlier releases, copied unchanged.
fn reference_match(key: &[u8], pattern: &[u8], comparisons: &mut usize) -> Option<bool> {
    let (mut at, mut from) = (0, 0);
    // The pattern and key positions after the last star, which is the only one that backtracks.
    let mut star = None;
    while at < key.len() {
        *comparisons = comparisons.checked_sub(1)?;
        match pattern.get(from) {
            Some(b'*') => {
                from += 1;
                star = Some((from, at));
                continue;
            }
            Some(_) => {
                if let Some(length) = match_token(key[at], &pattern[from..]) {
                    (at, from) = (at + 1, from + length);
                    continue;
                }
            }
            None if pattern.is_empty() => return Some(true),
            None => {}
        }
        let Some((after_star, consumed)) = star else { return Some(false) };
        star = Some((after_star, consumed + 1));
        (at, from) = (consumed + 1, after_star);
    }
    Some(pattern[from..].iter().all(|byte| *byte == b'*'))
}

/// Returns the length of the pattern's first token if that matches `byte`.
fn match_token(byte: u8, pattern: &[u8]) -> Option<usize> {
    match pattern {
        [b'?', ..] => Some(1),
        [b'\\', literal, ..] => (*literal == byte).then_some(2),
        [b'[', rest @ ..] => {
            let is_negated = rest.first() == Some(&b'^');
            let (mut at, mut found) = (usize::from(is_negated), false);
            loop {
                match &rest[at.min(rest.len())..] {
                    // An unclosed class ends with the pattern.
                    [] => break,
                    [b']', ..] => {
                        at += 1;
                        break;
                    }
                    [b'\\', literal, ..] => {
                        found |= *literal == byte;
                        at += 2;
                    }
                    [a, b'-', b, ..] => {
                        found |= (*a.min(b)..=*a.max(b)).contains(&byte);
                        at += 3;
                    }
                    [literal, ..] => {
                        found |= *literal == byte;
                        at += 1;
                    }
                }
            }
            (found != is_negated).then_some(1 + at)
        }
        [literal, ..] => (*literal == byte).then_some(1),
        [] => None,
    }
}
