//! Obsolete WAL segments that wait to be recycled (D23).
//!
//! Overwriting a file allocates no blocks, so its sync commits no metadata. Keeping a file also frees no blocks,
//! which on a file system with `discard` delays the log's writes. A free segment has the name of an unfinished
//! file, so every release ignores it and removes it at its next start.

use std::io;
use std::sync::{Arc, Mutex};

use super::segment;
use crate::storage::StorageError;
use crate::storage::files::{Access, FileWriter, Files, UNFINISHED, remove_in_order};
use crate::util::lock;

/// The pool may always hold this many segments, which is twice the least log between two snapshots.
const SEGMENTS_MIN: u64 = 8;

/// The pool of free segments. The housekeeper fills it, and the writer takes from it.
#[derive(Clone)]
pub(super) struct FreeSegments {
    pool: Arc<Mutex<Pool>>,
    /// The first segment that this process has written. Batches may still be read from the earlier ones (D25).
    first_recyclable: u64,
}

pub(super) struct FreeSegment {
    pub(super) name: String,
    pub(super) file: Box<dyn FileWriter>,
}

#[derive(Default)]
struct Pool {
    names: Vec<String>,
    /// How many segments the log needs until the next snapshot.
    needed: u64,
    /// Whether the volume needs the space for other files.
    is_closed: bool,
}

impl FreeSegments {
    pub(super) fn new(first_recyclable: u64) -> Self {
        Self { pool: Arc::default(), first_recyclable }
    }

    /// Sets how many segments the log will fill before the next snapshot.
    pub(super) fn set_needed(&self, segments: u64) {
        lock(&self.pool).needed = segments;
    }

    /// Stops or resumes recycling. Returns the files that the caller must remove.
    pub(super) fn set_closed(&self, is_closed: bool) -> Vec<String> {
        let mut pool = lock(&self.pool);
        pool.is_closed = is_closed;
        if is_closed { std::mem::take(&mut pool.names) } else { Vec::new() }
    }

    /// Adds obsolete segments to the pool while it has room, and removes all other files. A crash leaves a suffix of
    /// `names`. Each rename is durable before the file can be overwritten.
    pub(super) fn retire(&self, files: &dyn Files, names: &[String]) -> Result<(), StorageError> {
        for name in names {
            if segment::number(name) < Some(self.first_recyclable) || self.is_full() {
                match remove_in_order(files, std::slice::from_ref(name)) {
                    // The operator may delete free segments.
                    Err(StorageError::Io { source, .. })
                        if source.kind() == io::ErrorKind::NotFound && name.ends_with(UNFINISHED) => {}
                    removed => removed?,
                }
                continue;
            }
            let free_name = format!("{name}{UNFINISHED}");
            let renamed = files.rename(name, &free_name).and_then(|()| files.sync_dir());
            renamed.map_err(StorageError::io("renaming", files.path(name)))?;
            lock(&self.pool).names.push(free_name);
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        let pool = lock(&self.pool);
        // The log also grows while a snapshot is being written.
        pool.is_closed || pool.names.len() as u64 >= SEGMENTS_MIN.max(pool.needed.saturating_mul(2))
    }

    /// Opens a free segment. Returns `None` if the caller must create a file instead.
    pub(super) fn take(
        &self,
        files: &dyn Files,
        access: Access,
    ) -> Result<Option<FreeSegment>, StorageError> {
        let Some(name) = lock(&self.pool).names.pop() else { return Ok(None) };
        match files.reopen(&name, access) {
            Ok(file) => Ok(Some(FreeSegment { name, file })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                remove_in_order(files, &[name]).map(|()| None)
            }
            Err(error) => Err(StorageError::io("opening", files.path(&name))(error)),
        }
    }
}
