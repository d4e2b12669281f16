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
use crate::storage::layout;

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
            let file = UnfinishedFile::create(Arc::clone(&files), &layout::snapshot_name(snapshot.number));
            let is_append_only = file.as_ref().is_ok_and(|file| !file.can_rewrite());
            let mut staged = StagedFile {
                files,
                shared: Arc::downgrade(&shared),
                commit: commit.clone(),
                owner,
                snapshot,
                file: None,
                fits: true,
            };
            staged.keep(file);
            if is_append_only {
                // Buffers in memory instead, because the header holds the body's checksum and cannot be rewritten.
                return Box::new(Vec::new());
            }
            staged.change(|file| file.write(&[0; size_of::<Header>()]));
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
    /// `None` after an error, which fails the whole storage unless it is a lack of space (D5, D28).
    file: Option<UnfinishedFile<Arc<dyn Files>>>,
    fits: bool,
}

impl StagedFile {
    fn keep(&mut self, file: Result<UnfinishedFile<Arc<dyn Files>>, StorageError>) {
        match (file, self.shared.upgrade()) {
            (Ok(file), _) => self.file = Some(file),
            (Err(error), _) if error.is_out_of_space() => self.fits = false,
            (Err(error), Some(shared)) => shared.fail(error),
            (Err(_), None) => {}
        }
    }

    /// Returns whether everything has fitted so far.
    fn change(
        &mut self,
        change: impl FnOnce(&mut UnfinishedFile<Arc<dyn Files>>) -> Result<(), StorageError>,
    ) -> bool {
        if let Some(mut file) = self.file.take() {
            self.keep(change(&mut file).map(|()| file));
        }
        self.fits
    }

    /// Renames the file into place. It has no effect until the log refers to it.
    pub(super) fn finish(mut self) -> Result<SnapshotRef, StorageError> {
        self.file.take().expect("a failed storage installs nothing").rename()?;
        Ok(self.snapshot)
    }
}

impl StagedSnapshot for StagedFile {
    fn allocate(&mut self, bytes: u64) -> bool {
        let length = bytes.saturating_add(size_of::<Header>() as u64);
        self.fits &= self.file.as_mut().is_none_or(|file| file.allocate(length).is_ok());
        self.fits
    }

    fn write(&mut self, chunk: &[u8]) -> bool {
        self.snapshot.bytes += chunk.len() as u64;
        self.snapshot.crc = crc32c::crc32c_append(self.snapshot.crc, chunk);
        self.change(|file| file.write(chunk))
    }

    fn seal(&mut self, op: OpNumber) -> bool {
        self.snapshot.op = op;
        let header = snapshot_file::header(self.owner, self.snapshot);
        self.change(|file| file.rewrite_start(header.as_bytes()).and_then(|()| file.sync()))
    }

    fn commit(self: Box<Self>) -> Bytes {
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
