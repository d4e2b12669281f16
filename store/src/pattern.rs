//! Redis glob patterns: `*`, `?`, `[a-z]`, `[^a]` and `\` escapes, compiled so that a comparison takes constant time.
//!
//! A SCAN stops after a fixed number of comparisons, and every replica executes a SCAN that is part of a
//! writing transaction. All releases must therefore count comparisons identically, or replicas would diverge.

#[derive(Copy, Clone, Debug, PartialEq, Eq)]
enum Token {
    Star,
    Any,
    Byte(u8),
    /// An index into [`Pattern::classes`].
    Class(u32),
}

/// A set of bytes, one bit each.
#[derive(Debug, Default)]
struct Class([u64; 4]);

impl Class {
    /// Parses a character class from the text after `[`, and returns it with the rest of the pattern. An
    /// unclosed class extends to the end of the pattern.
    fn parse(text: &[u8]) -> (Self, &[u8]) {
        let negated = text.strip_prefix(b"^");
        let (mut class, mut text) = (Self::default(), negated.unwrap_or(text));
        let rest = loop {
            let (a, b, rest) = match text {
                [] => break text,
                [b']', rest @ ..] => break rest,
                [b'\\', byte, rest @ ..] => (byte, byte, rest),
                [a, b'-', b, rest @ ..] => (a, b, rest),
                [byte, rest @ ..] => (byte, byte, rest),
            };
            class.insert(usize::from(*a.min(b)), usize::from(*a.max(b)));
            text = rest;
        };
        (if negated.is_some() { Self(class.0.map(|word| !word)) } else { class }, rest)
    }

    fn insert(&mut self, first: usize, last: usize) {
        for (word, bits) in self.0[..=last / 64].iter_mut().enumerate().skip(first / 64) {
            let (low, high) = (first.saturating_sub(word * 64), (last - word * 64).min(63));
            *bits |= (u64::MAX << low) & (u64::MAX >> (63 - high));
        }
    }

    fn contains(&self, byte: u8) -> bool {
        (self.0[usize::from(byte / 64)] >> (byte % 64)) & 1 == 1
    }
}

/// A compiled pattern. The empty pattern matches every key.
#[derive(Debug)]
pub(super) struct Pattern {
    tokens: Vec<Token>,
    classes: Vec<Class>,
    /// All tokens from this index on are stars.
    stars_from: usize,
}

impl Pattern {
    pub(crate) fn new(mut text: &[u8]) -> Self {
        let (mut tokens, mut classes) = (Vec::new(), Vec::new());
        loop {
            let (token, rest) = match text {
                [] => break,
                [b'*', rest @ ..] => (Token::Star, rest),
                [b'?', rest @ ..] => (Token::Any, rest),
                [b'[', rest @ ..] => {
                    let (class, rest) = Class::parse(rest);
                    classes.push(class);
                    (Token::Class(classes.len() as u32 - 1), rest)
                }
                [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (Token::Byte(*byte), rest),
            };
            tokens.push(token);
            text = rest;
        }
        let stars_from = tokens.iter().rposition(|token| *token != Token::Star).map_or(0, |last| last + 1);
        Self { tokens, classes, stars_from }
    }

    /// Returns whether `key` matches, and deducts the work from the `comparisons` budget. Returns `None` if the budget runs out.
    pub(crate) fn matches(&self, key: &[u8], comparisons: &mut usize) -> Option<bool> {
        let (mut at, mut next) = (0, 0);
        // The token after the last star, and where in the key that star ends. Only the last star backtracks.
        let mut star = None;
        while let Some(&byte) = key.get(at) {
            *comparisons = comparisons.checked_sub(1)?;
            let is_match = match self.tokens.get(next) {
                Some(Token::Star) if next + 1 == self.tokens.len() => {
                    *comparisons = comparisons.checked_sub(key.len() - at)?;
                    return Some(true);
                }
                Some(Token::Star) => {
                    next += 1;
                    star = Some((next, at));
                    continue;
                }
                Some(Token::Any) => true,
                Some(Token::Byte(literal)) => *literal == byte,
                Some(Token::Class(index)) => self.classes[*index as usize].contains(byte),
                None if self.tokens.is_empty() => return Some(true),
                None => false,
            };
            if is_match {
                (at, next) = (at + 1, next + 1);
            } else {
                let Some((after, end)) = star else { return Some(false) };
                star = Some((after, end + 1));
                (at, next) = (end + 1, after);
            }
        }
        Some(next >= self.stars_from)
    }
}
