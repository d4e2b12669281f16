//! A deterministic in-memory directory with the failure modes of a real one.
//!
//! A power loss drops, truncates or tears unsynced data. Any operation can fail. After a failed fsync, the
//! data stays unwritten, although reads return it and the next fsync succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use fastrand::Rng;

use super::{Access, FileId, FileReader, FileWriter, Files};
use crate::storage::VolumeReport;

/// The unit of atomic writes.
const SECTOR_BYTES: usize = 512;

/// A fault to inject into an operation.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Only this operation fails.
    Fails,
    /// The disk becomes full, so all writes fail from now on.
    Full,
    /// The host stops during this operation, and all later ones fail. Call [`SimFiles::lose_power`] or [`SimFiles::kill`] next.
    Stops,
}

/// A simulated directory. Clones share it, and [`SimFiles::fork`] copies it.
#[derive(Clone, Debug, Default)]
pub struct SimFiles(Arc<Mutex<Disk>>);

#[derive(Clone, Debug, Default)]
struct Disk {
    inodes: Vec<Inode>,
    names: BTreeMap<String, usize>,
    /// The directory entries as of the last directory sync.
    synced_names: BTreeMap<String, usize>,
    /// The directory changes since the last directory sync.
    changes: Vec<Change>,
    /// Incremented by each kill, which invalidates the open writers.
    generation: u64,
    /// The boot ID, which counts the power losses so far.
    boot: u64,
    mounts: u64,
    /// The number of operations so far.
    operations: u64,
    fault: Option<(u64, Fault)>,
    stopped: bool,
    full: bool,
    /// Files that are open can still be written.
    is_read_only: bool,
    fails_syncs: bool,
    /// The size of the volume, if it is small. A write that would exceed it fails.
    capacity: Option<u64>,
    /// The free space that the volume reports regardless, as under a quota.
    reported_free_bytes: Option<u64>,
    /// The inodes of the open files, which keep their space without a name.
    handles: Vec<Weak<usize>>,
    /// Why the directory is no longer found at its path.
    path_error: Option<io::ErrorKind>,
    is_append_only: bool,
}

#[derive(Clone, Debug, Default)]
struct Inode {
    /// The contents that a read returns.
    bytes: Vec<u8>,
    /// The space that is set aside, which may exceed the length.
    allocated: u64,
    /// The length that an fsync has covered.
    synced: usize,
    /// The ranges whose fsync failed. They are never written.
    holes: Vec<Range<usize>>,
    /// The earlier contents of each sector that was overwritten since the last fsync, by offset. A power loss may bring back any of them.
    overwritten: BTreeMap<usize, Vec<Vec<u8>>>,
    /// The earlier contents of the sectors whose fsync failed. Later fsyncs do not write them, so a power
    /// loss always reverts them.
    stale: BTreeMap<usize, Vec<Vec<u8>>>,
    /// The bytes that a truncation has removed since the last fsync. A power loss may bring them back.
    truncated: Vec<u8>,
}

/// An atomic change of the directory.
#[derive(Clone, Debug)]
struct Change {
    unlink: Option<String>,
    links: Vec<(String, usize)>,
}

impl Change {
    fn apply(self, names: &mut BTreeMap<String, usize>) {
        if let Some(name) = self.unlink {
            names.remove(&name);
        }
        names.extend(self.links);
    }
}

impl SimFiles {
    /// Creates an empty directory.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty directory whose files support neither [`FileWriter::write_at`] nor [`FileWriter::allocate`].
    #[cfg(test)]
    pub(crate) fn append_only() -> Self {
        Self(Arc::new(Mutex::new(Disk { is_append_only: true, ..Disk::default() })))
    }

    /// Returns an independent copy.
    pub fn fork(&self) -> Self {
        Self(Arc::new(Mutex::new(Disk { handles: Vec::new(), ..self.disk().clone() })))
    }

    /// Returns the number of modifying and syncing operations so far.
    pub fn operations(&self) -> u64 {
        self.disk().operations
    }

    /// Injects `fault` into the operation with this number, counted from 0.
    pub fn fault_at(&self, operation: u64, fault: Fault) {
        self.disk().fault = Some((operation, fault));
    }

    /// Simulates a process crash, which keeps written data, invalidates open files and clears faults.
    pub fn kill(&self) {
        let mut disk = self.disk();
        disk.generation += 1;
        disk.handles.clear();
        disk.fault = None;
        disk.stopped = false;
        (disk.full, disk.is_read_only, disk.fails_syncs) = Default::default();
    }

