//! Lua 5.1 pattern matching with bounded steps and depth.
//!
//! Lua's own matcher has no bounds: a short pattern can run for years, and a long one overflows the stack and kills the process.

use std::ops::Range;

use mlua::{IntoLua, Lua, LuaString, MultiValue, Value};

use super::Budget;

/// The recursion limit. Each repetition or capture takes one level.
const DEPTH_MAX: u32 = 200;
const CAPTURES_MAX: usize = 32;
const SPECIAL: &[u8] = b"^$*+?.([%-";

/// The end of a match, if any, or an error message.
type Matched = Result<Option<usize>, &'static str>;

#[derive(Clone)]
enum Capture {
    Open(usize),
    Closed(Range<usize>),
    Position(usize),
}

struct Search<'a> {
    text: &'a [u8],
    captures: Vec<Capture>,
    steps_left: u64,
}

/// Finds the first match at or after `from`. Returns its 1-based start and end followed by its captures, or nil.
pub(crate) fn find(
    lua: &Lua,
    budget: &Budget,
    (text, pattern, from, mode): (LuaString, LuaString, usize, String),
) -> mlua::Result<MultiValue> {
    let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
    let mut search = Search { text: &text, captures: Vec::new(), steps_left: budget.remaining() };
    let found = if mode == "plain" || mode == "find" && !pattern.iter().any(|byte| SPECIAL.contains(byte)) {
        let at = text.get(from..).and_then(|rest| memchr::memmem::find(rest, &pattern));
        Ok(at.map(|at| from + at..from + at + pattern.len()))
    } else {
        match pattern.strip_prefix(b"^").filter(|_| mode != "unanchored") {
            Some(pattern) => search.find_first(from..from.min(text.len()) + 1, pattern),
            None => search.find_first(from..text.len() + 1, &pattern),
        }
    };
    budget.charge(budget.remaining() - search.steps_left)?;
    let Some(found) = found.map_err(mlua::Error::runtime)? else { return Ok(vec![Value::Nil].into()) };
    let captures = search.captures.into_iter().map(|capture| match capture {
        Capture::Closed(range) => lua.create_string(&text[range]).map(Value::String),
        Capture::Position(at) => (at + 1).into_lua(lua),
        Capture::Open(_) => Err(mlua::Error::runtime("unfinished capture")),
    });
    [found.start + 1, found.end].map(|at| at.into_lua(lua)).into_iter().chain(captures).collect()
}

