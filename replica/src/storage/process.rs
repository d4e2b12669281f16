//! Durability `process`: a write is acknowledged once it would survive a process crash, and is synced in the background (D12).
//!
//! Entries that a follower's kernel has acknowledged, but its process has not yet written, survive a crash in
//! the pinned log ([`electrode::pinned_log`]), which is kept on a BPF file system. After a restart, the
//! replica first drains the pinned log (U2). It then has every entry that it acknowledged, and continues as
//! with durability `disk`.
//!
//! A power loss destroys the unsynced end of the log. The replica keeps the rest and recovers from the others
//! (D10), unless it was acknowledging only synced ops (D19). A clean shutdown syncs everything, so a reboot after it loses nothing.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use electrode::types::{OpNumber, View};
use electrode::{Event, pinned_log};
use serde::{Deserialize, Serialize};

use super::disk::{self, Options, Owner, Stepper, SyncMark};
use super::files::Files;
use super::state_file::StateFile;
use super::{IfEmpty, Opened, StorageError, SyncPolicy, checked, meta_file};
use crate::core::log::LogEntry;
use crate::storage::layout::{MOUNT_FILE, PROCESS_FILE};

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

/// The contents of `process.json`: the state in which the last incarnation left its log.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ShutdownRecord {
    /// Boot ID of the host when the log was written.
    boot: String,
    /// Whether the pinned log may hold entries.
    in_kernel: bool,
    /// Whether the whole log was synced by a clean shutdown.
    synced: bool,
}

impl ShutdownRecord {
    /// Whether the host has rebooted or the volume was mounted again, while the log had unsynced writes.
    fn lost_page_cache(&self, files: &dyn Files) -> Result<bool, StorageError> {
        let (now, stored) = (Mount::of(files)?, checked::read::<Mount>(files, MOUNT_FILE, SCHEMA)?);
        // Older releases do not update `mount.json`, so ignore a mount ID that was stored during another boot.
        let was_remounted = stored.is_some_and(|stored| stored.boot == now.boot && stored.id != now.id);
        Ok(!self.synced && (self.boot != now.boot || was_remounted))
    }

    fn write(&self, files: &dyn Files) -> Result<(), StorageError> {
        checked::write(files, PROCESS_FILE, SCHEMA, self)
    }
}

/// The pinned kernel log of a data directory.
pub struct KernelLog {
    files: Arc<dyn Files>,
    dir: PathBuf,
    path: PathBuf,
    shutdown: ShutdownRecord,
}

impl KernelLog {
    /// Returns the path of the pin.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Removes the pinned log of a directory that will not be opened again.
    pub fn forget(dir: &Path, logs: &Path) -> Result<(), StorageError> {
        remove(&pin_path(dir, logs))
    }

    /// Durably records that the kernel may acknowledge for this replica from now on.
    pub(crate) fn mark_in_use(&mut self) -> Result<(), StorageError> {
        self.shutdown.in_kernel = true;
        self.shutdown.write(&*self.files)
    }

    /// Syncs all files and records a clean shutdown. The caller must first stop the kernel from logging,
    /// drain its log and stop the storage.
    pub(crate) fn close(mut self) -> Result<(), StorageError> {
        for name in self.files.list().map_err(StorageError::io("listing", self.dir.clone()))? {
            self.files.sync_file(&name).map_err(StorageError::io("syncing", self.dir.join(name)))?;
        }
        self.files.sync_dir().map_err(StorageError::io("syncing", self.dir.clone()))?;
        (self.shutdown.in_kernel, self.shutdown.synced) = (false, true);
        self.shutdown.write(&*self.files)?;
        // This can fail after privileges were dropped. The next start then removes the pin.
        let _ = remove(&self.path);
        Ok(())
    }
}

/// The kernel log that the previous process has left.
pub(crate) trait PinnedLog {
    fn path(&self) -> &Path;

    /// Returns the entries of `view` after `end`, or `None` if some may be lost.
    fn entries_after(&self, end: OpNumber, view: View) -> Result<Option<Vec<LogEntry>>, StorageError>;
}

impl PinnedLog for PathBuf {
    fn path(&self) -> &Path {
        self
    }

    fn entries_after(&self, end: OpNumber, view: View) -> Result<Option<Vec<LogEntry>>, StorageError> {
        let mut logged = Vec::new();
        let mut collect = |event: Event<'_>| {
            if let Event::Logged { view, first, last, payload } = event {
                logged.push(LogEntry { view, first, last, payload: Bytes::copy_from_slice(payload) });
            }
        };
        let is_complete =
            pinned_log::take(self, end, view, &mut collect).map_err(|e| pinned_log_error(self, e))?;
        Ok(is_complete.then_some(logged))
    }
}

