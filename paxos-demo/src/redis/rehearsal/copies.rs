//! Copies of some of the group's keys.

use crate::redis::outcome::Refusal;
use crate::redis::pipeline::Pipeline;
use crate::store::{COMMANDS_MAX, Command, KvStore, Outcome};

/// Keys that one request reads: each of them twice, behind the clock.
const KEYS_AT_ONCE: usize = (COMMANDS_MAX - 1) / 2;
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
        let Outcome::Results(results) = Outcome::parse(&result)? else { return Err(UNREADABLE) };
        let mut results = results.iter().map_while(|result| Outcome::parse(result?).ok());
        let Some(Outcome::Integer(clock_ms)) = results.next() else { return Err(UNREADABLE) };
        store.advance(clock_ms as u64);
        let mut copied = 0;
        for key in part {
            match (results.next(), results.next()) {
                (Some(Outcome::Value(value)), Some(Outcome::Integer(deadline_ms))) => {
                    bytes += value.len();
                    store.set(key, value, u64::try_from(deadline_ms).ok());
                }
                (Some(Outcome::Absent), _) => {}
                // It did not fit, and is asked for again.
                _ if copied > 0 => break,
                _ => return Err(UNREADABLE),
            }
            copied += 1;
        }
        if bytes > BYTES_MAX {
            return Err(Refusal::beyond(format_args!("read {BYTES_MAX} bytes")));
        }
        rest = &rest[copied..];
        if rest.is_empty() {
            return Ok((store, copied == keys.len()));
        }
    }
}
