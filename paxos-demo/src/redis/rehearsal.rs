//! What the group has no command for, atomic all the same: scripts, commands that are made of others, large transactions.
//!
//! It is rehearsed here, in a [`Sandbox`] with copies of its keys, which an op has begun to watch. The group executes what came of it as
//! one op if none of these has changed meanwhile; otherwise it is rehearsed again. So no script can hold up a replica, or
//! make it differ from the others.

mod copies;
mod queue;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use super::catalog::Entry;
use super::keys;
use super::lua::{self, Budget, Script};
use super::outcome::{Refusal, Rest, Shape, TOO_NEW};
use super::pipeline::Pipeline;
use super::sandbox::{Needs, Sandbox};
use super::script_cache::Scripts;
use super::wire::Reply;
use crate::store::databases::{name_in, name_of};
use crate::store::{Command, Failure, Outcome, READ_RESULT_BYTES_MAX, Strings, Watched};

/// How often it is rehearsed before its client is told that others always change its keys first.
const TRIES: u32 = 100;
/// The same if it walks through all keys each time.
const WALKS: u32 = 10;
/// How often it is rehearsed to find keys that it did not name.
const SEARCHES: u32 = 100;
/// Keys that it reads, and patterns by which it lists keys.
const KEYS_MAX: usize = 32_768;
const LISTINGS_MAX: usize = 16;
/// What all its replies may take.
const REPLIES_BYTES: usize = 16 << 20;
/// So many commands take less time than waking another thread.
const FEW_STEPS: usize = 8;
/// How long it waits for a place.
const PATIENCE: Duration = Duration::from_secs(10);

/// Rehearsals at a time, which bounds memory and threads. Those without a script do not wait for scripts.
static SCRIPTS: Semaphore = Semaphore::const_new(8);
static OTHERS: Semaphore = Semaphore::const_new(16);

/// Something that is answered in its turn.
#[derive(Debug)]
pub enum Step {
    /// Answered already.
    Said(Reply),
    /// An encoded command of the store.
    Command {
        command: Vec<u8>,
        name: &'static str,
        shape: Shape,
    },
    /// Any other command.
    Request {
        database: u8,
        entry: &'static Entry,
        rest: Vec<Vec<u8>>,
    },
    Script(Script),
    /// SCRIPT LOAD.
    Load(Vec<u8>, Scripts),
}

impl Step {
    pub fn request(database: u8, entry: &'static Entry, rest: Rest<'_>) -> Self {
        Self::Request { database, entry, rest: rest.iter().map(|word| word.to_vec()).collect() }
    }

    fn run(&self, sandbox: &mut Sandbox, budget: &Budget) -> Result<Reply, Refusal> {
        let (name, said) = match self {
            Self::Said(reply) => return Ok(reply.clone()),
            Self::Load(source, known) => {
                ("script", lua::check(source).map(|()| Reply::Bulk(known.keep(source).0.into())))
            }
            Self::Script(script) => return lua::run(script, sandbox, budget),
            Self::Command { command, name, shape } => {
                (*name, sandbox.apply(Command::parse(command)?, *shape, name))
            }
            Self::Request { database, entry, rest } => {
                sandbox.database = *database;
                (entry.name, entry.execute(sandbox, &rest.iter().map(Vec::as_slice).collect::<Vec<_>>()))
            }
        };
        Ok(said.unwrap_or_else(|refusal| Reply::Error(refusal.text(name, &[]))))
    }

    /// Adds what it is known to need before it has run.
    fn announce(&self, needs: &mut Needs) {
        let (database, keys, writes): (_, Vec<_>, _) = match self {
            Self::Said(_) | Self::Command { .. } | Self::Load(..) => return,
            Self::Script(script) => (script.database, script.keys.iter().collect(), script.writes),
            Self::Request { database, entry, rest } => {
                let keys = (0..).zip(rest).filter(|(at, _)| entry.keys.has(*at)).map(|(_, key)| key);
                (*database, keys.collect(), entry.name != "memory")
            }
        };
        needs.op |= writes && !keys.is_empty();
        needs.keys.extend(keys.into_iter().map(|key| name_in(database, key).into_owned()));
    }
}

