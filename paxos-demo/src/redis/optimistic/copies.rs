//! Copies of some of the group's keys.

use crate::redis::outcome::Refusal;
use crate::redis::pipeline::Pipeline;
use crate::store::{COMMANDS_MAX, Command, KvStore, Outcome};

/// Keys that one request reads: each of them twice, behind the clock.
pub const KEYS_AT_ONCE: usize = (COMMANDS_MAX - 1) / 2;
/// What all of them may hold.
const BYTES_MAX: usize = 16 << 20;
const UNREADABLE: Refusal = Refusal::Plain("ERR these keys cannot be read");

/// A store with these keys and the group's time, and whether all of that was read at one moment.
pub async fn of(pipeline: &mut Pipeline, keys: &[&[u8]]) -> Result<(KvStore, bool), Refusal> {
    let (mut store, mut rest, mut bytes) = (KvStore::default(), keys, 0);
    loop {
        let part = &rest[..rest.len().min(KEYS_AT_ONCE)];
        let questions = part.iter().flat_map(|key| [Command::Get { key }, Command::ExpireTime { key }]);
        let questions: Vec<_> = std::iter::once(Command::Clock).chain(questions).collect();
        let result = pipeline.ask_many(&questions).await?;
        pipeline.written();
        // What did not fit is asked for again.
        let (copied, value_bytes) = insert(&mut store, part, outcomes(&result)?)?;
        if copied == 0 && !part.is_empty() {
            return Err(UNREADABLE);
        }
        bytes += value_bytes;
        if bytes > BYTES_MAX {
            return Err(Refusal::beyond(format_args!(
                "read {BYTES_MAX} bytes, including the values of deleted keys"
            )));
        }
        rest = &rest[copied..];
        if rest.is_empty() {
            return Ok((store, copied == keys.len()));
        }
    }
}

/// The parts of a compound result.
pub fn outcomes(result: &[u8]) -> Result<impl Iterator<Item = Outcome<'_>>, Refusal> {
    let Outcome::Results(results) = Outcome::parse(result)? else { return Err(UNREADABLE) };
    Ok(results.iter().map_while(|result| Outcome::parse(result?).ok()))
}

/// Takes the clock, then each key's value and deadline. Returns how many keys the results cover, and the bytes of their values.
pub fn insert<'a>(
    store: &mut KvStore,
    keys: &[&[u8]],
    mut results: impl Iterator<Item = Outcome<'a>>,
) -> Result<(usize, usize), Refusal> {
    let Some(Outcome::Integer(clock_ms)) = results.next() else { return Err(UNREADABLE) };
    store.advance(clock_ms as u64);
    let (mut copied, mut bytes) = (0, 0);
    for key in keys {
        match (results.next(), results.next()) {
            (Some(Outcome::Value(value)), Some(Outcome::Integer(deadline_ms))) => {
                bytes += value.len();
                store.set(key, value, u64::try_from(deadline_ms).ok());
            }
            (Some(Outcome::Absent), _) => {}
            _ => break,
        }
        copied += 1;
    }
    Ok((copied, bytes))
}
