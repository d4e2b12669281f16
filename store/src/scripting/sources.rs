//! Replicated storage for the scripts that clients add with SCRIPT LOAD.
//!
//! When their total size exceeds a limit, the oldest are evicted. All replicas must use the same limit.

use std::io::{self, Read, Write};
use std::sync::Arc;

use electrode_replica::RestoreError;
use imbl::{OrdMap, Vector};

use super::{SOURCE_BYTES_MAX, Sha};
use crate::image_fields::{NUMBER_BYTES, read_length, read_string, write_number, write_string};

const BYTES_MAX: usize = 16 << 20;
/// The overhead that each script counts towards the limit.
const OVERHEAD_BYTES: usize = 256;

/// The stored scripts by SHA-1. Cloning takes constant time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sources {
    by_sha: OrdMap<Sha, Arc<[u8]>>,
    order: Vector<Sha>,
    text_bytes: usize,
}

impl Sources {
    pub(crate) fn insert(&mut self, sha: Sha, source: &[u8]) {
        self.text_bytes += source.len();
        if let Some(old) = self.by_sha.insert(sha, source.into()) {
            self.text_bytes -= old.len();
            let from_end = self.order.iter().rev().take_while(|other| **other != sha).count();
            self.order.remove(self.order.len() - 1 - from_end);
        }
        self.order.push_back(sha);
        while self.memory_bytes() > BYTES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.text_bytes -= self.by_sha.remove(&oldest).map_or(0, |source| source.len());
        }
    }

    pub(crate) fn get(&self, sha: &Sha) -> Option<&[u8]> {
        self.by_sha.get(sha).map(|source| &**source)
    }

    /// Iterates over the scripts, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Sha, &[u8])> {
        self.order.iter().map(|sha| (sha, &*self.by_sha[sha]))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_sha.is_empty()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.text_bytes + self.by_sha.len() * OVERHEAD_BYTES
    }

    /// Returns the encoded size in a snapshot.
    pub(crate) fn image_bytes(&self) -> usize {
        NUMBER_BYTES + self.text_bytes + self.by_sha.len() * (size_of::<Sha>() + NUMBER_BYTES)
    }

    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        write_number(out, self.order.len() as u64)?;
        for (sha, source) in self.iter() {
            out.write_all(sha)?;
            write_string(out, source)?;
        }
        Ok(())
    }

    pub(crate) fn read(image: &mut dyn Read) -> Result<Self, RestoreError> {
        let (mut sources, mut sha) = (Self::default(), [0; size_of::<Sha>()]);
        let count = read_length(image, BYTES_MAX / OVERHEAD_BYTES)?;
        for _ in 0..count {
            image.read_exact(&mut sha)?;
            sources.insert(sha, &read_string(image, SOURCE_BYTES_MAX)?);
        }
        if sources.order.len() != count {
            return Err(RestoreError::Unreadable("scripts are duplicated or too large".into()));
        }
        Ok(sources)
    }
}
