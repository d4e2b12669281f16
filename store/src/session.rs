//! One client session of the store ([`electrode_replica::internal::client::session`]).

use electrode_replica::RequestKind;
use electrode_replica::internal::client::session;
use electrode_replica::internal::client::session::Commands;

pub use electrode_replica::internal::client::session::{
    CommandTooLong, Group, RequestError, Step, random_id,
};
pub use electrode_replica::internal::wire::message::READ;

use super::scripting::ScriptCommand;
use super::{Command, KvStore};

/// A session with at most one request in flight.
pub type Session = session::Session<KvStore>;

impl Commands for KvStore {
    /// Classifies a command as a read or a write.
    fn verb(command: &[u8]) -> RequestKind {
        let reads = match Command::parse(command) {
            Ok(command) => command.is_read(),
            Err(_) => ScriptCommand::parse(command).is_ok_and(|command| command.is_read()),
        };
        if reads { RequestKind::Read } else { RequestKind::Write }
    }
}
