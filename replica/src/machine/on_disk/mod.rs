//! State machines that keep their state on disk (D15).
//!
//! After a restart, such a machine's files contain ops beyond the replica's stored snapshot. The machine
//! stores the responses of each batch together with the batch's changes, so the replica can rebuild its
//! client sessions from the log without applying a command twice. The stored snapshot is a checkpoint: it
//! holds the sessions and the ID of the machine's directory, but not the state.

mod adapter;
mod directories;
#[cfg(test)]
pub(crate) mod file_counter;
mod file_system;
mod presence;
mod record;
#[cfg(test)]
mod tests;

use std::any::Any;
use std::io::Read;
use std::path::Path;

pub use self::adapter::OnDisk;
pub(crate) use self::directories::{Directories, Lifetime};
pub(crate) use self::file_system::FileSystem;
use crate::machine::state_digest::StateDigest;
use crate::machine::{At, Changes, Image, Invalidations, RESPONSE_BYTES_MAX, RequestKind};

/// A checkpoint is taken after this many bytes of log and batch records, which bounds the work of a restart.
pub(crate) const CHECKPOINT_BYTES: u64 = 8 << 20;

/// Any error of a [`DiskStateMachine`].
pub type MachineError = Box<dyn std::error::Error + Send + Sync>;

/// A deterministic state machine that keeps its state in files, such as an embedded database. Start it with
/// [`RawNode::on_disk`](crate::RawNode::on_disk). [`DiskApp`](crate::DiskApp) is the same with typed requests.
///
/// The rules of [`StateMachine`](crate::StateMachine) apply, except that nothing is applied twice. The node calls [`Self::apply`] for
/// each command of a batch, then [`Self::commit`]. Reads and snapshots happen between batches.
///
/// **Commit atomically.** After any crash, the files must hold the state at the end of some batch, and
/// include every batch committed before the last [`Self::sync`]. A commit need not sync, because the node
/// replays from its log the batches that a power loss undoes.
///
/// An error stops the member, unless the method says otherwise. Report a failure that every member would have, such as a violated
/// constraint, in the response instead.
#[doc(alias = "IOnDiskStateMachine", alias = "persistent")]
pub trait DiskStateMachine: Any + Send {
    /// The name that data directories and backups record. Never change it.
    fn name() -> &'static str
    where
        Self: Sized;

    /// Applies a command within the current batch, and writes its response to the empty buffer `response`.
    fn apply(&mut self, command: &[u8], at: At, response: &mut Vec<u8>) -> Result<(), MachineError>;

