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
pub fn scans_too_much(commands: Strings<'_>) -> bool {
    let scans = commands.iter().filter(|command| command.first() == Some(&SCAN));
    let costs = scans.map(|command| match Command::parse(command) {
        Ok(Command::Scan { count, pattern, .. }) => scan::worst_cost(count, pattern),
        _ => 0,
    });
    costs.sum::<usize>() > SCAN_COST_MAX
}

impl KvStore {
    /// Returns `false` for a transaction that could reach the store's size limit halfway, after
    /// `pending_bytes` of other commands.
    pub(super) fn fits_whole(&self, command: &[u8], pending_bytes: usize) -> bool {
        // A command is longer than what it adds, and has at least a header's length per pair. APPEND needs room for the whole value.
        let bytes = pending_bytes + command.len();
        !matches!(command.first(), Some(&(MANY | IF_UNCHANGED | COMMIT | FINISH)))
            || !self.is_full(bytes + VALUE_BYTES_MAX, bytes / COMMAND_HEADER_BYTES)
    }
}
