//! Manages the directories in which an on-disk state machine keeps its files.
//!
//! A checkpoint is the small snapshot that the replica stores for such a machine. It names a directory
//! instead of containing the state. Each received snapshot is restored into a new directory, which takes
//! effect once the log records its checkpoint. A directory is deleted when no machine, snapshot or checkpoint
//! refers to it.

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use super::presence::Presence;
use super::{FileSystem, MachineError};
use crate::platform::is_out_of_space;
use crate::util::{REPLACED, lock, random_id};

/// The directory that a member uses until it restores a snapshot.
pub(super) const INITIAL_ID: u64 = 0;
const UNFINISHED_SUFFIX: &str = ".new";

pub(super) fn name(id: u64) -> String {
    format!("state-{id:016x}")
}

fn parse_name(text: &str) -> Option<u64> {
    u64::from_str_radix(text.strip_prefix("state-")?, 16).ok().filter(|id| name(*id) == text)
}

pub(super) struct Directory {
    pub id: u64,
    pub path: PathBuf,
    is_retained: AtomicBool,
    presence: Mutex<Presence>,
    file_system: Arc<dyn FileSystem>,
}

impl Directory {
    /// If an empty directory has this path, this one takes its place instead of being deleted.
    fn kept_path(&self) -> PathBuf {
        self.path.with_file_name(name(self.id) + REPLACED)
    }

    /// Starts to watch the files of the machine that has opened this directory.
    pub(crate) fn watch(&self, permanent: &[&str]) {
        *lock(&self.presence) = Presence::record(&*self.file_system, &self.path, permanent);
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let (file_system, kept) = (&self.file_system, self.kept_path());
        let is_kept = || file_system.is_dir(&kept) && file_system.rename(&self.path, &kept).is_ok();
        if !self.is_retained.load(Ordering::Relaxed) && !is_kept() {
            // If this fails, garbage collection handles the directory after the next start.
            let _ = self.file_system.remove_dir(&self.path);
        }
    }
}

/// How long a machine's files last.
#[derive(Copy, Clone, PartialEq, Eq)]
pub(crate) enum Lifetime {
    /// Until the machine is dropped.
    Temporary,
    /// Until the member has fetched the state again, as with durability `memory`.
    UntilReplaced,
    /// Across restarts, which continue from the files.
    Durable,
}

pub(crate) struct Directories {
    file_system: Arc<dyn FileSystem>,
    root: PathBuf,
    pub(crate) lifetime: Lifetime,
    /// The op of the stored checkpoint.
    checkpoint: AtomicU64,
    /// The directories that a restart may need, each with the op of the first checkpoint that supersedes it.
    retained: Mutex<Vec<(u64, Arc<Directory>)>>,
    deletions: Mutex<Vec<JoinHandle<()>>>,
    /// Whether a restore has failed for lack of space, until that is reported.
    has_overflow: AtomicBool,
}

impl Drop for Directories {
    fn drop(&mut self) {
        lock(&self.deletions).drain(..).for_each(|thread| _ = thread.join());
    }
}

impl Directories {
    pub(crate) fn new(file_system: Arc<dyn FileSystem>, root: PathBuf, lifetime: Lifetime) -> Arc<Self> {
        Arc::new(Self {
            file_system,
            root,
            lifetime,
            deletions: Mutex::default(),
            has_overflow: false.into(),
            checkpoint: AtomicU64::new(0),
            retained: Mutex::default(),
        })
    }

    fn directory(&self, id: u64) -> Directory {
        Directory {
            id,
            path: self.root.join(name(id)),
            is_retained: AtomicBool::new(false),
            presence: Mutex::default(),
            file_system: Arc::clone(&self.file_system),
        }
    }

    /// Creates a directory with the files that `fill` writes.
    pub(super) fn create(
        &self,
        fill: impl FnOnce(&Path) -> Result<(), MachineError>,
    ) -> Result<Arc<Directory>, MachineError> {
        let mut directory = self.directory(random_id());
        let finished = directory.path.clone();
        directory.path.as_mut_os_string().push(UNFINISHED_SUFFIX);
        self.file_system.create_dir(&directory.path)?;
        // The volume is full only until the directory is dropped.
        fill(&directory.path).inspect_err(|error| self.on_restore_error(error))?;
        self.file_system.rename(&directory.path, &finished)?;
        directory.path = finished;
        self.sync(&directory)?;
        Ok(Arc::new(directory))
    }

