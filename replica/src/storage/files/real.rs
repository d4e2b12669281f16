//! A directory of the file system, locked while it is in use.

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use electrode::internal::sys::files;
use electrode::internal::sys::files::LockedDirectory;
use rustix::process::{Resource, getrlimit};

use super::{Access, BLOCK_BYTES, FileId, FileReader, FileWriter, Files};
use crate::storage::{StorageError, VolumeReport};

#[cfg(feature = "sync-delay")]
static SYNC_DELAY: std::sync::OnceLock<fn()> = std::sync::OnceLock::new();

/// Sleeps for the emulated sync time, if a benchmark has set one.
fn delay_sync() {
    #[cfg(feature = "sync-delay")]
    if let Some(wait) = SYNC_DELAY.get() {
        wait();
    }
}

/// A directory that belongs to this process.
#[derive(Debug)]
pub struct RealFiles {
    path: PathBuf,
    dir: LockedDirectory,
    read_only: bool,
}

impl RealFiles {
    /// Creates the directory if necessary, and locks it.
    pub fn open(path: &Path) -> Result<Self, StorageError> {
        let io = |what| StorageError::io(what, path.to_owned());
        if let Some(file) = path.ancestors().find(|path| path.exists()).filter(|path| !path.is_dir()) {
            return Err(StorageError::NoDirectory { path: path.to_owned(), file: file.to_owned() });
        }
        let missing = path.ancestors().take_while(|p| !p.as_os_str().is_empty() && !p.exists()).count();
        files::create_dir_all(path).map_err(io("creating"))?;
        // Each new directory is durable only once its parent is synced.
        for parent in path.ancestors().skip(1).take(missing) {
            let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
            File::open(parent).and_then(|dir| dir.sync_all()).map_err(io("creating"))?;
        }
        Self::lock(path, false)
    }

    /// Makes every sync through [`Files`] in this process call `wait` first, for benchmarks. Only the first call counts.
    #[cfg(feature = "sync-delay")]
    #[doc(hidden)]
    pub fn delay_syncs(wait: fn()) {
        let _ = SYNC_DELAY.set(wait);
    }

    /// Opens an existing directory with a shared lock. Every attempt to change it fails.
    pub(crate) fn open_read_only(path: &Path) -> Result<Self, StorageError> {
        Self::lock(path, true)
    }

    /// Returns the path of a file to modify, or an error if the directory was opened read-only.
    fn writable(&self, name: &str) -> io::Result<PathBuf> {
        if self.read_only { Err(io::ErrorKind::ReadOnlyFilesystem.into()) } else { Ok(self.path.join(name)) }
    }

    fn lock(path: &Path, read_only: bool) -> Result<Self, StorageError> {
        match LockedDirectory::open(path, read_only) {
            Ok(dir) => Ok(Self { path: path.to_owned(), dir, read_only }),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                Err(StorageError::Locked { path: path.to_owned() })
            }
            Err(e) => Err(StorageError::io("opening", path.to_owned())(e)),
        }
    }
}

