//! Limits on transactions that the leader enforces before they enter the log.
//!
//! They cannot be enforced at apply time: all releases must compute the same result for a logged command.

use super::encoding::{COMMIT, IF_UNCHANGED, MANY, SCAN};
use super::scan::{self, STEP_COST_MAX};
use super::scripting::FINISH;
use super::{COMMAND_HEADER_BYTES, Command, KvStore, Strings, VALUE_BYTES_MAX};

/// The work that all SCANs of one request may take in the worst case.
const SCAN_COST_MAX: usize = 2 * STEP_COST_MAX;

/// Whether the SCANs among these commands could stall a replica.
pub fn exceeds_scan_limit(commands: Strings<'_>) -> bool {
    let scans = commands.iter().filter(|command| command.first() == Some(&SCAN));
    let costs = scans.map(|command| match Command::parse(command) {
        Ok(Command::Scan { count, pattern, .. }) => scan::worst_cost(count, pattern),
        _ => 0,
    });
    costs.sum::<usize>() > SCAN_COST_MAX
}

impl KvStore {
    /// Returns `false` if `command` is a transaction that could hit the store's size limit partway through.
    /// `pending_bytes` is the size of the commands that will be applied before it.
    pub(super) fn has_room_for_transaction(&self, command: &[u8], pending_bytes: usize) -> bool {
        // Use upper bounds: a command stores fewer bytes than its own length, and at most one key-value pair
        // per `COMMAND_HEADER_BYTES` of that length. Add one value of maximum size, because APPEND's size
        // check counts the whole resulting value.
        let bytes = pending_bytes + command.len();
        !matches!(command.first(), Some(&(MANY | IF_UNCHANGED | COMMIT | FINISH)))
            || !self.is_full(bytes + VALUE_BYTES_MAX, bytes / COMMAND_HEADER_BYTES)
    }
}
