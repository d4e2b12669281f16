//! Durability `process`: a write is acknowledged once it outlives the process, and is synced in the background (D12).
//!
//! What a follower's kernel has acknowledged and this process had not written yet is in the kernel's log, which outlives it too
//! ([`electrode::kept`]). The next life takes that first (U2), so it holds all that it ever acknowledged, and goes on as with
//! durability `disk`.
//!
//! A power loss takes the unsynced end of the log. The replica keeps the rest and recovers from the others (D10). An orderly stop
//! syncs everything, so a reboot after it loses nothing.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Event, kept};
use serde::{Deserialize, Serialize};

use super::disk::{self, Options, Owner, Stepper};
use super::files::{Files, RealFiles};
use super::{Durability, Empty, Opened, StorageError, checked, past_file};
use crate::core::log::LogEntry;

const FILE: &str = "process.json";
const MOUNT_FILE: &str = "mount.json";
const SCHEMA: u32 = 1;

/// The mount on which the log was written.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Mount {
    boot: String,
    id: String,
}

impl Mount {
    fn of(files: &dyn Files) -> Result<Self, StorageError> {
        let boot =
            files.boot_id().map_err(StorageError::io("reading the host's boot ID for", files.path("")))?;
        Ok(Self {
            boot,
            id: files.mount_id().map_err(StorageError::io("identifying the mount of", files.path("")))?,
        })
    }
}

/// What the last life says of its log.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Ending {
    /// The machine's life in which it was written.
    boot: String,
    /// Part of the log may be in the kernel.
    in_kernel: bool,
    /// Everything is on disk.
    synced: bool,
}

impl Ending {
    /// Whether the host has rebooted or the volume was mounted again, while the log had unsynced writes.
    fn lost_page_cache(&self, files: &dyn Files) -> Result<bool, StorageError> {
        let (now, stored) = (Mount::of(files)?, checked::read::<Mount>(files, MOUNT_FILE, SCHEMA)?);
        // An older release leaves the file as it is.
        let was_remounted = stored.is_some_and(|stored| stored.boot == now.boot && stored.id != now.id);
        Ok(!self.synced && (self.boot != now.boot || was_remounted))
    }

    fn write(&self, files: &dyn Files) -> Result<(), StorageError> {
        checked::write(files, FILE, SCHEMA, self)
    }
}

/// The part of a replica's log that the kernel has.
pub struct KernelLog {
    files: Arc<dyn Files>,
    dir: PathBuf,
    path: PathBuf,
    ending: Ending,
}

impl KernelLog {
    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Removes what is left of it, for a directory that nobody will open again.
    pub fn forget(dir: &Path, logs: &Path) -> Result<(), StorageError> {
        remove(&place(dir, logs))
    }

    /// From now on the kernel acknowledges in this replica's name: on disk when it returns.
    pub(crate) fn begin(&mut self) -> Result<(), StorageError> {
        self.ending.in_kernel = true;
        self.ending.write(&*self.files)
    }

    /// Nothing is acknowledged any more, all that was is written, and nobody writes any more: now it outlives the machine, too.
    pub(crate) fn close(mut self) -> Result<(), StorageError> {
        for name in self.files.list().map_err(StorageError::io("listing", self.dir.clone()))? {
            let path = self.dir.join(name);
            File::open(&path).and_then(|file| file.sync_all()).map_err(StorageError::io("syncing", path))?;
        }
        self.files.sync_dir().map_err(StorageError::io("syncing", self.dir.clone()))?;
        (self.ending.in_kernel, self.ending.synced) = (false, true);
        self.ending.write(&*self.files)?;
        // Whoever began as root may have no right to it any more. Nobody will ask for it, and the next life removes it.
        let _ = remove(&self.path);
        Ok(())
    }
}

/// A copy of a directory is another one, also on the same machine.
pub(super) fn place(dir: &Path, logs: &Path) -> PathBuf {
    let name =
        std::fs::metadata(dir).map_or_else(|_| "none".into(), |m| format!("{:x}-{:x}", m.dev(), m.ino()));
    logs.join(name)
}