impl Files for RealFiles {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            // Skip names that are not UTF-8, because the storage creates none.
            if entry.file_type()?.is_file()
                && let Ok(name) = entry.file_name().into_string()
            {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.path.join(name))
    }

    fn open_reader(&self, name: &str) -> io::Result<Arc<dyn FileReader>> {
        Ok(Arc::new(File::open(self.path.join(name))?))
    }

    fn reader(&self, name: &str) -> io::Result<Box<dyn io::Read>> {
        Ok(Box::new(File::open(self.path.join(name))?))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn FileWriter>> {
        Ok(Box::new(RealWriter {
            file: files::create(self.writable(name)?)?,
            is_direct: false,
            direct_unsupported: false,
        }))
    }

    fn id(&self, name: &str) -> io::Result<FileId> {
        fs::metadata(self.path.join(name)).map(|found| (found.dev(), found.ino()))
    }

    fn free_bytes(&self) -> Option<u64> {
        // Some file systems report no size.
        let size = rustix::fs::fstatvfs(&self.dir.handle).ok().filter(|stat| stat.f_blocks > 0)?;
        Some(crate::platform::free_bytes(&self.path, &size))
    }

    fn reopen(&self, name: &str, access: Access) -> io::Result<Box<dyn FileWriter>> {
        let file = File::options().write(true).open(self.writable(name)?)?;
        if file.metadata()?.nlink() > 1 {
            // The other name may belong to a copy of this directory, which must not change.
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(Box::new(RealWriter { file, is_direct: false, direct_unsupported: access == Access::Buffered }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.writable(from)?, self.path.join(to))
    }

    #[cfg(target_os = "linux")]
    fn exchange(&self, first: &str, second: &str) -> io::Result<()> {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        Ok(renameat_with(CWD, self.writable(first)?, CWD, self.path.join(second), RenameFlags::EXCHANGE)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.writable(name)?)
    }

    fn sync_dir(&self) -> io::Result<()> {
        delay_sync();
        self.dir.handle.sync_all()
    }

    fn sync_file(&self, name: &str) -> io::Result<()> {
        delay_sync();
        File::open(self.path.join(name))?.sync_data()
    }

    fn boot_id(&self) -> io::Result<String> {
        electrode::internal::sys::boot_id()
    }

    fn mount_id(&self) -> io::Result<String> {
        electrode::internal::sys::mount_id(&self.dir.handle)
    }

    fn check_path(&self) -> io::Result<()> {
        let (locked, found) = (self.dir.handle.metadata()?, fs::metadata(&self.path));
        if found.is_ok_and(|found| (found.dev(), found.ino()) == (locked.dev(), locked.ino())) {
            return Ok(());
        }
        Err(match locked.nlink() {
            0 => io::Error::new(
                io::ErrorKind::NotFound,
                "it was deleted. Unless this replica has the last copy of the data, stop it and replace it",
            ),
            _ => io::Error::other("it was moved or unmounted. Put it back, or stop this replica"),
        })
    }

    fn probe(&self) -> VolumeReport {
        VolumeReport::probe(&self.path)
    }

    fn path(&self, name: &str) -> PathBuf {
        if name.is_empty() { self.path.clone() } else { self.path.join(name) }
    }
}

impl FileReader for File {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        FileExt::read_at(self, buffer, offset)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn sync(&self) -> io::Result<()> {
        delay_sync();
        self.sync_data()
    }

    fn id(&self) -> io::Result<FileId> {
        self.metadata().map(|found| (found.dev(), found.ino()))
    }
}

struct RealWriter {
    file: File,
    /// `O_DIRECT` is set.
    is_direct: bool,
    /// The caller wants no direct I/O, or the file system has none or needs a larger alignment.
    direct_unsupported: bool,
}

impl RealWriter {
    /// Sets or clears `O_DIRECT`, and returns the file.
    fn with_direct(&mut self, direct: bool) -> io::Result<&File> {
        if self.is_direct != direct {
            crate::platform::set_direct_io(&self.file, direct)?;
            self.is_direct = direct;
        }
        Ok(&self.file)
    }

    /// Writes the aligned blocks at the start of `bytes` with direct I/O, if possible. Returns how many bytes it wrote.
    fn write_direct(&mut self, offset: u64, bytes: &[u8]) -> io::Result<usize> {
        let blocks = &bytes[..bytes.len() - bytes.len() % BLOCK_BYTES];
        let is_aligned =
            offset.is_multiple_of(BLOCK_BYTES as u64) && bytes.as_ptr().addr().is_multiple_of(BLOCK_BYTES);
        if self.direct_unsupported || !is_aligned || blocks.is_empty() {
            return Ok(0);
        }
        match self.with_direct(true).and_then(|file| file.write_all_at(blocks, offset)) {
            // Fall back on a buffered write. D5 forbids retrying failed I/O, but EINVAL rejects the request
            // before any I/O happens.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                self.direct_unsupported = true;
                Ok(0)
            }
            written => written.map(|()| blocks.len()),
        }
    }
}

impl FileWriter for RealWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    fn overwrite(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_at(0, bytes)
    }

    fn supports_write_at(&self) -> bool {
        true
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let written = self.write_direct(offset, bytes)?;
        if written < bytes.len() {
            self.with_direct(false)?.write_all_at(&bytes[written..], offset + written as u64)?;
        }
        Ok(())
    }

    fn allocate(&mut self, range: Range<u64>) -> io::Result<()> {
        // A write beyond this limit would end the process with SIGXFSZ.
        if getrlimit(Resource::Fsize).current.is_some_and(|limit| range.end > limit) {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        crate::platform::allocate(&self.file, range.clone())?;
        // ZFS reports success without allocating anything.
        let is_allocated = self.file.metadata()?.blocks() * 512 >= range.end;
        if is_allocated { Ok(()) } else { Err(io::ErrorKind::Unsupported.into()) }
    }

    fn truncate(&mut self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn sync(&mut self) -> io::Result<()> {
        delay_sync();
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[repr(align(4096))]
    struct Blocks([u8; 2 * BLOCK_BYTES]);

    #[test]
    fn a_file_without_direct_io_gets_buffered_writes() {
        // No kernel offers direct I/O on this device.
        let file = File::options().write(true).open("/dev/null").unwrap();
        let mut writer = RealWriter { file, is_direct: false, direct_unsupported: false };
        writer.write_at(0, &Blocks([1; 2 * BLOCK_BYTES]).0).unwrap();
        assert!(writer.direct_unsupported && !writer.is_direct);
    }

    #[test]
    fn buffered_writes_can_take_over_at_any_point() {
        for refused_from in 0..4 {
            let temporary = tempfile::NamedTempFile::new().unwrap();
            let mut writer =
                RealWriter { file: temporary.reopen().unwrap(), is_direct: false, direct_unsupported: false };
            let mut expected = Vec::new();
            for (block, length) in [2 * BLOCK_BYTES, BLOCK_BYTES + 7, BLOCK_BYTES].into_iter().enumerate() {
                let blocks = Blocks([block as u8 + 1; 2 * BLOCK_BYTES]);
                writer.direct_unsupported |= block >= refused_from;
                writer.write_at((block * BLOCK_BYTES) as u64, &blocks.0[..length]).unwrap();
                expected.truncate(block * BLOCK_BYTES);
                expected.extend_from_slice(&blocks.0[..length]);
                assert!(fs::read(&temporary).unwrap() == expected, "{refused_from}, {block}");
            }
        }
    }

    #[test]
    fn directory_lock_is_exclusive() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        let first = RealFiles::open(&path).unwrap();
        assert!(matches!(RealFiles::open(&path), Err(StorageError::Locked { .. })));
        let inherited = first.dir.handle.try_clone().unwrap();
        drop(first);
        RealFiles::open(&path).unwrap();
        drop(inherited);
    }

    #[test]
    fn creation_error_includes_path() {
        let error = RealFiles::open(Path::new("/proc/none/such")).unwrap_err();
        assert!(error.to_string().contains("/proc/none/such"), "{error}");
    }
}