    /// Records whether a lack of space explains the error. Not every database passes on the system's error code.
    pub(super) fn on_restore_error(&self, error: &MachineError) {
        let mut causes =
            std::iter::successors(Some(&**error as &(dyn Error + 'static)), |&error| error.source());
        let is_overflow = causes.any(|cause| cause.downcast_ref().is_some_and(is_out_of_space))
            || self.file_system.is_full(&self.root);
        self.has_overflow.fetch_or(is_overflow, Ordering::Relaxed);
    }

    /// Returns whether a restore has failed for lack of space since the last call.
    pub(crate) fn take_overflow(&self) -> bool {
        self.has_overflow.swap(false, Ordering::Relaxed)
    }

    /// Returns a file or directory that a restart would need, but that somebody has deleted or replaced (D27).
    pub(crate) fn missing_file(&self) -> Option<PathBuf> {
        let is_current = |(until, _): &&(u64, _)| *until == u64::MAX && self.lifetime == Lifetime::Durable;
        let (_, current) = lock(&self.retained).iter().find(is_current)?.clone();
        lock(&current.presence).missing_file(&*self.file_system)
    }

    /// Marks the current directory, so that it is renamed and not deleted once a repair has replaced it (H3).
    pub(crate) fn keep_when_replaced(&self) -> io::Result<()> {
        let current = lock(&self.retained).iter().find(|(until, _)| *until == u64::MAX).cloned();
        let Some((_, current)) = current else { return Ok(()) };
        self.file_system.create_dir(&current.kept_path())?;
        self.file_system.sync_dir(&self.root, &current.kept_path())
    }

    /// Finds the directory of the checkpoint at `op`, or creates the initial one.
    pub(super) fn open(&self, id: u64, op: u64) -> Result<Arc<Directory>, MachineError> {
        let directory = Arc::new(self.directory(id));
        self.keep(&directory, op);
        if !self.file_system.is_dir(&directory.path) {
            if op > 0 {
                return Err(format!("{} is missing: put it back, or replace this member", name(id)).into());
            }
            self.file_system.create_dir(&directory.path)?;
            self.sync(&directory)?;
        }
        Ok(directory)
    }

    fn sync(&self, directory: &Directory) -> io::Result<()> {
        if self.lifetime == Lifetime::Durable {
            self.file_system.sync_dir(&self.root, &directory.path)?;
        }
        Ok(())
    }

    /// Deletes the directories of earlier runs, except `current`. A complete directory stays until the member
    /// has stored a checkpoint after `op`, because a damaged log may have lost the reference to it.
    pub(super) fn collect_garbage(&self, current: u64, op: u64) -> io::Result<()> {
        for text in self.file_system.list(&self.root)? {
            let unfinished = text.strip_suffix(UNFINISHED_SUFFIX);
            match parse_name(unfinished.unwrap_or(&text)).filter(|id| *id != current) {
                Some(id) if unfinished.is_none() => {
                    self.keep_until(op + 1, Arc::new(self.directory(id)));
                }
                Some(_) => self.file_system.remove_dir(&self.root.join(&text))?,
                None => {}
            }
        }
        Ok(())
    }

    /// Retains `directory`, to which the checkpoints from `op` on will refer.
    pub(super) fn keep(&self, directory: &Arc<Directory>, op: u64) {
        if self.lifetime != Lifetime::Temporary {
            lock(&self.retained).iter_mut().for_each(|(until, _)| *until = op.min(*until));
            self.keep_until(u64::MAX, Arc::clone(directory));
        }
    }

    pub(super) fn has_no_retained_dirs(&self) -> bool {
        lock(&self.retained).is_empty()
    }

    fn keep_until(&self, op: u64, directory: Arc<Directory>) {
        directory.is_retained.store(true, Ordering::Relaxed);
        lock(&self.retained).push((op, directory));
    }

    /// Returns the op up to which the machine's batch records are no longer needed for a restart.
    pub(super) fn unneeded_upto(&self) -> u64 {
        if self.lifetime == Lifetime::Durable { self.checkpoint.load(Ordering::Relaxed) } else { u64::MAX }
    }

    /// Deletes the directories that the durable checkpoint at `op` supersedes. In `memory` mode, `op` is the last applied op.
    pub(crate) fn on_checkpoint_stored(&self, op: u64) {
        if self.checkpoint.fetch_max(op, Ordering::Relaxed) >= op {
            return;
        }
        for (_, directory) in lock(&self.retained).extract_if(.., |(until, _)| *until <= op) {
            directory.is_retained.store(false, Ordering::Relaxed);
            // Delete in the background, because deleting gigabytes would delay heartbeats. If the thread
            // cannot be spawned, the directory is deleted here.
            let thread = self.file_system.spawn(Box::new(move || drop(directory)));
            let mut deletions = lock(&self.deletions);
            deletions.retain(|thread| !thread.is_finished());
            deletions.extend(thread);
        }
    }
}
