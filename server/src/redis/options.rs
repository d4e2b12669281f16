//! Parses command arguments. As in Redis, options can come in any order.

use super::outcome::{Args, Refusal, Shape};
use crate::store::{
    Command, Expiry, ExpiryCondition, KeyChange, SetCondition, SetOptions, Strings, VALUE_BYTES_MAX, integer,
};

type Translated<'a> = Result<(Command<'a>, Shape), Refusal>;

pub(super) fn number(arg: &[u8]) -> Result<i64, Refusal> {
    integer(arg).ok_or(NOT_AN_INTEGER)
}

pub(super) fn negated(arg: &[u8]) -> Result<i64, Refusal> {
    number(arg)?.checked_neg().ok_or(Refusal::Plain("ERR decrement would overflow"))
}

pub(super) fn set_command<'a>(key: &'a [u8], value: &'a [u8], args: Args<'_>) -> Translated<'a> {
    if args.is_empty() {
        return Ok((Command::Set { key, value }, Shape::Ok));
    }
    let options = parse_set_options(args)?;
    Ok((Command::SetWith { key, value, options }, if options.return_old { Shape::Bulk } else { Shape::Ok }))
}

/// Translates SETEX and PSETEX, whose arguments are a key, a time and a value.
pub(super) fn setex_command<'a>(name: &str, args: Args<'a>, unit_ms: i64) -> Translated<'a> {
    let options =
        SetOptions { expiry: Expiry::In(positive_ms(name, args[1], unit_ms)?), ..SetOptions::default() };
    Ok((Command::SetWith { key: args[0], value: args[2], options }, Shape::Ok))
}

/// Translates the EXPIRE family. The command's name determines the unit and whether the time is absolute.
pub(super) fn expire_command<'a>(name: &str, args: Args<'a>) -> Translated<'a> {
    let ms = milliseconds(name, args[1], if name.starts_with('p') { 1 } else { 1000 })?;
    let (absolute, condition) = (name.ends_with("at"), parse_expire_condition(&args[2..])?);
    Ok((Command::Expire { key: args[0], ms, absolute, condition }, Shape::Integer))
}