/// What came of a rehearsal.
enum Ran {
    Done { replies: Vec<Reply>, effects: Vec<Vec<u8>> },
    Needs(Needs),
}

/// Has one step executed.
pub async fn one(pipeline: &mut Pipeline, step: Step) -> Result<Reply, Refusal> {
    if let Step::Said(reply) = step {
        return Ok(reply);
    }
    let replies = together(pipeline, vec![step], &Watched::default()).await?;
    Ok(replies.into_iter().flatten().next().unwrap_or(Reply::Null))
}

/// Has all of them executed as one, unless something that the client watches has changed: then there are no replies.
pub async fn together(
    pipeline: &mut Pipeline,
    steps: Vec<Step>,
    by_client: &Watched,
) -> Result<Option<Vec<Reply>>, Refusal> {
    pipeline.read_from(None);
    let mut needs = Needs { op: !by_client.is_empty(), ..Needs::default() };
    steps.iter().for_each(|step| step.announce(&mut needs));
    let has_script = steps.iter().any(|step| matches!(step, Step::Script(_) | Step::Load(..)));
    let steps = Arc::new(steps);
    let (mut tries, mut searches, mut seed) = (0, 0, None);
    while tries < if needs.listings.is_empty() { TRIES } else { WALKS } {
        if needs.keys.len() > KEYS_MAX || needs.listings.len() > LISTINGS_MAX {
            return Err(Refusal::beyond(format_args!(
                "read {KEYS_MAX} keys and list them by {LISTINGS_MAX} patterns"
            )));
        }
        // Before anything is copied: what waits holds nothing.
        let _first = if needs.op { queue::wait_for(&needs.keys).await } else { Vec::new() };
        let Ok(Ok(place)) = timeout(PATIENCE, if has_script { &SCRIPTS } else { &OTHERS }.acquire()).await
        else {
            return Err(Refusal::Plain(
                "BUSY all script workers are running slow scripts; nothing was applied",
            ));
        };
        let mut watched = by_client.clone();
        let (sandbox, at_once) =
            furnish(pipeline, &needs, &mut watched, &mut seed).await.map_err(not_applied)?;
        if !at_once && !std::mem::replace(&mut needs.op, true) {
            // What was read at several moments has to be so at one.
            continue;
        }
        let ran = match has_script || steps.len() > FEW_STEPS {
            true => on_a_thread(Arc::clone(&steps), sandbox, place).await?,
            false => rehearse(&steps, sandbox, place)?,
        };
        match ran {
            Ran::Needs(more) => {
                searches += 1;
                if searches == SEARCHES {
                    return Err(Refusal::Plain(
                        "ERR the script accesses too many keys that are not declared in KEYS; nothing was applied",
                    ));
                }
                needs.keys.extend(more.keys);
                needs.listings.extend(more.listings);
                needs.op |= more.op;
            }
            Ran::Done { replies, effects } => {
                let is_a_read = effects.is_empty() && at_once && by_client.is_empty();
                if is_a_read || commit(pipeline, &watched, effects).await? {
                    return Ok(Some(replies));
                }
                if !by_client.is_empty() && !commit(pipeline, by_client, Vec::new()).await? {
                    return Ok(None);
                }
                tries += 1;
                // Whoever was faster is done by then, if not always.
                tokio::time::sleep(Duration::from_micros(fastrand::u64(0..200 * u64::from(tries)))).await;
            }
        }
    }
    Err(Refusal::Plain(
        "TRYAGAIN too many conflicts with concurrent writes to these keys; nothing was applied",
    ))
}