fn remove(log: &Path) -> Result<(), StorageError> {
    kept::remove(log).map_err(|e| kernel(log, e))
}

fn kernel(log: &Path, error: electrode::Error) -> StorageError {
    StorageError::io("reading the pinned log", log.to_owned())(std::io::Error::other(error))
}

/// Opens the directory with all that was acknowledged from it, or has the replica recover. The kernel's part of the log is in
/// `logs`.
pub fn open(
    dir: &Path,
    logs: &Path,
    id: ReplicaId,
    config_hash: u64,
    empty: impl Into<Empty>,
) -> Result<Opened, StorageError> {
    let (files, options) = (Arc::new(RealFiles::open(dir)?), Options::new(Durability::Process));
    open_files(files, place(dir, logs), Owner { id, config_hash }, empty.into(), options)
        .map(|(opened, _)| opened)
}

/// Opens a directory whose pinned log is at `path`.
pub(super) fn open_files(
    files: Arc<dyn Files>,
    path: PathBuf,
    owner: Owner,
    empty: Empty,
    options: Options,
) -> Result<(Opened, Option<Stepper>), StorageError> {
    let (dir, mount) = (files.path(""), Mount::of(&*files)?);
    let ending: Option<Ending> = checked::read(&*files, FILE, SCHEMA)?;
    let lost_power = ending.map_or(Ok(false), |ending| ending.lost_page_cache(&*files))?;
    let (mut opened, stepper) =
        disk::open(Arc::clone(&files), owner, empty, Options { lost_power, ..options })?;
    let end = last_op(opened.snapshot.as_ref(), &opened.log);
    match read_tail(&*files, &path, end, opened.persisted.last_normal_view)? {
        // A damaged log may end in an older view than the pinned log continues.
        Some(_) if opened.past.forgot() => {}
        Some(tail) => {
            tail.iter().try_for_each(|entry| opened.storage.append(entry))?;
            opened.storage.poll()?;
            opened.log.extend(tail);
        }
        None if opened.first_life => {}
        None => {
            opened.past.lose_log();
            past_file::write(&*files, &opened.past)?;
            opened.warnings.push(tail_lost(&dir));
        }
    }
    checked::write(&*files, MOUNT_FILE, SCHEMA, &mount)?;
    let ending = Ending { boot: mount.boot, in_kernel: false, synced: false };
    ending.write(&*files)?;
    // It is of no use any more. Where the next one is to be, whoever cannot remove it hears of that then.
    let _ = remove(&path);
    opened.kernel_log = Some(KernelLog { files, dir, path, ending });
    Ok((opened, stepper))
}

/// The acknowledged entries after `end` that only the pinned log at `path` holds. `None`: they may be lost.
pub(super) fn read_tail(
    files: &dyn Files,
    path: &Path,
    end: OpNumber,
    view: View,
) -> Result<Option<Vec<LogEntry>>, StorageError> {
    let ending = match checked::read::<Ending>(files, FILE, SCHEMA)? {
        Some(ending) if !ending.lost_page_cache(files)? => ending,
        _ => return Ok(None),
    };
    let mut logged = Vec::new();
    let mut collect = |event: Event<'_>| {
        if let Event::Logged { view, first, last, payload } = event {
            logged.push(LogEntry { view, first, last, payload: Bytes::copy_from_slice(payload) });
        }
    };
    let is_complete =
        !ending.in_kernel || kept::take(path, end, view, &mut collect).map_err(|e| kernel(path, e))?;
    Ok(is_complete.then_some(logged))
}

pub(super) fn last_op(snapshot: Option<&(OpNumber, Bytes)>, log: &[LogEntry]) -> OpNumber {
    log.last().map(|entry| entry.last).max(snapshot.map(|(op, _)| *op)).unwrap_or_default()
}

pub(super) fn tail_lost(dir: &Path) -> String {
    format!(
        "{}: the host rebooted, the volume was mounted again, or the pinned log was removed: the writes that this replica acknowledged \
         last may be missing",
        dir.display()
    )
}

#[cfg(test)]
mod tests;
