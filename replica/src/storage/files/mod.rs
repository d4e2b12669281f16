//! File operations behind a seam: the storage works on the names of one flat directory, and tests and the
//! simulation put a directory there that loses, tears and refuses (`SimFiles`).

#[cfg(target_os = "linux")]
mod mount;
mod real;
#[cfg(any(test, feature = "simulation"))]
mod sim;
mod unsynced;

pub use real::RealFiles;
#[cfg(any(test, feature = "simulation"))]
pub use sim::{Fault, SimFiles};
pub(crate) use unsynced::Unsynced;

use std::io;
use std::ops::Deref;
use std::path::PathBuf;

use crate::storage::StorageError;

/// Suffix of a file that is not finished. Such files are removed at start.
pub const UNFINISHED: &str = ".new";

/// Bytes after which a long file is synced while it is written, so that one sync at its end does not hold up
/// the syncs of the log for seconds.
const SYNC_EVERY_BYTES: usize = 8 << 20;

/// Direct I/O needs this alignment of the offset, length and memory address.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// One directory.
pub trait Files: Send + Sync {
    /// Names of all regular files.
    fn list(&self) -> io::Result<Vec<String>>;
    /// A file's bytes.
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    /// Opens a file that may be too large to hold in memory.
    fn reader(&self, name: &str) -> io::Result<Box<dyn io::Read>> {
        Ok(Box::new(io::Cursor::new(self.read(name)?)))
    }
    /// Makes a file, empties it if it is there.
    fn create(&self, name: &str) -> io::Result<Box<dyn FileWriter>>;
    /// Renames a file, over another one if need be.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// How messages call the file; the directory itself for an empty name.
    fn path(&self, name: &str) -> PathBuf;
    /// Syncs a file that another thread is writing. The default does nothing, so a power loss may set the watermark back.
    fn sync_file(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }
    /// A value that changes whenever unsynced writes may have been lost. Without one, every restart counts as a power loss.
    fn boot_id(&self) -> io::Result<String> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// A value that changes when the volume is mounted again, which can lose unsynced writes within one boot.
    fn mount_id(&self) -> io::Result<String> {
        Ok(String::new())
    }
}

/// A file that is being written. It keeps its identity when it is renamed.
pub trait FileWriter: Send {
    /// Appends all of `bytes`.
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// On disk when it returns.
    fn sync(&mut self) -> io::Result<()>;
    /// Replaces the first bytes of the file, at most one sector. The default does nothing, so the watermark advances only at a start.
    fn overwrite(&mut self, _bytes: &[u8]) -> io::Result<()> {
        Ok(())
    }
    /// Whether [`Self::write_at`] is implemented. Without it the storage only appends, which is slower.
    fn supports_write_at(&self) -> bool {
        false
    }
    /// Writes all of `bytes` at `offset`, which is at most the file's length. Only syncs and further calls of this method may follow.
    fn write_at(&mut self, _offset: u64, _bytes: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A file that gets its name when all of it is on disk: until then the name stands for what it was before.
pub(crate) struct Unfinished<F> {
    files: F,
    name: String,
    file: Box<dyn FileWriter>,
    unsynced_bytes: usize,
}

impl<F: Deref<Target: Files>> Unfinished<F> {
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

    /// The file, open at its end.
    pub(crate) fn finish(mut self) -> Result<Box<dyn FileWriter>, StorageError> {
        let mut finish = || -> io::Result<()> {
            self.file.sync()?;
            self.files.rename(&format!("{}{UNFINISHED}", self.name), &self.name)?;
            self.files.sync_dir()
        };
        finish().map_err(StorageError::io("writing", self.files.path(&self.name)))?;
        Ok(self.file)
    }
}

/// Writes a file so that its name stands for all of it or for what it was before, and returns it open at its
/// end.
pub(crate) fn write_whole(
    files: &dyn Files,
    name: &str,
    parts: &[&[u8]],
) -> Result<Box<dyn FileWriter>, StorageError> {
    let mut file = Unfinished::create(files, name)?;
    parts.iter().try_for_each(|part| file.write(part))?;
    file.finish()
}

/// Removes files for good, one after the other: after a crash a later one is never gone while an earlier
/// one is there.
pub(crate) fn remove_in_order(files: &dyn Files, names: &[String]) -> Result<(), StorageError> {
    for name in names {
        files
            .remove(name)
            .and_then(|()| files.sync_dir())
            .map_err(StorageError::io("removing", files.path(name)))?;
    }
    Ok(())
}

/// A file's bytes, `None` if there is none.
pub(crate) fn read_if_there(files: &dyn Files, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
    match files.read(name) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(StorageError::io("reading", files.path(name))(e)),
    }
}
