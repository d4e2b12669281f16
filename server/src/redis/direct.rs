//! Executes SETRANGE, GETDEL, GETEX, RENAME, COPY and MEMORY USAGE as one command, where the store can do that.
//!
//! It cannot below protocol version 4 (5 for COPY), if the value is too long for the result of a write, or if SETRANGE must pad the value.
//! The store then changes nothing, and the request is [executed optimistically](super::optimistic).

use std::sync::atomic::{AtomicBool, Ordering};

use super::catalog::{Entry, Handler};
use super::composed::copy_destination;
use super::databases::PrefixedArgs;
use super::outcome::{Args, Refusal, Shape, UPGRADE_REQUIRED};
use super::pipeline::Pipeline;
use super::wire::Reply;
use crate::store::{Command, Failure, Outcome, WRITE_RESULT_BYTES_MAX};

/// Makes the store [hash long values in blocks](Command::HashBlocks), before the server's first command that gains from that.
#[derive(Debug, Default)]
pub(super) struct BlockHashes(AtomicBool);

impl BlockHashes {
    pub(super) fn are_due(&self, pipeline: &mut Pipeline, name: &str) -> bool {
        matches!(name, "append" | "setrange" | "rename" | "renamenx" | "copy")
            && !self.0.load(Ordering::Relaxed)
            && pipeline.remote().has_version(5)
    }

    /// Logs the command. The pipeline must be empty. After an error, the next request tries again.
    pub(super) async fn enable(&self, pipeline: &mut Pipeline) -> Result<(), Refusal> {
        let result = request(pipeline, &Command::HashBlocks).await.map_err(Refusal::before_commit)?;
        self.0.fetch_or(result.is_some(), Ordering::Relaxed);
        Ok(())
    }
}

/// Returns `None` if the leader does not know the command. Members learn the group's version one by one, and the leader need not be the first.
async fn request(pipeline: &mut Pipeline, command: &Command<'_>) -> Result<Option<Vec<u8>>, Refusal> {
    match pipeline.request(command).await {
        Err(refusal) if refusal.starts_with(UPGRADE_REQUIRED) => Ok(None),
        result => result.map(Some),
    }
}

/// Executes COPY. The leader admits it by the value's length, which is read first. It fails if the value has grown since.
async fn copy(pipeline: &mut Pipeline, args: Args<'_>) -> Result<Option<Reply>, Refusal> {
    let (key, (to, replaces)) = (args[0], copy_destination(args)?);
    let length = pipeline.request(&Command::Strlen { key }).await.map_err(Refusal::before_commit)?;
    let Outcome::Integer(length) = Outcome::parse(&length)? else { return Ok(None) };
    let command = Command::Copy { key, to: &to, replaces, bytes_max: length as u32 };
    let Some(result) = request(pipeline, &command).await? else { return Ok(None) };
    Ok(match Outcome::parse(&result)? {
        Outcome::Failure(Failure::ValueTooLong) => None,
        outcome => Some(Shape::Flag.reply("copy", outcome)),
    })
}

/// What one connection has learnt from its earlier requests.
#[derive(Debug, Default)]
pub(super) struct Direct {
    /// The last value was too long. The next probably is too, and a failed attempt would cost a sync.
    expects_long_value: bool,
}

impl Direct {
    /// Returns the reply, or `None` if the request must be executed optimistically.
    pub(super) async fn execute(
        &self,
        pipeline: &mut Pipeline,
        database: u8,
        entry: &Entry,
        args: Args<'_>,
    ) -> Result<Option<Reply>, Refusal> {
        // As with optimistic execution, even the requests that change nothing are never stale.
        pipeline.read_from(None);
        let prefixed = PrefixedArgs::new(database, entry.keys, args);
        let prefixed = prefixed.get();
        if entry.name == "copy" && pipeline.remote().has_version(5) {
            return copy(pipeline, &prefixed).await;
        }
        let Handler::Direct(translate) = entry.handler else { return Ok(None) };
        let (command, shape) = translate(&prefixed)?;
        if !pipeline.remote().has_version(4)
            || self.expects_long_value && matches!(command, Command::GetAnd { .. })
        {
            return Ok(None);
        }
        let Some(result) = request(pipeline, &command).await? else { return Ok(None) };
        Ok(match Outcome::parse(&result)? {
            Outcome::Failure(Failure::ResultTooLong | Failure::OffsetBeyondEnd) => None,
            outcome => Some(shape.reply(entry.name, outcome)),
        })
    }

    /// Records the reply of an optimistic execution.
    pub(super) fn on_reply(&mut self, reply: &Reply) {
        if let Reply::Bulk(value) = reply {
            self.expects_long_value = value.len() >= WRITE_RESULT_BYTES_MAX;
        } else if *reply == Reply::Null {
            self.expects_long_value = false;
        }
    }
}
