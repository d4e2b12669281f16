//! EVAL and SCRIPT: which script a client means. It runs as part of a rehearsal.

use super::lua::{self, Script};
use super::options::number;
use super::outcome::{Refusal, Rest, printable};
use super::rehearsal::Step;
pub use super::script_cache::Scripts;
use super::wire::Reply;

/// Flags of a script that are about what does not exist here.
const IDLE_FLAGS: [&[u8]; 5] = [b"", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"];

/// What one of these commands asks for; its arguments were counted.
pub(super) fn read(scripts: &Scripts, database: u8, name: &str, rest: Rest<'_>) -> Result<Step, Refusal> {
    if name == "script" {
        return match rest {
            [word, source] if word.eq_ignore_ascii_case(b"load") => {
                may_write(source).map(|_| Step::Load(source.to_vec(), scripts.clone()))
            }
            _ => about(scripts, rest[0], &rest[1..]).map(Step::Said),
        };
    }
    let count = usize::try_from(number(rest[1])?)
        .map_err(|_| Refusal::Plain("ERR Number of keys can't be negative"))?;
    let (keys, arguments) = rest[2..]
        .split_at_checked(count)
        .ok_or(Refusal::Plain("ERR Number of keys can't be greater than number of args"))?;
    let source = match name.starts_with("evalsha") {
        true => {
            scripts.get(rest[0]).ok_or(Refusal::Plain("NOSCRIPT No matching script. Please use EVAL."))?
        }
        false => scripts.keep(rest[0]).1,
    };
    let writes = may_write(&source)? && !name.ends_with("_ro");
    let owned = |all: Rest<'_>| all.iter().map(|one| one.to_vec()).collect();
    Ok(Step::Script(Script { source, database, keys: owned(keys), arguments: owned(arguments), writes }))
}

/// By its first line, if that is as `#!lua flags=no-writes`.
fn may_write(source: &[u8]) -> Result<bool, Refusal> {
    let wrong = |what: &str, word: &[u8]| Refusal::Said(format!("ERR {what}: {}", printable(word)));
    let mut words = lua::split(source).0.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    if let Some(engine) = words.next().filter(|engine| *engine != b"#!lua") {
        return Err(wrong("Unexpected engine in script shebang", engine));
    }
    let mut writes = true;
    for word in words {
        let flags = word.strip_prefix(b"flags=").ok_or_else(|| wrong("Unknown lua shebang option", word))?;
        for flag in flags.split(|byte| *byte == b',').filter(|flag| !IDLE_FLAGS.contains(flag)) {
            if flag != b"no-writes" {
                return Err(wrong("Unexpected flag in script shebang", flag));
            }
            writes = false;
        }
    }
    Ok(writes)
}

/// `SCRIPT EXISTS` and `FLUSH`.
fn about(scripts: &Scripts, word: &[u8], rest: Rest<'_>) -> Result<Reply, Refusal> {
    match (&word.to_ascii_lowercase()[..], rest) {
        (b"exists", [_, ..]) => {
            let is_known = |hash: &&[u8]| Reply::Integer(scripts.get(hash).is_some().into());
            Ok(Reply::Array(rest.iter().map(is_known).collect()))
        }
        (b"flush", [] | [_]) => {
            scripts.forget();
            Ok(Reply::OK)
        }
        _ => Err(Refusal::Plain("ERR SCRIPT supports only LOAD, EXISTS and FLUSH")),
    }
}