    /// Returns the directory as the next process finds it, and makes every operation on this one fail. Unlike
    /// [`Self::kill`], this also stops the destructors of the old process from changing files.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn after_crash(&self) -> Self {
        let next = self.fork();
        self.disk().stopped = true;
        next.kill();
        next.disk().drop_unlinked();
        next
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn set_full(&self, is_full: bool) {
        self.disk().full = is_full;
    }

    /// Refuses every change of the directory until the process ends.
    #[cfg(feature = "simulation")]
    pub(crate) fn set_read_only(&self, is_read_only: bool) {
        self.disk().is_read_only = is_read_only;
    }

    /// Shrinks the volume so that `bytes` are free, or makes it unlimited.
    pub(crate) fn set_free_bytes(&self, bytes: Option<u64>) {
        let disk = &mut *self.disk();
        disk.capacity = bytes.map(|bytes| disk.used_bytes() + bytes);
    }

    /// Fills the volume so that freed space does not come back, as when root has used its share of an ext4 volume.
    pub(crate) fn overfill(&self) {
        self.disk().capacity = Some(0);
    }

    /// Makes the volume report this much free space whatever it has, or the truth again.
    #[cfg(feature = "simulation")]
    pub(crate) fn report_free_bytes(&self, bytes: Option<u64>) {
        self.disk().reported_free_bytes = bytes;
    }

    /// Moves the directory or, with `NotFound`, deletes it. `None` puts it back.
    #[cfg(feature = "simulation")]
    pub(crate) fn set_path_error(&self, error: Option<io::ErrorKind>) {
        self.disk().path_error = error;
    }

    /// Fails every sync of a file until the process ends, as a full thin pool does.
    #[cfg(feature = "simulation")]
    pub(crate) fn fail_syncs(&self) {
        self.disk().fails_syncs = true;
    }

    /// Returns whether reads of a file return data that a failed sync has kept from the device.
    #[cfg(feature = "simulation")]
    pub(crate) fn has_unwritten_data(&self, name: &str) -> bool {
        let disk = self.disk();
        let inode = &disk.inodes[disk.names[name]];
        !inode.stale.is_empty() || inode.holes.iter().any(|hole| !hole.is_empty())
    }

