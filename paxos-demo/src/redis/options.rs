//! Arguments of commands, options in any order, as Redis reads them.

use super::outcome::{Refusal, Rest, Shape};
use crate::store::{Command, Expiry, ExpiryCondition, SetCondition, SetOptions, Strings, integer};

type Translated<'a> = Result<(Command<'a>, Shape), Refusal>;

pub(super) fn number(word: &[u8]) -> Result<i64, Refusal> {
    integer(word).ok_or(NOT_AN_INTEGER)
}

pub(super) fn negated(word: &[u8]) -> Result<i64, Refusal> {
    number(word)?.checked_neg().ok_or(Refusal::Plain("ERR decrement would overflow"))
}

pub(super) fn set_command<'a>(key: &'a [u8], value: &'a [u8], words: Rest<'_>) -> Translated<'a> {
    if words.is_empty() {
        return Ok((Command::Set { key, value }, Shape::Ok));
    }
    let options = set(words)?;
    Ok((Command::SetWith { key, value, options }, if options.return_old { Shape::Bulk } else { Shape::Ok }))
}

/// A key, a time, a value.
pub(super) fn set_for<'a>(name: &str, rest: Rest<'a>, unit_ms: i64) -> Translated<'a> {
    let options =
        SetOptions { expiry: Expiry::In(positive(name, rest[1], unit_ms)?), ..SetOptions::default() };
    Ok((Command::SetWith { key: rest[0], value: rest[2], options }, Shape::Ok))
}

/// EXPIRE and its like, whose names say what their times are.
pub(super) fn expire_command<'a>(name: &str, rest: Rest<'a>) -> Translated<'a> {
    let ms = milliseconds(name, rest[1], if name.starts_with('p') { 1 } else { 1000 })?;
    let (absolute, condition) = (name.ends_with("at"), expire(&rest[2..])?);
    Ok((Command::Expire { key: rest[0], ms, absolute, condition }, Shape::Integer))
}

pub(super) fn delete(keys: Rest<'_>) -> Translated<'_> {
    Ok(match keys {
        [key] => (Command::Del { key }, Shape::Flag),
        _ => (Command::DelMany { keys: Strings::new(keys) }, Shape::Integer),
    })
}

pub(super) fn flush(database: Option<u8>, words: Rest<'_>) -> Translated<'static> {
    match words {
        [] => {}
        [word] if word.eq_ignore_ascii_case(b"sync") || word.eq_ignore_ascii_case(b"async") => {}
        _ => return Err(SYNTAX),
    }
    Ok((Command::Flush { database }, Shape::Ok))
}

/// Reads what follows key and value of a SET.
fn set(words: &[&[u8]]) -> Result<SetOptions, Refusal> {
    let SetOptions { mut condition, mut expiry, mut return_old } = SetOptions::default();
    let mut time = None;
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let word = word.to_ascii_uppercase();
        match word.as_slice() {
            b"NX" if condition != Some(SetCondition::Present) => condition = Some(SetCondition::Absent),
            b"XX" if condition != Some(SetCondition::Absent) => condition = Some(SetCondition::Present),
            b"GET" => return_old = true,
            b"KEEPTTL" if time.is_none() => expiry = Expiry::Keep,
            b"EX" | b"PX" | b"EXAT" | b"PXAT"
                if expiry != Expiry::Keep && time.as_ref().is_none_or(|(unit, _)| *unit == word) =>
            {
                let number = words.next().ok_or(SYNTAX)?;
                time = Some((word, number));
            }
            _ => return Err(SYNTAX),
        }
    }
    // What is said again is no mistake: the last time counts, and only that has to be a number.
    if let Some((unit, number)) = time {
        let ms = positive("set", number, if unit.starts_with(b"E") { 1000 } else { 1 })?;
        expiry = if unit.ends_with(b"AT") { Expiry::At(ms) } else { Expiry::In(ms) };
    }
    Ok(SetOptions { condition, expiry, return_old })
}

/// Reads what follows the time of an EXPIRE.
fn expire(words: &[&[u8]]) -> Result<Option<ExpiryCondition>, Refusal> {
    use ExpiryCondition::{Earlier, EarlierThanSome, Later, None as Absent, Some as Present};
    let mut condition = None;
    for word in words {
        let another = match word.to_ascii_uppercase().as_slice() {
            b"NX" => Absent,
            b"XX" => Present,
            b"GT" => Later,
            b"LT" => Earlier,
            _ => {
                let word = super::outcome::printable(word);
                return Err(Refusal::Said(format!("ERR Unsupported option {word}")));
            }
        };
        condition = Some(match (condition, another) {
            (None, another) => another,
            (Some(one), another) if one == another => one,
            // A key without a deadline never gets a later one.
            (Some(Present), Later) | (Some(Later), Present) => Later,
            (Some(Present | EarlierThanSome), Earlier) | (Some(Earlier | EarlierThanSome), Present) => {
                EarlierThanSome
            }
            (Some(Later), Earlier) | (Some(Earlier | EarlierThanSome), Later) => {
                return Err(Refusal::Plain("ERR GT and LT options at the same time are not compatible"));
            }
            _ => {
                return Err(Refusal::Plain(
                    "ERR NX and XX, GT or LT options at the same time are not compatible",
                ));
            }
        });
    }
    Ok(condition)
}

/// Reads a SCAN. What is of another type than a string is not there.
pub(super) fn scan<'a>(cursor: &[u8], words: &[&'a [u8]]) -> Result<Command<'a>, Refusal> {
    let cursor = std::str::from_utf8(cursor).ok().and_then(|cursor| cursor.parse().ok());
    let mut cursor: u64 = cursor.ok_or(Refusal::Plain("ERR invalid cursor"))?;
    let (mut count, mut pattern) = (10, &b""[..]);
    for pair in words.chunks(2) {
        let [word, value] = pair else { return Err(SYNTAX) };
        match word.to_ascii_uppercase().as_slice() {
            b"MATCH" => pattern = if value.is_empty() { NOTHING } else { value },
            b"COUNT" => {
                let number = integer(value).ok_or(NOT_AN_INTEGER)?;
                count = u32::try_from(number.min(u32::MAX.into()))
                    .ok()
                    .filter(|count| *count > 0)
                    .ok_or(SYNTAX)?;
            }
            b"TYPE" if value.eq_ignore_ascii_case(b"string") => {}
            b"TYPE" => cursor = u64::MAX,
            _ => return Err(SYNTAX),
        }
    }
    Ok(Command::Scan { database: 0, cursor, count, pattern })
}

