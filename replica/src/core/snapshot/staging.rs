//! Holds the bytes of an incoming snapshot until it is installed.

use bytes::Bytes;
use electrode::types::OpNumber;

use crate::machine::Factory;

/// One incoming snapshot. Dropping it discards it. A storage that cannot write it reports that through its own methods.
pub(crate) trait Staged: Send {
    fn write(&mut self, chunk: &[u8]);

    /// Hands the verified snapshot to the storage. Returns the bytes for `Action::InstallLog`, which are empty if it needs none.
    fn commit(self: Box<Self>, op: OpNumber) -> Bytes;
}

/// How a storage takes incoming snapshots. The default collects each in memory, for a storage that needs it whole.
#[derive(Debug)]
#[non_exhaustive]
pub struct Staging(Factory<Box<dyn Staged>>);

impl Staging {
    pub(crate) fn new(begin: impl Fn() -> Box<dyn Staged> + Send + Sync + 'static) -> Self {
        Self(Factory::new(begin))
    }

    pub(crate) fn begin(&self) -> Box<dyn Staged> {
        self.0.make()
    }
}

impl Default for Staging {
    fn default() -> Self {
        Self::new(|| Box::new(Vec::new()))
    }
}

impl Staged for Vec<u8> {
    fn write(&mut self, chunk: &[u8]) {
        self.extend_from_slice(chunk);
    }

    fn commit(self: Box<Self>, _: OpNumber) -> Bytes {
        (*self).into()
    }
}

impl Staged for std::io::Sink {
    fn write(&mut self, _: &[u8]) {}

    fn commit(self: Box<Self>, _: OpNumber) -> Bytes {
        Bytes::new()
    }
}