    /// Ends a batch, which may be empty. In one transaction with its changes, store [`Batch::record`] under the key [`Batch::op`],
    /// replacing any record with that key, and delete the records before [`Batch::oldest_needed`].
    fn commit(&mut self, batch: Batch<'_>) -> Result<(), MachineError>;

    /// Returns the stored records with their ops, in any order. The highest is the last durable op, after which replay starts.
    fn records(&mut self) -> Result<Vec<(u64, Vec<u8>)>, MachineError>;

    /// Makes all committed batches survive a power loss. The node then compacts its log, after about every 8 MiB.
    fn sync(&mut self) -> Result<(), MachineError>;

    /// Runs a read-only query and appends its response to `response`.
    fn read(&self, query: &[u8], response: &mut Vec<u8>);

    /// A fallible [`Self::read`]. A node runs all queries through this method; see [`DiskApp::read`](crate::DiskApp::read).
    fn try_read(&self, query: &[u8], response: &mut Vec<u8>) -> Result<(), MachineError> {
        self.read(query, response);
        Ok(())
    }

    /// Runs a watcher's query between batches; see [`StateMachine::watch`](crate::StateMachine::watch).
    fn watch(&self, _query: &[u8]) -> Result<Changes, MachineError> {
        Ok(Changes::Refused)
    }

    /// Lists the keys of the watchers that a command can affect, just before it is applied. The default wakes all watchers.
    fn invalidations(&self, _command: &[u8], invalidations: &mut Invalidations) {
        invalidations.everything();
    }

    /// See [`App::timer_invalidations`](crate::App::timer_invalidations).
    fn timer_invalidations(&self, _at: At, invalidations: &mut Invalidations) {
        invalidations.everything();
    }

    /// See [`DiskApp::state_digest`](crate::DiskApp::state_digest). By default, members compare only their responses.
    fn state_digest(&self) -> Result<Option<StateDigest>, MachineError> {
        Ok(None)
    }

    /// The [`DiskApp`](crate::DiskApp) inside its adapter.
    #[doc(hidden)]
    fn inner(&self) -> Option<&dyn Any> {
        None
    }

    /// Pins the committed state, for example in a read transaction, for a member that catches up or for a backup.
    ///
    /// Another thread writes the image while later batches are applied: twice if [`Image::with_bytes`] is exact, and otherwise three
    /// times. It need not include the records. An error fails only this snapshot.
    fn snapshot(&self) -> Result<Image, MachineError>;

    /// Writes the files for a snapshot of layout `version` into the empty directory `dir`. The node syncs them, opens them as a new
    /// machine, and then deletes the old machine's directory.
    ///
    /// This runs on another thread while the snapshot arrives, and must read all of it. The checksum is
    /// verified last, so bound any length read from the snapshot before allocating. After an error, the old
    /// machine stays in use.
    fn restore(dir: &Path, version: u32, snapshot: &mut dyn Read) -> Result<(), MachineError>
    where
        Self: Sized;

    /// See [`StateMachine::check`](crate::StateMachine::check).
    fn check(&self, _request: &[u8], kind: RequestKind) -> Option<RequestKind> {
        Some(kind)
    }

    /// See [`StateMachine::feature_level`](crate::StateMachine::feature_level).
    fn feature_level(&self) -> u32 {
        0
    }

    /// See [`StateMachine::required_feature_level`](crate::StateMachine::required_feature_level). It runs between batches.
    fn required_feature_level(&self, _command: &[u8]) -> u32 {
        0
    }

    /// Returns whether a command could make the files larger. The leader refuses such commands while no quorum has
    /// room on its volumes. Return `false` for deletions that need at most a few MiB of temporary space.
    fn grows(&self, _command: &[u8]) -> bool {
        true
    }

    /// Names the files in the directory that exist once the machine is open, and that it never deletes or replaces.
    /// While one of them is missing, the member acknowledges nothing. It cannot tell the loss of any other file from
    /// the machine's own deletions, unless all files are gone.
    fn permanent_files(&self) -> &[&str] {
        &[]
    }

    /// See [`StateMachine::response_bytes_max`](crate::StateMachine::response_bytes_max).
    fn response_bytes_max(&self) -> usize {
        RESPONSE_BYTES_MAX
    }

    /// See [`App::next_timer_ms`](crate::App::next_timer_ms). It is called for every op, so keep the time in memory.
    fn next_timer_ms(&self) -> Option<u64> {
        None
    }

    /// Handles the timers that are due, within the current batch; see [`App::on_timer`](crate::App::on_timer).
    fn on_timer(&mut self, _at: At) -> Result<(), MachineError> {
        Ok(())
    }

    /// Handles an outage, within the current batch; see [`App::on_outage`](crate::App::on_outage).
    fn on_outage(&mut self, _duration_ms: u64, _at: At) -> Result<(), MachineError> {
        Ok(())
    }
}

/// The metadata that [`DiskStateMachine::commit`] stores with a batch. Batch boundaries differ between
/// members, so the results of commands must not depend on it.
#[derive(Copy, Clone, Debug)]
#[non_exhaustive]
pub struct Batch<'a> {
    /// The batch's last op.
    pub op: u64,
    /// Opaque bytes with which the node answers retries after a restart. They hold the batch's responses,
    /// with 16 bytes of overhead each.
    pub record: &'a [u8],
    /// Records with a lower op are obsolete.
    pub oldest_needed: u64,
}
