//! Holds the bytes of an incoming snapshot until it is installed.

use bytes::Bytes;
use electrode::types::OpNumber;

use crate::machine::Factory;

/// A sink for one incoming snapshot, which is discarded if the sink is dropped. Its methods return false if the
/// snapshot does not fit, and it must then be dropped. The storage's own methods report all other errors.
pub(crate) trait StagedSnapshot: Send {
    /// Sets space aside for a snapshot of this size.
    fn allocate(&mut self, _bytes: u64) -> bool {
        true
    }

    fn write(&mut self, chunk: &[u8]) -> bool;

    /// Completes the snapshot of the state after `op`, so that it needs no further space.
    fn seal(&mut self, _op: OpNumber) -> bool {
        true
    }

    /// Hands the verified and sealed snapshot to the storage. Returns the bytes for `Action::InstallLog`, which are
    /// empty if the storage does not need them again.
    fn commit(self: Box<Self>) -> Bytes;
}

/// A factory of sinks for incoming snapshots. The default buffers each snapshot in memory, for storage
/// implementations that need all its bytes at once.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Staging(Factory<Box<dyn StagedSnapshot>>);

impl Staging {
    pub(crate) fn new(begin: impl Fn() -> Box<dyn StagedSnapshot> + Send + Sync + 'static) -> Self {
        Self(Factory::new(begin))
    }

    pub(crate) fn begin(&self) -> Box<dyn StagedSnapshot> {
        self.0.make()
    }
}

impl Default for Staging {
    fn default() -> Self {
        Self::new(|| Box::new(Vec::new()))
    }
}

impl StagedSnapshot for Vec<u8> {
    fn write(&mut self, chunk: &[u8]) -> bool {
        self.extend_from_slice(chunk);
        true
    }

    fn commit(self: Box<Self>) -> Bytes {
        (*self).into()
    }
}

impl StagedSnapshot for std::io::Sink {
    fn write(&mut self, _: &[u8]) -> bool {
        true
    }

    fn commit(self: Box<Self>) -> Bytes {
        Bytes::new()
    }
}
