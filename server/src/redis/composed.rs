//! Commands that are built from other commands. They run in a [`Sandbox`], and their keys already have the database prefix.

use super::databases::parse_database;
use super::float;
use super::options::{self, SYNTAX, number};
use super::outcome::{Args, Refusal, Shape};
use super::sandbox::Sandbox;
use super::wire::Reply;
use crate::store::databases::{database_of, prefixed_key};
use crate::store::{Command, PAIR_MEMORY_BYTES, Pair, VALUE_BYTES_MAX};

const NO_SUCH_KEY: Refusal = Refusal::Plain("ERR no such key");

fn value_of(pair: Option<Pair>) -> Reply {
    pair.map_or(Reply::Null, |pair| Reply::Bulk(pair.value.to_vec()))
}

pub(crate) fn getdel(sandbox: &mut Sandbox, args: Args<'_>) -> Result<Reply, Refusal> {
    let old = sandbox.get(args[0]);
    sandbox.remove(args[0])?;
    Ok(value_of(old))
}

pub(crate) fn getex(sandbox: &mut Sandbox, args: Args<'_>) -> Result<Reply, Refusal> {
    let (key, option) = (args[0], args.get(1).map(|option| option.to_ascii_uppercase()));
    let old = sandbox.get(key);
    let change = match (option.as_deref(), args) {
        (None, _) => return Ok(value_of(old)),
        (Some(b"PERSIST"), [_, _]) => Command::Persist { key },
        (Some(unit @ (b"EX" | b"PX" | b"EXAT" | b"PXAT")), [_, _, time]) => {
            let ms = options::positive_ms("getex", time, if unit.starts_with(b"E") { 1000 } else { 1 })?;
            Command::Expire { key, ms, absolute: unit.ends_with(b"AT"), condition: None }
        }
        _ => return Err(SYNTAX),
    };
    Ok(match sandbox.apply(change, Shape::Integer, "getex")? {
        error @ Reply::Error(_) => error,
        _ => value_of(old),
    })
}

pub(crate) fn setrange(sandbox: &mut Sandbox, args: Args<'_>) -> Result<Reply, Refusal> {
    let (key, patch) = (args[0], args[2]);
    let offset =
        usize::try_from(number(args[1])?).map_err(|_| Refusal::Plain("ERR offset is out of range"))?;
    let (mut value, deadline_ms) =
        sandbox.get(key).map(|old| (old.value.to_vec(), old.deadline_ms)).unwrap_or_default();
    if !patch.is_empty() {
        let end = offset.saturating_add(patch.len());
        if end > VALUE_BYTES_MAX {
            return Err(Refusal::Plain("ERR string exceeds maximum allowed size (1 MiB)"));
        }
        value.resize(end.max(value.len()), 0);
        value[offset..end].copy_from_slice(patch);
        sandbox.set(key, &value, deadline_ms)?;
    }
    Ok(Reply::Integer(value.len() as i64))
}

pub(crate) fn msetnx(sandbox: &mut Sandbox, args: Args<'_>) -> Result<Reply, Refusal> {
    if args.iter().step_by(2).any(|key| sandbox.get(key).is_some()) {
        return Ok(Reply::Integer(0));
    }
    args.chunks(2).try_for_each(|pair| sandbox.set(pair[0], pair[1], None))?;
    Ok(Reply::Integer(1))
}

pub(crate) fn incrbyfloat(sandbox: &mut Sandbox, args: Args<'_>) -> Result<Reply, Refusal> {
    let (key, increment) = (args[0], args[1]);
    if String::from_utf8_lossy(increment).to_lowercase().trim_start_matches(['+', '-']).starts_with("inf") {
        return Err(Refusal::Plain("ERR increment would produce NaN or Infinity"));
    }
    let old = sandbox.get(key);
    let sum = float::sum(old.as_ref().map_or(b"0", |old| &old.value), increment);
    let sum = sum.ok_or(Refusal::Plain("ERR value is not a valid float"))?;
    sandbox.set(key, sum.as_bytes(), old.and_then(|old| old.deadline_ms))?;
    Ok(Reply::Bulk(sum.into_bytes()))
}

pub(crate) fn rename(sandbox: &mut Sandbox, args: Args<'_>) -> Result<Reply, Refusal> {
    let (from, to) = (args[0], args[1]);
    let pair = sandbox.get(from).ok_or(NO_SUCH_KEY)?;
    if from != to {
        sandbox.set(to, &pair.value, pair.deadline_ms)?;
        sandbox.remove(from)?;
    }
    Ok(Reply::OK)
}

pub(crate) fn renamenx(sandbox: &mut Sandbox, args: Args<'_>) -> Result<Reply, Refusal> {
    if sandbox.get(args[1]).is_some() && sandbox.get(args[0]).is_some() {
        return Ok(Reply::Integer(0));
    }
    rename(sandbox, args).map(|_| Reply::Integer(1))
}

pub(crate) fn copy(sandbox: &mut Sandbox, args: Args<'_>) -> Result<Reply, Refusal> {
    let ((mut database, to), mut replaces) = (database_of(args[1]), false);
    let mut flags = args[2..].iter();
    while let Some(flag) = flags.next() {
        match &flag.to_ascii_uppercase()[..] {
            b"REPLACE" => replaces = true,
            b"DB" => database = parse_database(flags.next().ok_or(SYNTAX)?)?,
            _ => return Err(SYNTAX),
        }
    }
    let (from, to) = (args[0], &*prefixed_key(database, to));
    if from == to {
        return Err(Refusal::Plain("ERR source and destination objects are the same"));
    }
    let is_free = replaces || sandbox.get(to).is_none();
    let Some(pair) = sandbox.get(from).filter(|_| is_free) else { return Ok(Reply::Integer(0)) };
    sandbox.set(to, &pair.value, pair.deadline_ms)?;
    Ok(Reply::Integer(1))
}

pub(crate) fn memory(sandbox: &mut Sandbox, args: Args<'_>) -> Result<Reply, Refusal> {
    let key = match args {
        _ if !args[0].eq_ignore_ascii_case(b"usage") => {
            return Err(Refusal::Plain("ERR MEMORY supports only USAGE"));
        }
        [_] => return Err(Refusal::Plain("ERR wrong number of arguments for 'memory|usage' command")),
        [_, key] => key,
        [_, key, flag, count] if flag.eq_ignore_ascii_case(b"samples") => number(count).map(|_| key)?,
        _ => return Err(SYNTAX),
    };
    let bytes = |pair: Pair| (key.len() + pair.value.len()) as i64 + PAIR_MEMORY_BYTES as i64;
    Ok(sandbox.get(key).map(bytes).map_or(Reply::Null, Reply::Integer))
}
