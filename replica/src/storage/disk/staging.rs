//! Writes an incoming snapshot to a temporary file, which is renamed when it is installed. A restart before that removes it.

use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use electrode::types::OpNumber;
use zerocopy::IntoBytes;

use super::queue::Shared;
use super::snapshot_file::{self, Header, SnapshotRef};
use super::{FileNumbers, Owner};
use crate::core::snapshot::{StagedSnapshot, Staging};
use crate::storage::StorageError;
use crate::storage::files::{Files, UnfinishedFile};

/// A received snapshot that is ready to be installed, in memory or in a temporary file.
pub(super) enum Incoming {
    Bytes(Bytes),
    File(Box<StagedFile>),
}

/// Creates staged files, and holds the committed ones until they are installed.
pub(super) struct StagingArea {
    owner: Owner,
    numbers: FileNumbers,
    commit: Sender<Box<StagedFile>>,
    committed: Receiver<Box<StagedFile>>,
}

impl StagingArea {
    pub(super) fn new(owner: Owner, numbers: FileNumbers) -> Self {
        let (commit, committed) = channel();
        Self { owner, numbers, commit, committed }
    }

    pub(super) fn staging(&self, files: &Arc<dyn Files>, shared: &Arc<Shared>) -> Staging {
        let (owner, numbers, commit) = (self.owner, self.numbers.clone(), self.commit.clone());
        // A weak reference, so that dropping the storage releases the directory's lock.
        let (files, shared) = (Arc::downgrade(files), Arc::clone(shared));
        Staging::new(move || {
            let Some(files) = files.upgrade() else { return Box::new(io::sink()) };
            let snapshot = SnapshotRef { number: numbers.next(), op: OpNumber(0), bytes: 0, crc: 0 };
            let file = UnfinishedFile::create(Arc::clone(&files), &snapshot_file::name(snapshot.number));
            let is_append_only = file.as_ref().is_ok_and(|file| !file.can_rewrite());
            let file = file.map_err(|error| shared.fail(error)).ok();
            let mut staged = StagedFile {
                files,
                shared: Arc::downgrade(&shared),
                commit: commit.clone(),
                owner,
                snapshot,
                file,
            };
            if is_append_only {
                // Buffers in memory instead, because the header holds the body's checksum and cannot be rewritten.
                return Box::new(Vec::new());
            }
            staged.append(&[0; size_of::<Header>()]);
            Box::new(staged)
        })
    }

    /// Returns the staged file that was committed for `op`, or `bytes` if there is none.
    pub(super) fn take(&self, op: OpNumber, bytes: Bytes) -> Incoming {
        self.committed
            .try_iter()
            .find(|file| file.snapshot.op == op)
            .map_or(Incoming::Bytes(bytes), Incoming::File)
    }
}

pub(super) struct StagedFile {
    files: Arc<dyn Files>,
    /// Weak, because the queue may hold this file.
    shared: Weak<Shared>,
    commit: Sender<Box<Self>>,
    owner: Owner,
    snapshot: SnapshotRef,
    /// `None` after an error, which fails the whole storage (D5).
    file: Option<UnfinishedFile<Arc<dyn Files>>>,
}

impl StagedFile {
    fn append(&mut self, bytes: &[u8]) {
        if let Some(Err(error)) = self.file.as_mut().map(|file| file.write(bytes)) {
            self.file = None;
            if let Some(shared) = self.shared.upgrade() {
                shared.fail(error);
            }
        }
    }

    /// Syncs the file and renames it into place. It has no effect until the log refers to it.
    pub(super) fn finish(mut self) -> Result<SnapshotRef, StorageError> {
        let mut file = self.file.take().expect("a failed storage installs nothing");
        file.rewrite_start(snapshot_file::header(self.owner, self.snapshot).as_bytes())?;
        file.finish()?;
        Ok(self.snapshot)
    }
}

impl StagedSnapshot for StagedFile {
    fn write(&mut self, chunk: &[u8]) {
        self.snapshot.bytes += chunk.len() as u64;
        self.snapshot.crc = crc32c::crc32c_append(self.snapshot.crc, chunk);
        self.append(chunk);
    }

    fn commit(mut self: Box<Self>, op: OpNumber) -> Bytes {
        self.snapshot.op = op;
        // This fails only if the storage is gone.
        let _ = self.commit.clone().send(self);
        Bytes::new()
    }
}

impl Drop for StagedFile {
    fn drop(&mut self) {
        // If this fails, the next start removes the file.
        let _ = snapshot_file::discard(&*self.files, self.snapshot.number);
    }
}
