//! An abstraction of one flat directory. Tests and simulations substitute `SimFiles`, which loses, tears and fails writes.

mod guarded;
mod real;
#[cfg(any(test, feature = "simulation"))]
mod sim;
mod unsynced;

pub(crate) use guarded::{GuardedWriter, allocate_beside};
pub use real::RealFiles;
#[cfg(any(test, feature = "simulation"))]
pub(crate) use sim::Fault;
#[cfg(any(test, feature = "simulation"))]
pub use sim::SimFiles;
pub(crate) use unsynced::Unsynced;

use std::io;
use std::ops::{Deref, Range};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use crate::platform::is_out_of_space;
use crate::storage::{StorageError, VolumeReport};

pub(crate) use crate::storage::layout::UNFINISHED;

/// See [`Files::space_unit_bytes`].
pub(crate) const UNIT_BYTES: u64 = 4 << 20;

/// A large file is synced at this interval, because a single final sync could delay the log's syncs for seconds.
const SYNC_EVERY_BYTES: usize = 8 << 20;

/// Direct I/O needs this alignment of the offset, length and memory address.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// How [`FileWriter::write_at`] writes aligned blocks.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Access {
    /// Bypasses the page cache, if the file system can.
    Direct,
    /// Writes to the page cache.
    Buffered,
}

/// The device and inode number of a file.
pub(crate) type FileId = (u64, u64);

/// A flat directory.
pub trait Files: Send + Sync {
    /// Lists the names of all regular files.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Reads a whole file.
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Opens a file for reads at any offset. The default holds its current contents in memory.
    fn open_reader(&self, name: &str) -> io::Result<Arc<dyn FileReader>> {
        Ok(Arc::new(self.read(name)?))
    }
    /// Opens a file that may be too large to hold in memory.
    fn reader(&self, name: &str) -> io::Result<Box<dyn io::Read>> {
        Ok(Box::new(io::Cursor::new(self.read(name)?)))
    }
    /// Creates or truncates a file.
    fn create(&self, name: &str) -> io::Result<Box<dyn FileWriter>>;
    /// Identifies the file that a name leads to, like `FileReader::id`.
    fn id(&self, name: &str) -> io::Result<FileId> {
        self.open_reader(name)?.id()
    }
    /// Returns the free space that the volume reports, if it reports any.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
    /// Returns the unit of which all limits of space are multiples, so that a simulation can scale them.
    #[doc(hidden)]
    fn space_unit_bytes(&self) -> u64 {
        UNIT_BYTES
    }
    /// Opens an existing file to overwrite it with `FileWriter::write_at` and `FileWriter::truncate`. If this
    /// is unsupported, as by default, the storage removes the file and creates another.
    fn reopen(&self, _name: &str, _access: Access) -> io::Result<Box<dyn FileWriter>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Renames a file, replacing any file named `to`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Swaps the names of two files atomically, which frees no blocks. By default, this is unsupported.
    #[doc(hidden)]
    fn exchange(&self, _first: &str, _second: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Returns the lock that the users of the ballast take, if several threads share this directory.
    #[doc(hidden)]
    fn ballast_lock(&self) -> Option<&Mutex<()>> {
        None
    }
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// Returns a file's path for messages, or the directory's for an empty name.
    fn path(&self, name: &str) -> PathBuf;
    /// Syncs a file that another thread is writing. The default does nothing, in which case a power loss may
    /// revert the sync watermark to an older value.
    fn sync_file(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }
    /// Returns the host's boot ID, which changes whenever unsynced writes may have been lost. If it is
    /// unsupported, every restart counts as a power loss.
    fn boot_id(&self) -> io::Result<String> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// A value that changes when the volume is mounted again, which can lose unsynced writes within one boot.
    fn mount_id(&self) -> io::Result<String> {
        Ok(String::new())
    }
    /// Fails if the path no longer leads to the directory that was opened, and with `NotFound` if that was deleted.
    fn check_path(&self) -> io::Result<()> {
        Ok(())
    }
    /// Tries out the volume, which may block. The default finds no fault.
    fn probe(&self) -> VolumeReport {
        VolumeReport::default()
    }
    /// Whether somebody has deleted or replaced files that are in use, and they are not back in place (D27).
    fn has_unlinked_files(&self) -> bool {
        false
    }
}

/// A file that is open for reading. The handle stays valid when the file is renamed or removed.
pub trait FileReader: Send + Sync {
    /// Reads into `buffer`, and returns the number of bytes. That is 0 at the end of the file.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// Returns the file's length. The default reads the whole file.
    fn length(&self) -> io::Result<u64> {
        io::copy(&mut read_from(self, 0), &mut io::sink())
    }
    /// Syncs what other handles have written. By default, this is unsupported.
    fn sync(&self) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Identifies the file. With the default, all files appear to be the same.
    fn id(&self) -> io::Result<FileId> {
        Ok(FileId::default())
    }
}

impl FileReader for Vec<u8> {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        io::Read::read(&mut self.get(offset as usize..).unwrap_or_default(), buffer)
    }
}

