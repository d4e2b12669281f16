//! Commands that are built from other commands. They run in a [`Sandbox`], and their keys already have the database prefix.

use std::borrow::Cow;

use super::databases::parse_database;
use super::float;
use super::options::SYNTAX;
use super::outcome::{Args, Refusal};
use super::sandbox::Sandbox;
use super::wire::Reply;
use crate::store::databases::{database_of, prefixed_key};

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

/// Returns the destination of a COPY, and whether an existing one is replaced.
pub(super) fn copy_destination<'a>(args: Args<'a>) -> Result<(Cow<'a, [u8]>, bool), Refusal> {
    let ((mut database, to), mut replaces) = (database_of(args[1]), false);
    let mut flags = args[2..].iter();
    while let Some(flag) = flags.next() {
        match &flag.to_ascii_uppercase()[..] {
            b"REPLACE" => replaces = true,
            b"DB" => database = parse_database(flags.next().ok_or(SYNTAX)?)?,
            _ => return Err(SYNTAX),
        }
    }
    let to = prefixed_key(database, to);
    if *args[0] == *to {
        return Err(Refusal::Plain("ERR source and destination objects are the same"));
    }
    Ok((to, replaces))
}

pub(crate) fn copy(sandbox: &mut Sandbox, args: Args<'_>) -> Result<Reply, Refusal> {
    let (to, replaces) = copy_destination(args)?;
    let (from, to) = (args[0], &*to);
    let is_free = replaces || sandbox.get(to).is_none();
    let Some(pair) = sandbox.get(from).filter(|_| is_free) else { return Ok(Reply::Integer(0)) };
    sandbox.set(to, &pair.value, pair.deadline_ms)?;
    Ok(Reply::Integer(1))
}
