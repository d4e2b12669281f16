//! EVAL and SCRIPT: which script a client means. It is executed optimistically.
//!
//! From protocol version 3 the group stores the scripts of SCRIPT LOAD, and each replica caches them. Those of EVAL stay local.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::lua::{self, Script};
use super::optimistic::{self, Scheduler, Step};
use super::options::number;
use super::outcome::{Refusal, Rest, TOO_NEW, printable};
use super::pipeline::Pipeline;
pub use super::script_cache::Scripts;
use super::script_cache::{Origin, hash_of};
use super::wire::Reply;
use crate::store::Outcome;
use crate::store::scripting::{ScriptCommand, Sha};

/// How long EVALSHA trusts its copy of a script, which another replica may have flushed.
const COPY_AGE_MAX: Duration = Duration::from_secs(1);

/// Flags of a script that are about what does not exist here.
const IDLE_FLAGS: [&[u8]; 5] = [b"", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"];

/// What one of these commands asks for; its arguments were counted.
pub(super) async fn read(
    scheduler: &Scheduler,
    pipeline: &mut Pipeline,
    scripts: &Scripts,
    database: u8,
    name: &str,
    rest: Rest<'_>,
) -> Result<Step, Refusal> {
    pipeline.read_from(None);
    if name == "script" {
        return Box::pin(manage(scheduler, pipeline, scripts, rest)).await.map(Step::Said);
    }
    let count = usize::try_from(number(rest[1])?)
        .map_err(|_| Refusal::Plain("ERR Number of keys can't be negative"))?;
    let (keys, arguments) = rest[2..]
        .split_at_checked(count)
        .ok_or(Refusal::Plain("ERR Number of keys can't be greater than number of args"))?;
    let source = match name.starts_with("evalsha") {
        true => find(pipeline, scripts, rest[0], COPY_AGE_MAX)
            .await?
            .ok_or(Refusal::Plain("NOSCRIPT No matching script. Please use EVAL."))?,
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

/// Finds a script in the cache or, unless a copy there is younger than `age_max`, in the group.
async fn find(
    pipeline: &mut Pipeline,
    scripts: &Scripts,
    hash: &[u8],
    age_max: Duration,
) -> Result<Option<Arc<[u8]>>, Refusal> {
    match scripts.find(hash) {
        Some((source, Origin::Local)) => return Ok(Some(source)),
        Some((source, Origin::Group(since))) if since.elapsed() < age_max => return Ok(Some(source)),
        _ => {}
    }
    let Ok(sha) = Sha::try_from(hash.to_ascii_lowercase()) else { return Ok(None) };
    let asked = Instant::now();
    let result = match pipeline.ask_encoded(&ScriptCommand::Source { sha }.encoded()?).await {
        Err(refusal) if refusal.starts_with(TOO_NEW) => return Ok(None),
        result => result?,
    };
    pipeline.written();
    Ok(match Outcome::parse(&result)? {
        Outcome::Value(source) if hash_of(source).as_bytes() == sha => {
            Some(scripts.insert(source, Origin::Group(asked)).1)
        }
        _ => {
            scripts.mark_flushed(hash);
            None
        }
    })
}

/// SCRIPT LOAD, EXISTS and FLUSH.
pub(super) async fn manage(
    scheduler: &Scheduler,
    pipeline: &mut Pipeline,
    scripts: &Scripts,
    rest: Rest<'_>,
) -> Result<Reply, Refusal> {
    match (&rest[0].to_ascii_lowercase()[..], &rest[1..]) {
        (b"load", [source]) => {
            may_write(source)?;
            if let error @ Reply::Error(_) =
                optimistic::one(scheduler, pipeline, Step::Compile(source.to_vec())).await?
            {
                return Ok(error);
            }
            let sha = hash_of(source).into_bytes().try_into().expect("a SHA-1 has 40 digits");
            let is_stored = replicate(pipeline, ScriptCommand::Load { sha, source }).await?;
            scripts.insert(source, if is_stored { Origin::Group(Instant::now()) } else { Origin::Local });
            Ok(Reply::Bulk(sha.into()))
        }
        (b"exists", hashes @ [_, ..]) => {
            let mut found = Vec::new();
            for hash in hashes {
                found.push(Reply::Integer(
                    find(pipeline, scripts, hash, Duration::ZERO).await?.is_some().into(),
                ));
            }
            Ok(Reply::Array(found))
        }
        (b"flush", [mode]) if !matches!(&mode.to_ascii_lowercase()[..], b"sync" | b"async") => {
            Err(Refusal::Plain("ERR SCRIPT FLUSH supports only SYNC and ASYNC"))
        }
        (b"flush", [] | [_]) => {
            replicate(pipeline, ScriptCommand::Flush).await?;
            scripts.forget();
            Ok(Reply::OK)
        }
        _ => Err(Refusal::Plain("ERR SCRIPT supports only LOAD, EXISTS and FLUSH")),
    }
}

/// Returns false if the group is too old or full. A full group must still run the scripts that delete keys.
async fn replicate(pipeline: &mut Pipeline, command: ScriptCommand<'_>) -> Result<bool, Refusal> {
    let command = command.encoded()?;
    if command.len() > pipeline.command_bytes_max() || !pipeline.has_version_3().await? {
        return Ok(false);
    }
    match pipeline.ask_encoded(&command).await {
        Err(refusal) if refusal.starts_with("OOM ") => Ok(false),
        result => result.map(|_| true),
    }
}