/// Reads a file sequentially from an offset.
pub(crate) fn read_from(file: &(impl FileReader + ?Sized), offset: u64) -> impl io::Read {
    struct Cursor<'a, F: ?Sized>(&'a F, u64);
    impl<F: FileReader + ?Sized> io::Read for Cursor<'_, F> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read_at(self.1, buffer).inspect(|bytes| self.1 += *bytes as u64)
        }
    }
    Cursor(file, offset)
}

/// A file that is open for writing. The handle stays valid when the file is renamed.
pub trait FileWriter: Send {
    /// Appends all of `bytes`.
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Makes the written data durable.
    fn sync(&mut self) -> io::Result<()>;
    /// Replaces the first bytes of the file, at most one sector. The default does nothing, in which case the
    /// sync watermark is updated only at startup.
    fn overwrite(&mut self, _bytes: &[u8]) -> io::Result<()> {
        Ok(())
    }
    /// Whether [`Self::write_at`] is implemented. Without it the storage only appends, which is slower.
    fn supports_write_at(&self) -> bool {
        false
    }
    /// Writes all of `bytes` at `offset`, which is at most the file's length. Afterwards, the caller may use
    /// only this method, [`Self::truncate`] and [`Self::sync`].
    fn write_at(&mut self, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Sets space aside for later writes to `range`, without changing the file's length or contents. Unlike a write,
    /// this may be repeated after a failure. By default, it is unsupported.
    fn allocate(&mut self, _range: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Shortens the file to `length`. Only files from [`Files::reopen`] need this.
    fn truncate(&mut self, _length: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A temporary file that is renamed into place once it is complete and synced.
pub(crate) struct UnfinishedFile<F> {
    files: F,
    name: String,
    file: Box<dyn FileWriter>,
    unsynced_bytes: usize,
}

impl<F: Deref<Target: Files>> UnfinishedFile<F> {
    pub(crate) fn create(files: F, name: &str) -> Result<Self, StorageError> {
        let file = files
            .create(&format!("{name}{UNFINISHED}"))
            .map_err(StorageError::io("writing", files.path(name)))?;
        Ok(Self { files, name: name.into(), file, unsynced_bytes: 0 })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        let mut write = || -> io::Result<()> {
            for chunk in bytes.chunks(SYNC_EVERY_BYTES) {
                self.file.write(chunk)?;
                self.unsynced_bytes += chunk.len();
                if self.unsynced_bytes >= SYNC_EVERY_BYTES {
                    self.file.sync()?;
                    self.unsynced_bytes = 0;
                }
            }
            Ok(())
        };
        write().map_err(StorageError::io("writing", self.files.path(&self.name)))
    }

    pub(crate) fn can_rewrite(&self) -> bool {
        self.file.supports_write_at()
    }

    /// Replaces the first bytes. This must be the last write.
    pub(crate) fn rewrite_start(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.file.write_at(0, bytes).map_err(StorageError::io("writing", self.files.path(&self.name)))
    }

    /// Fails only if the file certainly cannot grow to this length.
    pub(crate) fn allocate(&mut self, bytes: u64) -> Result<(), StorageError> {
        match self.file.allocate(0..bytes) {
            Err(error) if is_out_of_space(&error) => {
                Err(StorageError::io("writing", self.files.path(&self.name))(error))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn sync(&mut self) -> Result<(), StorageError> {
        self.file.sync().map_err(StorageError::io("writing", self.files.path(&self.name)))
    }

    /// Syncs and renames the file, and returns it open for appending.
    pub(crate) fn finish(mut self) -> Result<Box<dyn FileWriter>, StorageError> {
        self.sync()?;
        self.rename()
    }

    /// Like [`Self::finish`], for a file that is synced.
    pub(crate) fn rename(self) -> Result<Box<dyn FileWriter>, StorageError> {
        let renamed = self.files.rename(&format!("{}{UNFINISHED}", self.name), &self.name);
        renamed.map_err(StorageError::io("writing", self.files.path(&self.name)))?;
        self.files.sync_dir().map_err(StorageError::io("syncing", self.files.path("")))?;
        Ok(self.file)
    }
}

/// Replaces a file atomically and durably, and returns it open for appending.
pub(crate) fn write_atomic(
    files: &dyn Files,
    name: &str,
    parts: &[&[u8]],
) -> Result<Box<dyn FileWriter>, StorageError> {
    let mut file = UnfinishedFile::create(files, name)?;
    parts.iter().try_for_each(|part| file.write(part))?;
    file.finish()
}

/// Removes files durably and in order, so that a crash leaves a suffix of `names`.
pub(crate) fn remove_in_order(files: &dyn Files, names: &[String]) -> Result<(), StorageError> {
    for name in names {
        files
            .remove(name)
            .and_then(|()| files.sync_dir())
            .map_err(StorageError::io("removing", files.path(name)))?;
    }
    Ok(())
}

pub(crate) fn read_if_exists(files: &dyn Files, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
    match files.read(name) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(StorageError::io("reading", files.path(name))(e)),
    }
}
