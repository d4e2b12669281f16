//! Holds the bytes of an incoming snapshot until it is installed.

use bytes::Bytes;
use electrode::types::OpNumber;

use crate::machine::Factory;

/// A sink for one incoming snapshot, which is discarded if the sink is dropped. Write errors are reported by
/// the storage's own methods.
pub(crate) trait StagedSnapshot: Send {
    fn write(&mut self, chunk: &[u8]);

    /// Hands the verified snapshot to the storage. Returns the bytes for `Action::InstallLog`, which are
    /// empty if the storage does not need them again.
    fn commit(self: Box<Self>, op: OpNumber) -> Bytes;
}

/// A factory of sinks for incoming snapshots. The default buffers each snapshot in memory, for storage
/// implementations that need all its bytes at once.
#[derive(Debug)]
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
    fn write(&mut self, chunk: &[u8]) {
        self.extend_from_slice(chunk);
    }

    fn commit(self: Box<Self>, _: OpNumber) -> Bytes {
        (*self).into()
    }
}

impl StagedSnapshot for std::io::Sink {
    fn write(&mut self, _: &[u8]) {}

    fn commit(self: Box<Self>, _: OpNumber) -> Bytes {
        Bytes::new()
    }
}
