//! KEYS and RANDOMKEY: walks through the keys of a database, in steps that hold up nobody. What comes and goes meanwhile is met or not.

use super::options::NOTHING;
use super::outcome::Refusal;
use super::pipeline::Pipeline;
use super::wire::Reply;
use crate::store::databases::database_of;
use crate::store::{Command, Outcome, READ_RESULT_BYTES_MAX, SCAN_KEYS_MAX};

const TOO_MANY: Refusal = Refusal::Plain("ERR too many keys for one reply; iterate with SCAN");

/// Answers KEYS, which has a pattern, or RANDOMKEY.
pub async fn answer(pipeline: &mut Pipeline, database: u8, rest: &[&[u8]]) -> Result<Reply, Refusal> {
    let [pattern] = rest else { return any(pipeline, database).await };
    let keys =
        all(pipeline, database, if pattern.is_empty() { NOTHING } else { pattern }).await?.ok_or(TOO_MANY)?;
    Ok(Reply::Array(keys.into_iter().map(Reply::Bulk).collect()))
}

/// The keys that are like a pattern, unless they are too many; all are like an empty one.
pub async fn all(
    pipeline: &mut Pipeline,
    database: u8,
    pattern: &[u8],
) -> Result<Option<Vec<Vec<u8>>>, Refusal> {
    let (mut all, mut cursor, mut bytes) = (Vec::new(), 0, 0);
    loop {
        let (next, keys) = step(pipeline, database, cursor, SCAN_KEYS_MAX as u32, pattern).await?;
        bytes += keys.iter().map(|key| key.len() + 4).sum::<usize>();
        if bytes > READ_RESULT_BYTES_MAX {
            return Ok(None);
        }
        all.extend(keys);
        if next == 0 {
            return Ok(Some(all));
        }
        cursor = next;
    }
}

/// From any place to the end, and once more from the beginning.
async fn any(pipeline: &mut Pipeline, database: u8) -> Result<Reply, Refusal> {
    let (mut cursor, mut is_second) = (fastrand::u64(1..1 << 53), false);
    loop {
        let (next, keys) = step(pipeline, database, cursor, 1, b"").await?;
        if let Some(key) = keys.into_iter().next() {
            return Ok(Reply::Bulk(key));
        }
        if next == 0 && std::mem::replace(&mut is_second, true) {
            return Ok(Reply::Null);
        }
        cursor = next;
    }
}

/// Some keys, and the place where the next ones begin.
async fn step(
    pipeline: &mut Pipeline,
    database: u8,
    cursor: u64,
    count: u32,
    pattern: &[u8],
) -> Result<(u64, Vec<Vec<u8>>), Refusal> {
    let result = pipeline.ask(&Command::Scan { database, cursor, count, pattern }).await?;
    match Outcome::parse(&result) {
        Ok(Outcome::Values(values)) => {
            let mut values = values.iter().flatten();
            let next = values.next().and_then(|next| next.try_into().ok()).map_or(0, u64::from_le_bytes);
            Ok((next, values.map(|key| database_of(key).1.to_vec()).collect()))
        }
        Ok(Outcome::Failure(failure)) => Err(Refusal::Said(format!("ERR {failure}"))),
        _ => Err(Refusal::Plain("ERR the group's response does not match this command")),
    }
}