/// A sandbox with what is needed, and whether all of that was read at one moment. The first op gives the `seed`: keys that are chosen
/// by chance are the same in the next run.
async fn furnish(
    pipeline: &mut Pipeline,
    needs: &Needs,
    watched: &mut Watched,
    seed: &mut Option<u64>,
) -> Result<(Sandbox, bool), Refusal> {
    let keys: Vec<&[u8]> = needs.keys.iter().map(Vec::as_slice).collect();
    if keys.is_empty() && !needs.op {
        return Ok((Sandbox::default(), true));
    }
    let databases: Vec<_> = needs.listings.iter().map(|(database, _)| name_of(*database)).collect();
    let all: Vec<_> = keys.iter().copied().chain(databases.iter().map(|name| &name[..])).collect();
    let turn = if needs.op { Some(watch(pipeline, &all, watched).await?) } else { None };
    let mut listings = BTreeMap::new();
    for listing @ (database, pattern) in &needs.listings {
        let too_many = || {
            Refusal::beyond(format_args!("list, count or choose among {READ_RESULT_BYTES_MAX} bytes of keys"))
        };
        listings
            .insert(listing.clone(), keys::all(pipeline, *database, pattern).await?.ok_or_else(too_many)?);
    }
    let (store, at_once) = copies::of(pipeline, &keys).await?;
    *seed = seed.or(turn.map(|turn| turn.rotate_left(42) ^ store.clock_ms()));
    Ok((Sandbox::new(store, needs.keys.clone(), listings, *seed), at_once && databases.is_empty()))
}

/// Whatever became of a request before the last one, it has changed no key.
fn not_applied(refusal: Refusal) -> Refusal {
    match refusal {
        Refusal::Said(text) if text.starts_with("UNKNOWN ") => {
            Refusal::Plain("TRYAGAIN the group does not respond; nothing was applied")
        }
        other => other,
    }
}

/// Has the group watch these keys from now on, and adds them; returns the turn.
pub async fn watch(pipeline: &mut Pipeline, keys: &[&[u8]], watched: &mut Watched) -> Result<u64, Refusal> {
    let turn = pipeline.ask(&Command::Watch { keys: Strings::new(keys) }).await?;
    let Ok(Outcome::Integer(turn)) = Outcome::parse(&turn) else { return Err(Refusal::Plain(TOO_NEW)) };
    watched.add(keys, turn as u64);
    Ok(turn as u64)
}

fn rehearse(steps: &[Step], mut sandbox: Sandbox, _place: SemaphorePermit<'_>) -> Result<Ran, Refusal> {
    let (budget, mut bytes) = (Budget::default(), 0);
    let replies = steps.iter().map(|step| {
        let reply = step.run(&mut sandbox, &budget)?;
        budget.spend(0)?;
        sandbox.check_size()?;
        bytes += reply.bytes();
        if bytes > REPLIES_BYTES {
            return Err(Refusal::beyond(format_args!("return {REPLIES_BYTES} bytes")));
        }
        Ok(reply)
    });
    let replies: Result<Vec<_>, _> = replies.collect();
    match sandbox.take_needs() {
        // It may have gone beyond a limit for want of them.
        Some(needs) => Ok(Ran::Needs(needs)),
        None => Ok(Ran::Done { replies: replies?, effects: sandbox.effects()? }),
    }
}

async fn on_a_thread(
    steps: Arc<Vec<Step>>,
    sandbox: Sandbox,
    place: SemaphorePermit<'static>,
) -> Result<Ran, Refusal> {
    let ran = tokio::task::spawn_blocking(move || rehearse(&steps, sandbox, place)).await;
    ran.unwrap_or(Err(Refusal::Plain("ERR the script failed; nothing was applied")))
}

/// Has the effects executed, if nothing of what is watched has changed; whether they were.
async fn commit(pipeline: &mut Pipeline, watched: &Watched, effects: Vec<Vec<u8>>) -> Result<bool, Refusal> {
    let effects: Vec<&[u8]> = effects.iter().map(Vec::as_slice).collect();
    let (watched, commands) = (&watched.bytes(), Strings::new(&effects));
    let command = match effects.is_empty() {
        // A read.
        true => Command::IfUnchanged { watched, commands },
        false => Command::Commit { watched, commands },
    };
    let bytes_max = pipeline.command_bytes_max();
    if watched.len() + effects.iter().map(|effect| effect.len()).sum::<usize>() > bytes_max {
        return Err(Refusal::beyond(format_args!("write {bytes_max} bytes")));
    }
    match Outcome::parse(&pipeline.ask(&command).await?) {
        Ok(Outcome::Done | Outcome::Results(_)) => Ok(true),
        Ok(Outcome::Absent) => Ok(false),
        Ok(Outcome::Failure(failure @ Failure::OutOfMemory)) => Err(Refusal::Said(format!("OOM {failure}"))),
        _ => Err(Refusal::Plain(TOO_NEW)),
    }
}