pub(super) fn getex_command(args: Args<'_>) -> Translated<'_> {
    let (key, option) = (args[0], args.get(1).map(|option| option.to_ascii_uppercase()));
    let then = match (option.as_deref(), args) {
        (None, _) => return Ok((Command::Get { key }, Shape::Bulk)),
        (Some(b"PERSIST"), [_, _]) => KeyChange::Persist,
        (Some(unit @ (b"EX" | b"PX" | b"EXAT" | b"PXAT")), [_, _, time]) => {
            let ms = positive_ms("getex", time, if unit.starts_with(b"E") { 1000 } else { 1 })?;
            KeyChange::Expire { ms, absolute: unit.ends_with(b"AT") }
        }
        _ => return Err(SYNTAX),
    };
    Ok((Command::GetAnd { key, then }, Shape::Bulk))
}

pub(super) fn setrange_command(args: Args<'_>) -> Translated<'_> {
    let (key, value) = (args[0], args[2]);
    let offset =
        usize::try_from(number(args[1])?).map_err(|_| Refusal::Plain("ERR offset is out of range"))?;
    match offset.saturating_add(value.len()) {
        _ if value.is_empty() => Ok((Command::Strlen { key }, Shape::Integer)),
        ..=VALUE_BYTES_MAX => Ok((Command::SetRange { key, offset: offset as u32, value }, Shape::Integer)),
        _ => Err(Refusal::Plain("ERR string exceeds maximum allowed size (1 MiB)")),
    }
}

pub(super) fn memory_command(args: Args<'_>) -> Translated<'_> {
    let key = match args {
        _ if !args[0].eq_ignore_ascii_case(b"usage") => {
            return Err(Refusal::Plain("ERR MEMORY supports only USAGE"));
        }
        [_] => return Err(Refusal::Plain("ERR wrong number of arguments for 'memory|usage' command")),
        [_, key] => key,
        [_, key, flag, count] if flag.eq_ignore_ascii_case(b"samples") => number(count).map(|_| key)?,
        _ => return Err(SYNTAX),
    };
    Ok((Command::MemoryUsage { key }, Shape::Integer))
}

pub(super) fn delete(keys: Args<'_>) -> Translated<'_> {
    Ok(match keys {
        [key] => (Command::Del { key }, Shape::Flag),
        _ => (Command::DelMany { keys: Strings::new(keys) }, Shape::Integer),
    })
}

pub(super) fn flush(database: Option<u8>, args: Args<'_>) -> Translated<'static> {
    match args {
        [] => {}
        [arg] if arg.eq_ignore_ascii_case(b"sync") || arg.eq_ignore_ascii_case(b"async") => {}
        _ => return Err(SYNTAX),
    }
    Ok((Command::Flush { database }, Shape::Ok))
}

fn parse_set_options(args: &[&[u8]]) -> Result<SetOptions, Refusal> {
    let SetOptions { mut condition, mut expiry, mut return_old } = SetOptions::default();
    let mut time = None;
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let arg = arg.to_ascii_uppercase();
        match arg.as_slice() {
            b"NX" if condition != Some(SetCondition::Present) => condition = Some(SetCondition::Absent),
            b"XX" if condition != Some(SetCondition::Absent) => condition = Some(SetCondition::Present),
            b"GET" => return_old = true,
            b"KEEPTTL" if time.is_none() => expiry = Expiry::Keep,
            b"EX" | b"PX" | b"EXAT" | b"PXAT"
                if expiry != Expiry::Keep && time.as_ref().is_none_or(|(unit, _)| *unit == arg) =>
            {
                let number = args.next().ok_or(SYNTAX)?;
                time = Some((arg, number));
            }
            _ => return Err(SYNTAX),
        }
    }
    // A repeated option is not an error. Only its last value counts and is validated.
    if let Some((unit, number)) = time {
        let ms = positive_ms("set", number, if unit.starts_with(b"E") { 1000 } else { 1 })?;
        expiry = if unit.ends_with(b"AT") { Expiry::At(ms) } else { Expiry::In(ms) };
    }
    Ok(SetOptions { condition, expiry, return_old })
}

/// Parses NX, XX, GT and LT. `EarlierThanSome` is LT combined with XX.
fn parse_expire_condition(args: &[&[u8]]) -> Result<Option<ExpiryCondition>, Refusal> {
    use ExpiryCondition::{Earlier, EarlierThanSome, Later, None as Absent, Some as Present};
    let mut condition = None;
    for arg in args {
        let next = match arg.to_ascii_uppercase().as_slice() {
            b"NX" => Absent,
            b"XX" => Present,
            b"GT" => Later,
            b"LT" => Earlier,
            _ => {
                let arg = super::outcome::printable(arg);
                return Err(Refusal::formatted(format!("ERR Unsupported option {arg}")));
            }
        };
        condition = Some(match (condition, next) {
            (None, next) => next,
            (Some(previous), next) if previous == next => previous,
            // GT implies XX, because it never applies to a key without a deadline.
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

/// Translates SCAN. A TYPE other than `string` matches nothing.
pub(super) fn scan<'a>(cursor: &[u8], args: &[&'a [u8]]) -> Result<Command<'a>, Refusal> {
    let cursor = std::str::from_utf8(cursor).ok().and_then(|cursor| cursor.parse().ok());
    let mut cursor: u64 = cursor.ok_or(Refusal::Plain("ERR invalid cursor"))?;
    let (mut count, mut pattern) = (10, &b""[..]);
    for pair in args.chunks(2) {
        let [arg, value] = pair else { return Err(SYNTAX) };
        match arg.to_ascii_uppercase().as_slice() {
            b"MATCH" => pattern = if value.is_empty() { MATCH_NOTHING } else { value },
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

/// Parses a positive time into milliseconds.
fn positive_ms(command: &str, number: &[u8], unit_ms: i64) -> Result<i64, Refusal> {
    milliseconds(command, number, unit_ms)
        .and_then(|ms| if ms > 0 { Ok(ms) } else { Err(invalid_expiry(command)) })
}

fn milliseconds(command: &str, number: &[u8], unit_ms: i64) -> Result<i64, Refusal> {
    integer(number).ok_or(NOT_AN_INTEGER)?.checked_mul(unit_ms).ok_or_else(|| invalid_expiry(command))
}

/// A pattern that matches no key. It replaces the empty pattern, which the store treats as no filter.
pub(super) const MATCH_NOTHING: &[u8] = b"[]";
pub(super) const SYNTAX: Refusal = Refusal::Plain("ERR syntax error");
pub(super) const NOT_AN_INTEGER: Refusal = Refusal::Plain("ERR value is not an integer or out of range");

fn invalid_expiry(command: &str) -> Refusal {
    Refusal::formatted(format!("ERR invalid expire time in '{command}' command"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_set(line: &str) -> Result<SetOptions, String> {
        let args: Vec<&[u8]> = line.split_whitespace().map(str::as_bytes).collect();
        parse_set_options(&args).map_err(|refusal| refusal.text("set", &[]))
    }

    #[test]
    fn expire_options_parse_in_any_order() {
        let read = |line: &str| {
            let args: Vec<&[u8]> = line.split_whitespace().map(str::as_bytes).collect();
            parse_expire_condition(&args).map_err(|refusal| refusal.text("expire", &[]))
        };
        assert_eq!(read(""), Ok(None));
        assert_eq!(read("lt LT"), Ok(Some(ExpiryCondition::Earlier)));
        for line in ["XX GT", "gt xx", "GT"] {
            assert_eq!(read(line), Ok(Some(ExpiryCondition::Later)), "{line}");
        }
        for line in ["XX LT", "lt xx", "XX LT XX LT"] {
            assert_eq!(read(line), Ok(Some(ExpiryCondition::EarlierThanSome)), "{line}");
        }
        for (line, expected) in
            [("NX XX", "NX and"), ("GT NX", "NX and"), ("GT LT", "GT and LT"), ("XX LT GT", "GT and LT")]
        {
            let refused = read(line).unwrap_err();
            assert!(refused.contains(expected), "{line}: {refused}");
        }
    }

    #[test]
    fn set_options_parse_in_any_order() {
        let expected = SetOptions {
            condition: Some(SetCondition::Absent),
            expiry: Expiry::In(10_000),
            return_old: true,
        };
        assert_eq!(parse_set("ex 10 GET nx"), Ok(expected));
        assert_eq!(parse_set("NX get EX 10"), Ok(expected));
        assert_eq!(parse_set("PXAT 7").unwrap().expiry, Expiry::At(7));
        assert_eq!(parse_set("EXAT 7").unwrap().expiry, Expiry::At(7000));
        assert_eq!(parse_set("PX 7 XX").unwrap().expiry, Expiry::In(7));
        assert_eq!(parse_set("KEEPTTL").unwrap().expiry, Expiry::Keep);
        assert_eq!(parse_set("NX NX nx").unwrap().condition, Some(SetCondition::Absent));
        assert_eq!(parse_set("XX XX").unwrap().condition, Some(SetCondition::Present));
        assert!(parse_set("GET GET").unwrap().return_old);
        assert_eq!(parse_set("KEEPTTL KEEPTTL").unwrap().expiry, Expiry::Keep);
        assert_eq!(parse_set("EX 1 ex 2").unwrap().expiry, Expiry::In(2000));
        assert_eq!(parse_set("EX x EX 2").unwrap().expiry, Expiry::In(2000));
        for line in [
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
            assert_eq!(parse_set(line), Err("ERR syntax error".into()), "{line}");
        }
        for line in ["EX x", "EX 1.5", "PX 99999999999999999999"] {
            assert_eq!(parse_set(line), Err("ERR value is not an integer or out of range".into()), "{line}");
        }
        for line in ["EX 0", "PX -1", "EX 9223372036854775807"] {
            assert_eq!(parse_set(line), Err("ERR invalid expire time in 'set' command".into()), "{line}");
        }
    }
}
