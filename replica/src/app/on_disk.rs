//! State machines on disk with typed requests.

use std::any::Any;
use std::io::Read;
use std::path::Path;

use crate::app::api::{self, Api};
use crate::machine::on_disk::{Batch, DiskStateMachine, MachineError};
use crate::machine::state_digest::StateDigest;
use crate::machine::{At, Changes, Image, Invalidations, RESPONSE_BYTES_MAX, RequestKind};

/// A state machine with typed requests that keeps its state in files, such as an embedded database. Its [`Api`] names the types.
/// Start it with [`Node::on_disk`](crate::Node::on_disk), and call it through a [`Node`](crate::Node) or a [`Client`](crate::Client).
///
/// The rules of [`DiskStateMachine`] apply. **Return `Err` only for a fault of this member**, such as an I/O
/// error. Report errors that the request itself causes in the response. The repository's `examples/sqlite` is
/// a complete service.
///
/// # Operation
///
/// - A member needs disk space for two copies of the state, because it keeps its old files while it receives new
///   ones. `state_bytes_max` does not limit the state.
/// - During a state transfer, the sender holds the writes that arrive meanwhile in memory, and the receiver may too.
/// - A member refuses to start if its files are missing, or older than their last sync. Replace it with
///   [`Builder::replaces_lost`](crate::Builder::replaces_lost).
/// - The kernel read cache is not used.
///
/// # Testing
///
/// `Backup::load`, `BackupSource::data_dir` and `Simulation::raw` take a `StateMachine`. To make one, wrap this
/// type in [`TypedDisk`] and open it with [`OnDisk::temporary`](crate::OnDisk::temporary). Simulated members
/// restart from snapshots, not from your files, so test `commit` and `records` by killing real processes.
pub trait DiskApp: Api + Send + Sized {
    /// The name that data directories and backups record. Never change it.
    const NAME: &'static str;

    /// See [`App::RESPONSE_BYTES_MAX`](crate::App::RESPONSE_BYTES_MAX).
    const RESPONSE_BYTES_MAX: usize = RESPONSE_BYTES_MAX;

    /// See [`App::FEATURE_LEVEL`](crate::App::FEATURE_LEVEL).
    const FEATURE_LEVEL: u32 = 0;

    /// See [`DiskStateMachine::permanent_files`].
    const PERMANENT_FILES: &'static [&'static str] = &[];

    /// Applies a command within the current batch. An error stops the member.
    fn apply(&mut self, command: Self::Command, at: At) -> Result<Self::Response, MachineError>;

    /// Runs a query between batches. After an error the member is [failing](crate::Health::Failing), and a leader hands the query and
    /// its leadership to a healthy voter. If there is none, the caller gets [`Reason::ReadFailed`](crate::Reason::ReadFailed).
    fn read(&self, query: Self::Query) -> Result<Self::Response, MachineError>;

    /// Runs a watcher's query between batches; see [`App::watch`](crate::App::watch). An error counts as in [`Self::read`].
    fn watch(&self, _query: Self::Query) -> Result<Changes<Self::Response, Self::Query>, MachineError> {
        Ok(Changes::Refused)
    }

    /// See [`DiskStateMachine::invalidations`].
    fn invalidations(&self, _command: &Self::Command, invalidations: &mut Invalidations) {
        invalidations.everything();
    }

    /// See [`App::timer_invalidations`](crate::App::timer_invalidations).
    fn timer_invalidations(&self, _at: At, invalidations: &mut Invalidations) {
        invalidations.everything();
    }

    /// See [`DiskStateMachine::commit`].
    fn commit(&mut self, batch: Batch<'_>) -> Result<(), MachineError>;

    /// See [`DiskStateMachine::records`].
    fn records(&mut self) -> Result<Vec<(u64, Vec<u8>)>, MachineError>;

    /// See [`DiskStateMachine::sync`].
    fn sync(&mut self) -> Result<(), MachineError>;

    /// See [`DiskStateMachine::snapshot`].
    fn snapshot(&self) -> Result<Image, MachineError>;

    /// See [`DiskStateMachine::restore`].
    fn restore(dir: &Path, version: u32, snapshot: &mut dyn Read) -> Result<(), MachineError>;

    /// Pins the committed state for the background divergence check, or returns `None` to turn that off. An error fails only this
    /// check. If equal states have equal snapshots, return `Ok(Some(StateDigest::of_snapshot(self.snapshot()?)))`.
    fn state_digest(&self) -> Result<Option<StateDigest>, MachineError>;

    /// See [`App::required_feature_level`](crate::App::required_feature_level).
    fn required_feature_level(&self, _command: &Self::Command) -> u32 {
        0
    }

    /// See [`DiskStateMachine::grows`].
    fn grows(&self, _command: &Self::Command) -> bool {
        true
    }

    /// See [`DiskStateMachine::next_timer_ms`].
    fn next_timer_ms(&self) -> Option<u64> {
        None
    }

    /// See [`DiskStateMachine::on_timer`].
    fn on_timer(&mut self, _at: At) -> Result<(), MachineError> {
        Ok(())
    }

    /// See [`DiskStateMachine::on_outage`].
    fn on_outage(&mut self, _duration_ms: u64, _at: At) -> Result<(), MachineError> {
        Ok(())
    }
}

