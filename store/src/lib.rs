//! The replicated service: a key-value store with expiry.
//!
//! | file | |
//! |---|---|
//! | [`client`] [`session`] | asking a group that replicates it |
//! | [`command`] `encoding` | what can be asked, and its bytes |
//! | [`strings`] | several strings in one command or result |
//! | [`outcome`] | what is answered, and its bytes |
//! | `pairs` | all pairs, and the clock |
//! | `space` `key` [`databases`] | one database: pairs in a lasting order, deadlines, the running hash |
//! | `scan` `pattern` | walking through the keys; glob patterns |
//! | `admission` | transactions that the leader refuses |
//! | `watches` | which keys changed since somebody watches them |
//! | `scripting` | the commands of protocol version 3: rounds of scripts, and loaded scripts |
//! | `execute` | what each command does |
//! | `replicated` | the store as a state machine of a group |
//! | [`workload`] | a load generator that checks every response |
//!
//! This is the part of `paxos-demo` that every request passes through. As a separate crate, it can be optimised while the rest is not.
//!
//! Applying is deterministic: the result and the state after it depend on the command, the time of its batch
//! and the state before it alone, so replicas that apply the same log stay equal. There is no other clock
//! than the one in the log.

#[doc(hidden)]
pub mod admission;
pub mod client;
pub mod command;
pub mod databases;
mod encoding;
mod execute;
#[doc(hidden)]
pub mod gathering;
mod image_fields;
mod key;
pub mod outcome;
mod pair_map;
mod pairs;
mod pattern;
mod repeats;
mod replicated;
mod scan;
#[doc(hidden)]
pub mod scripting;
pub mod session;
mod space;
pub mod strings;
#[cfg(test)]
mod tests;
mod watches;
pub mod workload;

pub use command::{
    COMMAND_HEADER_BYTES, COMMANDS_MAX, Command, Expiry, ExpiryCondition, SetCondition, SetOptions,
};
pub use databases::DATABASES;
pub use execute::{KEPT_RESULT_BYTES_MAX, READ_RESULT_BYTES_MAX, SHORT_COMMANDS_MAX, integer};
pub use outcome::{Failure, Outcome, fitting};
pub use pairs::{KvStore, PAIR_MEMORY_BYTES, Pair, Pairs};
pub use scan::SCAN_KEYS_MAX;
pub use strings::Strings;
pub use watches::Watched;

use electrode_replica::{Builder, Group, RawNode};
use thiserror::Error;

/// Returns a builder for member `id` of a group that replicates the store.
#[inline(never)] // The replica is compiled here, so it is optimised even if the caller is not.
pub fn node_builder(group: Group, id: u8) -> Builder<RawNode> {
    RawNode::builder(group, id, KvStore::default)
}

/// Longest value. Commands are bounded by what carries them; this bounds what several APPENDs make.
pub const VALUE_BYTES_MAX: usize = 1 << 20;

/// Why bytes are no command or no result.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Error)]
pub enum CommandError {
    /// Shorter than its fixed part, or than its key.
    #[error("command is truncated")]
    Truncated,
    /// An operation that does not exist.
    #[error("unknown operation {0}")]
    UnknownOperation(u8),
    /// Options that the operation does not have.
    #[error("operation {operation} does not support options {flags:#04x}")]
    Options {
        /// The operation.
        operation: u8,
        /// Its options.
        flags: u8,
    },
    /// Bytes behind a command that takes no value.
    #[error("trailing bytes after the command")]
    Trailing,
    /// A key without a value.
    #[error("a key has no value")]
    Unpaired,
    /// More commands within one than [`COMMANDS_MAX`].
    #[error("compound command has {0} commands, the limit is {COMMANDS_MAX}")]
    TooMany(u32),
    /// Several commands within several commands.
    #[error("compound commands cannot be nested")]
    Nested,
    /// A string whose length does not fit its field.
    #[error("string has {0} bytes, the limit is 4294967294")]
    TooLong(usize),
    /// Not what the store answers.
    #[error("result is malformed")]
    Result,
}

/// Reads fields from the front of some bytes.
#[derive(Copy, Clone)]
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], CommandError> {
        let (field, rest) = self.0.split_first_chunk().ok_or(CommandError::Truncated)?;
        self.0 = rest;
        Ok(*field)
    }

    fn u32(&mut self) -> Result<u32, CommandError> {
        self.array().map(u32::from_le_bytes)
    }

    fn i64(&mut self) -> Result<i64, CommandError> {
        self.array().map(i64::from_le_bytes)
    }

    fn bytes(&mut self, length: u32) -> Result<&'a [u8], CommandError> {
        let (field, rest) = self.0.split_at_checked(length as usize).ok_or(CommandError::Truncated)?;
        self.0 = rest;
        Ok(field)
    }

    fn rest(self) -> &'a [u8] {
        self.0
    }

    fn end(self) -> Result<(), CommandError> {
        if self.0.is_empty() { Ok(()) } else { Err(CommandError::Trailing) }
    }
}