impl Search<'_> {
    fn find_first(
        &mut self,
        starts: Range<usize>,
        pattern: &[u8],
    ) -> Result<Option<Range<usize>>, &'static str> {
        for start in starts {
            if let Some(end) = self.match_here(start, pattern, 0)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    fn spend(&mut self, steps: usize) -> Result<(), &'static str> {
        self.steps_left = self.steps_left.saturating_sub(steps as u64);
        if self.steps_left == 0 { Err("too many steps") } else { Ok(()) }
    }

    /// Matches all of `pattern` at `at`. A mismatch leaves the captures unchanged.
    fn match_here(&mut self, mut at: usize, mut pattern: &[u8], depth: u32) -> Matched {
        if depth > DEPTH_MAX {
            return Err("pattern too complex");
        }
        loop {
            self.spend(1)?;
            let next;
            (next, pattern) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(Capture::Position(at), at, rest, depth),
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err("unbalanced pattern"),
                [b'%', b'f', b'[', ..] => {
                    let (set, rest) = split_class(&pattern[2..])?;
                    self.spend(set.len())?;
                    let [before, here] = [at.wrapping_sub(1), at]
                        .map(|at| class_matches(set, self.text.get(at).copied().unwrap_or(0)));
                    ((here && !before).then_some(at), rest)
                }
                [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern"),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => {
                    (self.back_reference(at, digit.wrapping_sub(b'1').into())?, rest)
                }
                _ => match split_class(pattern)? {
                    (class, [quantifier @ (b'?' | b'*' | b'+' | b'-'), rest @ ..]) => {
                        return self.repeat(at, class, *quantifier, rest, depth);
                    }
                    (class, rest) => (self.matches_at(at, class)?.then_some(at + 1), rest),
                },
            };
            let Some(next) = next else { return Ok(None) };
            at = next;
        }
    }

    fn matches_at(&mut self, at: usize, class: &[u8]) -> Result<bool, &'static str> {
        self.spend(class.len())?;
        Ok(self.text.get(at).is_some_and(|byte| class_matches(class, *byte)))
    }

    fn repeat(&mut self, at: usize, class: &[u8], quantifier: u8, rest: &[u8], depth: u32) -> Matched {
        let mut end = at;
        if quantifier == b'-' {
            loop {
                let found = self.match_here(end, rest, depth + 1)?;
                if found.is_some() || !self.matches_at(end, class)? {
                    return Ok(found);
                }
                end += 1;
            }
        }
        while (quantifier != b'?' || end == at) && self.matches_at(end, class)? {
            end += 1;
        }
        let mut ends = (at + usize::from(quantifier == b'+')..=end).rev();
        ends.find_map(|end| self.match_here(end, rest, depth + 1).transpose()).transpose()
    }

    fn open(&mut self, capture: Capture, at: usize, rest: &[u8], depth: u32) -> Matched {
        if self.captures.len() == CAPTURES_MAX {
            return Err("too many captures");
        }
        self.captures.push(capture);
        let found = self.match_here(at, rest, depth + 1)?;
        self.captures.pop_if(|_| found.is_none());
        Ok(found)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: u32) -> Matched {
        let open = self.captures.iter().enumerate().rev().find_map(|(number, capture)| match capture {
            Capture::Open(start) => Some((number, *start)),
            _ => None,
        });
        let (number, start) = open.ok_or("invalid pattern capture")?;
        self.captures[number] = Capture::Closed(start..at);
        let found = self.match_here(at, rest, depth + 1)?;
        if found.is_none() {
            self.captures[number] = Capture::Open(start);
        }
        Ok(found)
    }

    fn back_reference(&mut self, at: usize, number: usize) -> Matched {
        match self.captures.get(number).cloned() {
            Some(Capture::Closed(range)) => {
                self.spend(range.len())?;
                let end = at + range.len();
                Ok(self.text[at..].starts_with(&self.text[range]).then_some(end))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => Err("invalid capture index"),
        }
    }

    fn balanced(&mut self, at: usize, open: u8, close: u8) -> Matched {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1;
        for (at, byte) in self.text.iter().enumerate().skip(at + 1) {
            self.spend(1)?;
            depth += if *byte == close { -1 } else { i64::from(*byte == open) };
            if depth == 0 {
                return Ok(Some(at + 1));
            }
        }
        Ok(None)
    }
}

/// Splits a pattern after its first character class.
fn split_class(pattern: &[u8]) -> Result<(&[u8], &[u8]), &'static str> {
    match pattern {
        [b'%'] => Err("malformed pattern (ends with '%')"),
        [b'%', ..] => Ok(pattern.split_at(2)),
        [b'[', set @ ..] => {
            // A `]` at the start of a set is a literal.
            let mut at = 1 + usize::from(set.starts_with(b"^"));
            while let Some(byte) = pattern.get(at) {
                at += 1 + usize::from(*byte == b'%');
                if pattern.get(at) == Some(&b']') {
                    return Ok(pattern.split_at(at + 1));
                }
            }
            Err("malformed pattern (missing ']')")
        }
        _ => Ok(pattern.split_at(1)),
    }
}

fn class_matches(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', letter] => matches_escape(*letter, byte),
        [b'[', b'^', set @ .., _] => !is_in_set(set, byte),
        [b'[', set @ .., _] => is_in_set(set, byte),
        _ => class == [byte],
    }
}

fn is_in_set(mut set: &[u8], byte: u8) -> bool {
    let mut found = false;
    while !found {
        (found, set) = match set {
            [] => break,
            [b'%', letter, rest @ ..] => (matches_escape(*letter, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
    }
    found
}

fn matches_escape(letter: u8, byte: u8) -> bool {
    let in_class = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    in_class != letter.is_ascii_uppercase()
}
