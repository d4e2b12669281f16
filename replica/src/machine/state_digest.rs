//! Digests of the whole state, which members compute in the background and compare.

mod hasher;

use std::io;

pub use hasher::StateHasher;

use crate::digest::HashChain;
use crate::machine::Image;
use crate::machine::on_disk::MachineError;
use crate::util::{ChunkWriter, lock};

/// A pinned view of the state, which another thread hashes while later commands are applied. Members compare the results to detect
/// divergence. Leave out whatever differs between healthy members, such as [batch records](crate::Batch) and the layout of files.
#[derive(Debug)]
#[non_exhaustive]
pub struct StateDigest(pub(crate) Image);

impl StateDigest {
    /// Hashes the items that `scan` adds, in any order. Members compare only digests of the same `version`.
    ///
    /// # Examples
    ///
    /// ```
    /// # let rows = std::collections::HashMap::from([("a", 1)]);
    /// let digest = electrode_replica::StateDigest::new(0, move |hasher| rows.iter().try_for_each(|row| hasher.add(&row)));
    /// ```
    pub fn new(
        version: u32,
        scan: impl FnOnce(&mut StateHasher<'_>) -> Result<(), MachineError> + Send + 'static,
    ) -> Self {
        let scan = std::sync::Mutex::new(Some(scan));
        Self(Image::new(version, move |out| {
            let (scan, mut hasher) = (lock(&scan).take(), StateHasher::new(out));
            scan.ok_or(io::ErrorKind::NotFound)?(&mut hasher).map_err(io::Error::other)?;
            hasher.finish()
        }))
    }

    /// Hashes the bytes of a snapshot. **Equal states must give equal bytes**, as a dump in key order does and a database file does not.
    pub fn of_snapshot(image: Image) -> Self {
        Self(image)
    }

    pub(crate) fn failed(error: impl ToString) -> Self {
        Self(Image::failed(error))
    }

    pub(crate) fn compute(self) -> io::Result<u64> {
        let mut chain = HashChain::default();
        let mut out = ChunkWriter::new(|chunk| {
            chain = chain.bytes(chunk);
            Ok(())
        });
        (self.0.write)(&mut out).and_then(|()| out.finish())?;
        Ok(chain.value())
    }
}