    /// Changes a bit on the device, which open files then read too.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn flip_bit(&self, name: &str, rng: &mut Rng) {
        let disk = &mut *self.disk();
        let bytes = &mut disk.inodes[disk.names[name]].bytes;
        let at = rng.usize(..bytes.len());
        bytes[at] ^= 1 << rng.u8(..8);
    }

    /// Returns whether [`Fault::Stops`] has occurred.
    #[cfg(feature = "simulation")]
    pub(crate) fn has_stopped(&self) -> bool {
        self.disk().stopped
    }

    /// Simulates a power loss, which keeps a random part of the unsynced data.
    pub fn lose_power(&self, rng: &mut Rng) {
        self.disk().boot += 1;
        self.remount(rng);
    }

    /// Simulates a volume that fails and is mounted again. It loses data as in a power loss, but the host keeps its boot ID.
    pub(crate) fn remount(&self, rng: &mut Rng) {
        self.kill();
        let disk = &mut *self.disk();
        disk.mounts += 1;
        let mut names = std::mem::take(&mut disk.synced_names);
        for change in disk.changes.drain(..) {
            if rng.bool() {
                change.apply(&mut names);
            }
        }
        disk.names = names.clone();
        disk.synced_names = names;
        disk.inodes.iter_mut().for_each(|inode| inode.lose_power(rng));
    }

    /// Creates a durable file, bypassing faults.
    pub fn put(&self, name: &str, bytes: Vec<u8>) {
        let disk = &mut *self.disk();
        let synced = bytes.len();
        disk.inodes.push(Inode { bytes, synced, ..Inode::default() });
        let inode = disk.inodes.len() - 1;
        disk.names.insert(name.into(), inode);
        disk.synced_names.insert(name.into(), inode);
    }

    /// Removes a file durably, bypassing faults.
    pub fn take(&self, name: &str) {
        let disk = &mut *self.disk();
        disk.names.remove(name);
        disk.synced_names.remove(name);
    }

    fn writer(&self, disk: &mut Disk, inode: usize) -> SimWriter {
        SimWriter { files: self.clone(), inode: disk.open(inode), generation: disk.generation }
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inode {
    fn used_bytes(&self) -> u64 {
        self.allocated.max(self.bytes.len() as u64)
    }

    fn write_at(&mut self, offset: usize, bytes: &[u8]) {
        let length = self.bytes.len();
        let (inside, beyond) = bytes.split_at(bytes.len().min(length - offset));
        if !inside.is_empty() {
            for at in (offset - offset % SECTOR_BYTES..offset + inside.len()).step_by(SECTOR_BYTES) {
                let versions = self.overwritten.entry(at).or_default();
                versions.extend(self.stale.remove(&at).unwrap_or_default());
                versions.push(self.bytes[at..length.min(at + SECTOR_BYTES)].to_vec());
            }
        }
        self.bytes[offset..offset + inside.len()].copy_from_slice(inside);
        self.bytes.extend_from_slice(beyond);
    }

    /// Simulates a power loss. Each overwritten sector may revert independently. Only a prefix of the
    /// unsynced appends survives, and sectors within it may be zeroed.
    fn lose_power(&mut self, rng: &mut Rng) {
        let (length, is_truncated) = (self.bytes.len(), !self.truncated.is_empty());
        self.bytes.append(&mut self.truncated);
        for (at, versions) in std::mem::take(&mut self.overwritten) {
            if let Some(old) = versions.get(rng.usize(..=versions.len())) {
                self.bytes[at..at + old.len()].copy_from_slice(old);
            }
        }
        for (at, versions) in std::mem::take(&mut self.stale) {
            self.bytes[at..at + versions[0].len()].copy_from_slice(&versions[0]);
        }
        if is_truncated && rng.bool() {
            self.bytes.truncate(length);
            self.synced = self.synced.min(length);
        }
        let kept = rng.usize(self.synced..=self.bytes.len());
        self.bytes.truncate(kept);
        if rng.bool() {
            let mut at = self.synced;
            while at < kept {
                let end = (at / SECTOR_BYTES + 1) * SECTOR_BYTES;
                if rng.u8(..4) == 0 {
                    self.bytes[at..end.min(kept)].fill(0);
                }
                at = end;
            }
        }
        for hole in self.holes.drain(..) {
            let end = hole.end.min(kept);
            self.bytes[hole.start.min(end)..end].fill(0);
        }
        self.synced = kept;
    }

    fn sync(&mut self) {
        self.overwritten.clear();
        if !std::mem::take(&mut self.truncated).is_empty() {
            let length = self.bytes.len();
            self.stale.retain(|at, versions| at + versions[0].len() <= length);
        }
        self.synced = self.bytes.len();
    }

    /// Like Linux, marks the pages as clean although they were not written.
    fn fail_to_sync(&mut self) {
        self.stale.append(&mut self.overwritten);
        self.holes.push(self.synced..self.bytes.len());
        self.synced = self.synced.max(self.bytes.len());
    }
}

enum Outcome {
    Succeeds,
    Fails(io::Error),
}

impl Disk {
    /// Counts an operation, and applies any fault.
    fn operation(&mut self, needs_space: bool) -> Outcome {
        if self.stopped {
            return Outcome::Fails(io::Error::other("the machine has stopped"));
        }
        let number = self.operations;
        self.operations += 1;
        match self.fault {
            Some((at, Fault::Fails)) if at == number => {
                return Outcome::Fails(io::Error::from_raw_os_error(5));
            }
            Some((at, Fault::Full)) if at == number => self.full = true,
            Some((at, Fault::Stops)) if at == number => {
                self.stopped = true;
                return Outcome::Fails(io::Error::other("the machine has stopped"));
            }
            _ => {}
        }
        if needs_space && self.full {
            return Outcome::Fails(io::ErrorKind::StorageFull.into());
        }
        Outcome::Succeeds
    }

    fn used_bytes(&self) -> u64 {
        let open = self.handles.iter().filter_map(|handle| handle.upgrade().map(|inode| *inode));
        let used: BTreeSet<_> = self.names.values().copied().chain(open).collect();
        used.into_iter().map(|at| self.inodes[at].used_bytes()).sum()
    }

    fn open(&mut self, inode: usize) -> Arc<usize> {
        let handle = Arc::new(inode);
        self.handles.retain(|handle| handle.strong_count() > 0);
        self.handles.push(Arc::downgrade(&handle));
        handle
    }

    /// Returns the length to which a file can grow.
    fn length_max(&self, inode: usize) -> u64 {
        self.free_bytes().map_or(u64::MAX, |free| free + self.inodes[inode].used_bytes())
    }

    fn reported_free_bytes(&self) -> Option<u64> {
        self.reported_free_bytes.or_else(|| self.free_bytes())
    }

    fn free_bytes(&self) -> Option<u64> {
        self.capacity.map(|capacity| capacity.saturating_sub(self.used_bytes()))
    }

    fn change(&mut self, needs_space: bool, change: Change) -> io::Result<()> {
        if self.is_read_only {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        match self.operation(needs_space) {
            Outcome::Succeeds => {
                change.clone().apply(&mut self.names);
                self.changes.push(change);
                Ok(())
            }
            Outcome::Fails(e) => Err(e),
        }
    }

    /// Frees the inodes that no name can refer to again. No file may be open.
    #[cfg(any(test, feature = "simulation"))]
    fn drop_unlinked(&mut self) {
        let (mut old, mut moved) = (std::mem::take(&mut self.inodes), BTreeMap::new());
        let pending = self.changes.iter_mut().flat_map(|change| &mut change.links).map(|(_, inode)| inode);
        for inode in self.names.values_mut().chain(self.synced_names.values_mut()).chain(pending) {
            *inode = *moved.entry(*inode).or_insert_with(|| {
                self.inodes.push(std::mem::take(&mut old[*inode]));
                self.inodes.len() - 1
            });
        }
    }

    fn inode(&self, name: &str) -> io::Result<usize> {
        self.names.get(name).copied().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Files for SimFiles {
    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.disk().names.keys().cloned().collect())
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let disk = self.disk();
        Ok(disk.inodes[disk.inode(name)?].bytes.clone())
    }

    fn open_reader(&self, name: &str) -> io::Result<Arc<dyn FileReader>> {
        let disk = &mut *self.disk();
        Ok(Arc::new(SimReader { files: self.clone(), inode: disk.open(disk.inode(name)?) }))
    }

    fn probe(&self) -> VolumeReport {
        let disk = self.disk();
        let written = match *disk {
            Disk { is_read_only: true, .. } => Err(io::ErrorKind::ReadOnlyFilesystem.into()),
            Disk { fails_syncs: true, .. } => Err(io::ErrorKind::Other.into()),
            _ if disk.free_bytes() == Some(0) => Err(io::ErrorKind::StorageFull.into()),
            _ => Ok(()),
        };
        let sizes = disk.names.iter().map(|(name, at)| (name.clone(), disk.inodes[*at].bytes.len() as u64));
        VolumeReport::new(written, disk.reported_free_bytes(), sizes)
    }

    fn check_path(&self) -> io::Result<()> {
        self.disk().path_error.map_or(Ok(()), |kind| Err(kind.into()))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn FileWriter>> {
        let disk = &mut *self.disk();
        let inode = disk.inodes.len();
        disk.change(true, Change { unlink: None, links: vec![(name.into(), inode)] })?;
        disk.inodes.push(Inode::default());
        Ok(Box::new(self.writer(disk, inode)))
    }

    fn id(&self, name: &str) -> io::Result<FileId> {
        Ok((0, self.disk().inode(name)? as u64))
    }

    fn free_bytes(&self) -> Option<u64> {
        self.disk().reported_free_bytes()
    }

    /// This suits the simulated segments and states.
    fn space_unit_bytes(&self) -> u64 {
        2048
    }

    fn reopen(&self, name: &str, _: Access) -> io::Result<Box<dyn FileWriter>> {
        let disk = &mut *self.disk();
        if disk.is_append_only {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(Box::new(self.writer(disk, disk.inode(name)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let disk = &mut *self.disk();
        let inode = disk.inode(from)?;
        disk.change(false, Change { unlink: Some(from.into()), links: vec![(to.into(), inode)] })
    }

    fn exchange(&self, first: &str, second: &str) -> io::Result<()> {
        let disk = &mut *self.disk();
        let links = vec![(first.into(), disk.inode(second)?), (second.into(), disk.inode(first)?)];
        disk.change(false, Change { unlink: None, links })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let disk = &mut *self.disk();
        disk.inode(name)?;
        disk.change(false, Change { unlink: Some(name.into()), links: Vec::new() })
    }

    fn sync_dir(&self) -> io::Result<()> {
        let disk = &mut *self.disk();
        match disk.operation(false) {
            Outcome::Succeeds => {
                disk.changes.clear();
                disk.synced_names = disk.names.clone();
                Ok(())
            }
            Outcome::Fails(e) => Err(e),
        }
    }

    fn sync_file(&self, name: &str) -> io::Result<()> {
        self.open_reader(name)?.sync()
    }

    fn boot_id(&self) -> io::Result<String> {
        Ok(self.disk().boot.to_string())
    }

    fn mount_id(&self) -> io::Result<String> {
        Ok(self.disk().mounts.to_string())
    }

    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from("sim").join(name)
    }
}

struct SimReader {
    files: SimFiles,
    inode: Arc<usize>,
}

impl FileReader for SimReader {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.files.disk().inodes[*self.inode].bytes.read_at(offset, buffer)
    }

    fn length(&self) -> io::Result<u64> {
        Ok(self.files.disk().inodes[*self.inode].bytes.len() as u64)
    }

    fn sync(&self) -> io::Result<()> {
        let mut file = self.files.writer(&mut self.files.disk(), *self.inode);
        file.sync()
    }

    fn id(&self) -> io::Result<FileId> {
        Ok((0, *self.inode as u64))
    }
}

struct SimWriter {
    files: SimFiles,
    inode: Arc<usize>,
    generation: u64,
}

impl FileWriter for SimWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.files.disk().inodes[*self.inode].bytes.len();
        self.write_at(end as u64, bytes)
    }

    fn supports_write_at(&self) -> bool {
        !self.files.disk().is_append_only
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let disk = &mut *self.files.disk();
        if self.generation != disk.generation {
            return Err(io::Error::other("the process has died"));
        }
        let was_stopped = disk.stopped;
        let room = disk.length_max(*self.inode) - offset;
        let (written, result) = match disk.operation(true) {
            Outcome::Succeeds if room < bytes.len() as u64 => {
                (room as usize, Err(io::ErrorKind::StorageFull.into()))
            }
            Outcome::Succeeds => (bytes.len(), Ok(())),
            Outcome::Fails(e) if was_stopped => (0, Err(e)),
            // A failed write still writes the first half of its bytes.
            Outcome::Fails(e) => (bytes.len() / 2, Err(e)),
        };
        disk.inodes[*self.inode].write_at(offset as usize, &bytes[..written]);
        result
    }

    fn overwrite(&mut self, bytes: &[u8]) -> io::Result<()> {
        let disk = &mut *self.files.disk();
        if self.generation != disk.generation {
            return Err(io::Error::other("the process has died"));
        }
        if let Outcome::Fails(error) = disk.operation(true) {
            return Err(error);
        }
        disk.inodes[*self.inode].write_at(0, bytes);
        Ok(())
    }

    /// Like ext4, this keeps what it has allocated before it fails.
    fn allocate(&mut self, range: Range<u64>) -> io::Result<()> {
        let disk = &mut *self.files.disk();
        if disk.is_append_only {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let end = range.end.min(disk.length_max(*self.inode));
        let allocated = &mut disk.inodes[*self.inode].allocated;
        *allocated = end.max(*allocated);
        if end == range.end { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
    }

    /// A write between a truncation and its sync is not modelled, because the storage makes none.
    fn truncate(&mut self, length: u64) -> io::Result<()> {
        let disk = &mut *self.files.disk();
        if self.generation != disk.generation {
            return Err(io::Error::other("the process has died"));
        }
        if let Outcome::Fails(error) = disk.operation(false) {
            return Err(error);
        }
        let inode = &mut disk.inodes[*self.inode];
        inode.allocated = 0;
        inode.truncated = inode.bytes.split_off(length as usize);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let disk = &mut *self.files.disk();
        if self.generation != disk.generation {
            return Err(io::Error::other("the process has died"));
        }
        match disk.operation(false) {
            Outcome::Succeeds if disk.fails_syncs => {
                disk.inodes[*self.inode].fail_to_sync();
                Err(io::Error::from_raw_os_error(libc::EIO))
            }
            Outcome::Succeeds => {
                disk.inodes[*self.inode].sync();
                Ok(())
            }
            Outcome::Fails(e) => {
                if !disk.stopped {
                    disk.inodes[*self.inode].fail_to_sync();
                }
                Err(e)
            }
        }
    }
}
