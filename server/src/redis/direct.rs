//! Executes SETRANGE, GETDEL, GETEX, RENAME and MEMORY USAGE as one command, where the store can do that.
//!
//! It cannot below protocol version 4, if the value is too long for the result of a write, or if SETRANGE must pad the value.
//! The store then changes nothing, and the request is [executed optimistically](super::optimistic).

use super::catalog::{Entry, Handler};
use super::databases::PrefixedArgs;
use super::outcome::{Args, Refusal, UPGRADE_REQUIRED};
use super::pipeline::Pipeline;
use super::wire::Reply;
use crate::store::{Command, Failure, Outcome, WRITE_RESULT_BYTES_MAX};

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
        let Handler::Direct(translate) = entry.handler else { return Ok(None) };
        let prefixed = PrefixedArgs::new(database, entry.keys, args);
        let prefixed = prefixed.get();
        let (command, shape) = translate(&prefixed)?;
        if !pipeline.remote().has_version_4()
            || self.expects_long_value && matches!(command, Command::GetAnd { .. })
        {
            return Ok(None);
        }
        // As with optimistic execution, even the requests that change nothing are never stale.
        pipeline.read_from(None);
        let result = match pipeline.request(&command).await {
            // Members learn the group's version one by one, and the leader need not be the first.
            Err(refusal) if refusal.starts_with(UPGRADE_REQUIRED) => return Ok(None),
            result => result?,
        };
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