/// Names the pin by the directory's device and inode, so that a copy of the directory does not share it.
pub(super) fn pin_path(dir: &Path, logs: &Path) -> PathBuf {
    let name =
        std::fs::metadata(dir).map_or_else(|_| "none".into(), |m| format!("{:x}-{:x}", m.dev(), m.ino()));
    logs.join(name)
}

fn remove(log: &Path) -> Result<(), StorageError> {
    pinned_log::remove(log).map_err(|e| pinned_log_error(log, e))
}

fn pinned_log_error(log: &Path, error: electrode::Error) -> StorageError {
    StorageError::io("reading the pinned log", log.to_owned())(std::io::Error::other(error))
}

/// Opens the directory and drains its pinned log. If acknowledged entries may be missing, marks the log as incomplete.
pub(super) fn open(
    files: Arc<dyn Files>,
    pinned_log: &dyn PinnedLog,
    owner: Owner,
    if_empty: IfEmpty,
    options: Options,
) -> Result<(Opened, Option<Stepper>), StorageError> {
    let (dir, mount) = (files.path(""), Mount::of(&*files)?);
    let shutdown: Option<ShutdownRecord> = checked::read(&*files, PROCESS_FILE, SCHEMA)?;
    let lost_power = shutdown.map_or(Ok(false), |shutdown| shutdown.lost_page_cache(&*files))?;
    let stored = StateFile::find(&*files, options.mode, owner.id, owner.config_hash, if_empty)?;
    let mark = SyncMark::read(&*files, stored.map_or(0, |stored| stored.persisted().incarnation))?;
    let (mut opened, stepper) =
        disk::open(Arc::clone(&files), owner, if_empty, Options { lost_power, ..options })?;
    let end = last_op(opened.snapshot.as_ref(), &opened.log);
    match read_tail(&*files, pinned_log, end, opened.persisted.last_normal_view)? {
        // The metadata marks the WAL as damaged. Ignore the pinned log, because its entries may
        // belong to a later view than the end of that WAL.
        Some(_) if opened.meta.needs_recovery() => {}
        Some(tail) => {
            tail.iter().try_for_each(|entry| opened.storage.append(entry))?;
            opened.storage.poll()?;
            opened.log.extend(tail);
        }
        // At a first start, nothing has been acknowledged yet.
        None if opened.is_first_start => {}
        None if mark.is_some_and(|mark| mark.acks_after_sync) => {}
        None => {
            if mark.is_some() {
                meta_file::record_unsynced_loss(&*files, &mut opened.meta)?;
            } else {
                opened.meta.mark_log_incomplete();
                meta_file::write(&*files, &opened.meta)?;
            }
            opened.warnings.push(lost_tail_warning(&dir));
        }
    }
    let policy = SyncPolicy { acks_after_sync: options.acks_after_sync, ..Default::default() };
    opened.storage.submit(super::Request::SyncPolicy(policy))?;
    // This also syncs the entries from the pinned log, and then the flag.
    opened.save_meta()?;
    opened.storage.poll()?;
    checked::write(&*files, MOUNT_FILE, SCHEMA, &mount)?;
    let shutdown = ShutdownRecord { boot: mount.boot, in_kernel: false, synced: false };
    shutdown.write(&*files)?;
    // The old pin is drained. If it cannot be removed, creating the new one reports the error.
    let path = pinned_log.path().to_owned();
    let _ = remove(&path);
    opened.kernel_log = Some(KernelLog { files, dir, path, shutdown });
    Ok((opened, stepper))
}

/// Returns the acknowledged entries after `end` that only the pinned log holds, or `None` if they may be lost.
pub(super) fn read_tail(
    files: &dyn Files,
    pinned_log: &dyn PinnedLog,
    end: OpNumber,
    view: View,
) -> Result<Option<Vec<LogEntry>>, StorageError> {
    match checked::read::<ShutdownRecord>(files, PROCESS_FILE, SCHEMA)? {
        Some(shutdown) if shutdown.lost_page_cache(files)? => Ok(None),
        Some(shutdown) if shutdown.in_kernel => pinned_log.entries_after(end, view),
        Some(_) => Ok(Some(Vec::new())),
        None => Ok(None),
    }
}

pub(super) fn last_op(snapshot: Option<&(OpNumber, Bytes)>, log: &[LogEntry]) -> OpNumber {
    log.last().map(|entry| entry.last).max(snapshot.map(|(op, _)| *op)).unwrap_or_default()
}

pub(super) fn lost_tail_warning(dir: &Path) -> String {
    format!(
        "{}: the host rebooted, the volume was mounted again, or the pinned log was removed: the writes that this replica acknowledged \
         last may be missing",
        dir.display()
    )
}

#[cfg(test)]
mod tests;