/// A time that has to be ahead, in milliseconds.
pub(super) fn positive(command: &str, number: &[u8], unit_ms: i64) -> Result<i64, Refusal> {
    milliseconds(command, number, unit_ms).and_then(|ms| if ms > 0 { Ok(ms) } else { Err(invalid(command)) })
}

/// A time in milliseconds.
fn milliseconds(command: &str, number: &[u8], unit_ms: i64) -> Result<i64, Refusal> {
    integer(number).ok_or(NOT_AN_INTEGER)?.checked_mul(unit_ms).ok_or_else(|| invalid(command))
}

/// A pattern that no key is like. An empty one is that for Redis, and none at all for the group.
pub(super) const NOTHING: &[u8] = b"[]";
pub(super) const SYNTAX: Refusal = Refusal::Plain("ERR syntax error");
pub(super) const NOT_AN_INTEGER: Refusal = Refusal::Plain("ERR value is not an integer or out of range");

fn invalid(command: &str) -> Refusal {
    Refusal::Said(format!("ERR invalid expire time in '{command}' command"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Result<SetOptions, String> {
        let words: Vec<&[u8]> = line.split_whitespace().map(str::as_bytes).collect();
        set(&words).map_err(|refusal| refusal.text("set", &[]))
    }

    #[test]
    fn options_of_expire_in_any_order() {
        let read = |line: &str| {
            let words: Vec<&[u8]> = line.split_whitespace().map(str::as_bytes).collect();
            expire(&words).map_err(|refusal| refusal.text("expire", &[]))
        };
        assert_eq!(read(""), Ok(None));
        assert_eq!(read("lt LT"), Ok(Some(ExpiryCondition::Earlier)));
        for line in ["XX GT", "gt xx", "GT"] {
            assert_eq!(read(line), Ok(Some(ExpiryCondition::Later)), "{line}");
        }
        for line in ["XX LT", "lt xx", "XX LT XX LT"] {
            assert_eq!(read(line), Ok(Some(ExpiryCondition::EarlierThanSome)), "{line}");
        }
        for (line, word) in
            [("NX XX", "NX and"), ("GT NX", "NX and"), ("GT LT", "GT and LT"), ("XX LT GT", "GT and LT")]
        {
            let refused = read(line).unwrap_err();
            assert!(refused.contains(word), "{line}: {refused}");
        }
    }

    #[test]
    fn options_of_set_in_any_order() {
        let expected = SetOptions {
            condition: Some(SetCondition::Absent),
            expiry: Expiry::In(10_000),
            return_old: true,
        };
        assert_eq!(words("ex 10 GET nx"), Ok(expected));
        assert_eq!(words("NX get EX 10"), Ok(expected));
        assert_eq!(words("PXAT 7").unwrap().expiry, Expiry::At(7));
        assert_eq!(words("EXAT 7").unwrap().expiry, Expiry::At(7000));
        assert_eq!(words("PX 7 XX").unwrap().expiry, Expiry::In(7));
        assert_eq!(words("KEEPTTL").unwrap().expiry, Expiry::Keep);
        assert_eq!(words("NX NX nx").unwrap().condition, Some(SetCondition::Absent));
        assert_eq!(words("XX XX").unwrap().condition, Some(SetCondition::Present));
        assert!(words("GET GET").unwrap().return_old);
        assert_eq!(words("KEEPTTL KEEPTTL").unwrap().expiry, Expiry::Keep);
        assert_eq!(words("EX 1 ex 2").unwrap().expiry, Expiry::In(2000));
        assert_eq!(words("EX x EX 2").unwrap().expiry, Expiry::In(2000));
        for wrong in [
            "NX XX",
            "XX NX",
            "EX",
            "EX 1 PX 1",
            "EX 1 EXAT 1",
            "EX 1 EX",
            "KEEPTTL EX 1",
            "EX 1 KEEPTTL",
            "EX x WHAT",
        ] {
            assert_eq!(words(wrong), Err("ERR syntax error".into()), "{wrong}");
        }
        for wrong in ["EX x", "EX 1.5", "PX 99999999999999999999"] {
            assert_eq!(words(wrong), Err("ERR value is not an integer or out of range".into()), "{wrong}");
        }
        for wrong in ["EX 0", "PX -1", "EX 9223372036854775807"] {
            assert_eq!(words(wrong), Err("ERR invalid expire time in 'set' command".into()), "{wrong}");
        }
    }
}