/// Adapts a [`DiskApp`] to [`DiskStateMachine`], for [`OnDisk::temporary`](crate::OnDisk::temporary).
#[derive(Debug)]
#[non_exhaustive]
pub struct TypedDisk<A>(A);

impl<A: DiskApp> TypedDisk<A> {
    /// Wraps an open machine.
    pub fn new(app: A) -> Self {
        Self(app)
    }

    /// Encodes a command, for the byte-level interfaces.
    ///
    /// # Errors
    ///
    /// Fails if the command cannot be serialised.
    pub fn encode_command(command: &A::Command) -> std::io::Result<Vec<u8>> {
        api::encode_command::<A>(command)
    }
}

impl<A: DiskApp> DiskStateMachine for TypedDisk<A> {
    fn name() -> &'static str {
        A::NAME
    }

    fn apply(&mut self, command: &[u8], at: At, response: &mut Vec<u8>) -> Result<(), MachineError> {
        if !command.is_empty() {
            api::encode_write_response::<A>(self.0.apply(api::decode_strictly::<A>(command)?, at)?, response);
        }
        Ok(())
    }

    fn read(&self, query: &[u8], response: &mut Vec<u8>) {
        // An error leaves the response empty.
        let _ = self.try_read(query, response);
    }

    fn try_read(&self, query: &[u8], response: &mut Vec<u8>) -> Result<(), MachineError> {
        if let Ok(query) = api::decode::<A, _>(query) {
            api::encode_response::<A>(&self.0.read(query)?, response);
        }
        Ok(())
    }

    fn commit(&mut self, batch: Batch<'_>) -> Result<(), MachineError> {
        self.0.commit(batch)
    }

    fn records(&mut self) -> Result<Vec<(u64, Vec<u8>)>, MachineError> {
        self.0.records()
    }

    fn sync(&mut self) -> Result<(), MachineError> {
        self.0.sync()
    }

    fn snapshot(&self) -> Result<Image, MachineError> {
        self.0.snapshot()
    }

    fn restore(dir: &Path, version: u32, snapshot: &mut dyn Read) -> Result<(), MachineError> {
        A::restore(dir, version, snapshot)
    }

    fn state_digest(&self) -> Result<Option<StateDigest>, MachineError> {
        self.0.state_digest()
    }

    fn check(&self, request: &[u8], kind: RequestKind) -> Option<RequestKind> {
        api::check::<A>(request, kind, |command| self.0.required_feature_level(&command) <= A::FEATURE_LEVEL)
    }

    fn feature_level(&self) -> u32 {
        A::FEATURE_LEVEL
    }

    fn required_feature_level(&self, command: &[u8]) -> u32 {
        api::decode_strictly::<A>(command).map_or(0, |command| self.0.required_feature_level(&command))
    }

    fn grows(&self, command: &[u8]) -> bool {
        // An empty command opens a session.
        !command.is_empty() && api::decode_strictly::<A>(command).is_ok_and(|command| self.0.grows(&command))
    }

    fn permanent_files(&self) -> &[&str] {
        A::PERMANENT_FILES
    }

    fn response_bytes_max(&self) -> usize {
        A::RESPONSE_BYTES_MAX
    }

    fn next_timer_ms(&self) -> Option<u64> {
        self.0.next_timer_ms()
    }

    fn on_timer(&mut self, at: At) -> Result<(), MachineError> {
        self.0.on_timer(at)
    }

    fn on_outage(&mut self, duration_ms: u64, at: At) -> Result<(), MachineError> {
        self.0.on_outage(duration_ms, at)
    }

    fn watch(&self, query: &[u8]) -> Result<Changes, MachineError> {
        api::watch::<A>(query, |query| self.0.watch(query))
    }

    fn invalidations(&self, command: &[u8], invalidations: &mut Invalidations) {
        // An empty command only opens a session, and one that does not decode is never applied.
        if let Ok(command) = api::decode_strictly::<A>(command) {
            self.0.invalidations(&command, invalidations);
        }
    }

    fn timer_invalidations(&self, at: At, invalidations: &mut Invalidations) {
        self.0.timer_invalidations(at, invalidations);
    }

    fn inner(&self) -> Option<&dyn Any> {
        Some(&self.0)
    }
}
