//! Runs a [`DiskStateMachine`] as a [`StateMachine`].
//!
//! An image has one of two forms, each starting with two little-endian `u64`. A checkpoint is [`CHECKPOINT`]
//! and the ID of the directory that holds the state. A snapshot is [`SNAPSHOT`] and the machine's last
//! committed op, followed by the length and bytes of the [entries](super::record) yet to be replayed, and by
//! the machine's own image.

use std::any::Any;
use std::fmt;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::directories::{self, Directories, Directory, INITIAL_ID, Lifetime};
use super::file_system::{RealFileSystem, copy_tree};
use super::record::{self, Replay};
use super::{Batch, DiskStateMachine, MachineError};
use crate::machine::state_digest::StateDigest;
use crate::machine::{
    At, Changes, Factory, Halt, Image, Invalidations, LARGE_RESPONSE_BYTES_MAX, RESPONSE_BYTES_MAX,
    RequestKind, RestoreError, StateMachine,
};

const CHECKPOINT: u64 = u64::from_le_bytes(*b"eDskChk1");
const SNAPSHOT: u64 = u64::from_le_bytes(*b"eDskSnp1");
/// A batch of n ops deletes the records of at most n times this many old ops, which bounds the work of one commit.
const DELETED_PER_OP: u64 = 16;
const NOT_OPEN: &str = "the state machine is not open";

type Open = dyn Fn(&Path) -> Result<Box<dyn DiskStateMachine>, MachineError> + Send + Sync;
type Restore = dyn Fn(&Path, u32, &mut dyn Read) -> Result<(), MachineError> + Send + Sync;

/// The state that all machines of one member share.
struct Shared {
    name: &'static str,
    open: Box<Open>,
    restore: Box<Restore>,
    directories: Arc<Directories>,
}

/// A [`DiskStateMachine`] as a [`StateMachine`], for [`Backup::load`](crate::Backup::load),
/// [`BackupSource::data_dir`](crate::BackupSource::data_dir) and `testing::Simulation::raw`.
#[non_exhaustive]
pub struct OnDisk {
    shared: Arc<Shared>,
    /// The open machine and its directory. The tuple order drops the machine first.
    opened: Option<(Box<dyn DiskStateMachine>, Arc<Directory>)>,
    /// The ID of the directory that the restored checkpoint refers to.
    checkpoint_id: u64,
    /// The replica's current op. It is below `committed` during replay.
    op: u64,
    committed: u64,
    oldest_needed_op: u64,
    replay: Replay,
    /// The entries of the current batch, if one has begun.
    batch: Option<Vec<u8>>,
    /// Whether to commit after every op. Set when running outside a `Node`, where no driver calls `end_batch`.
    commits_each_op: bool,
    /// The last op for which the machine has handled an outage or a timer, and the error of such a call.
    hooked_op: u64,
    hook_failure: Option<String>,
}

impl OnDisk {
    /// Opens a machine in a new subdirectory of `dir`, which is deleted when the machine is dropped. Each command is a batch of its own.
    ///
    /// # Errors
    ///
    /// Fails if the subdirectory cannot be created, or if `open` fails.
    pub fn temporary<M: DiskStateMachine>(
        dir: impl Into<PathBuf>,
        open: impl Fn(&Path) -> Result<M, MachineError> + Send + Sync + 'static,
    ) -> Result<Self, MachineError> {
        let mut machine =
            Self { commits_each_op: true, ..Self::factory(dir.into(), Lifetime::Temporary, open).make() };
        machine.open_directory(machine.directories().create(|_| Ok(()))?)?;
        Ok(machine)
    }

    /// Returns the machine or its [`DiskApp`](crate::DiskApp), if its type is `M`.
    pub fn get<M: 'static>(&self) -> Option<&M> {
        self.app_state()?.downcast_ref()
    }

    /// Makes machines that are not open until [`Self::open`], or until they restore a snapshot.
    pub(crate) fn factory<M: DiskStateMachine>(
        data_dir: PathBuf,
        lifetime: Lifetime,
        open: impl Fn(&Path) -> Result<M, MachineError> + Send + Sync + 'static,
    ) -> Factory<Self> {
        Self::factory_in(
            Directories::new(Arc::new(RealFileSystem), data_dir, lifetime),
            open,
            Box::new(M::restore),
        )
    }

    /// Like [`Self::factory`], on any file system. `restore` takes the place of [`DiskStateMachine::restore`].
    pub(crate) fn factory_in<M: DiskStateMachine>(
        directories: Arc<Directories>,
        open: impl Fn(&Path) -> Result<M, MachineError> + Send + Sync + 'static,
        restore: Box<Restore>,
    ) -> Factory<Self> {
        let open = Box::new(move |dir: &Path| Ok(Box::new(open(dir)?) as _));
        let shared = Arc::new(Shared { name: M::name(), open, restore, directories });
        Factory::new(move || Self {
            shared: Arc::clone(&shared),
            opened: None,
            checkpoint_id: INITIAL_ID,
            op: 0,
            committed: 0,
            oldest_needed_op: 0,
            replay: Replay::default(),
            batch: None,
            commits_each_op: false,
            hooked_op: 0,
            hook_failure: None,
        })
    }

    pub(crate) fn directories(&self) -> &Arc<Directories> {
        &self.shared.directories
    }

    /// Returns whether a restart continues from the machine's files. If so, the replica stores checkpoints
    /// instead of full snapshots.
    pub(crate) fn is_durable(&self) -> bool {
        self.directories().lifetime == Lifetime::Durable
    }

    /// Returns whether the machine's files contain ops that the replica has not replayed yet.
    pub(crate) fn is_replaying(&self) -> bool {
        self.committed > self.op
    }

    /// Opens the machine's files at startup, unless restoring a backup has already opened them, and cleans up old directories.
    pub(crate) fn open(&mut self) -> Result<(), MachineError> {
        if self.opened.is_none() {
            let directory = match self.is_durable() {
                true => self.directories().open(self.checkpoint_id, self.op)?,
                false => self.directories().create(|_| Ok(()))?,
            };
            self.resume(directory)?;
        }
        if !self.commits_each_op {
            if !self.is_durable() && self.directories().has_no_retained_dirs() {
                self.keep_files();
            }
            self.directories().collect_garbage(self.directory()?.id, self.op)?;
        }
        Ok(())
    }

    /// Like [`Self::open`], on a copy of the files in a member's data directory.
    pub(crate) fn open_copy(&mut self, data_dir: &Path) -> Result<(), MachineError> {
        // Without a checkpoint, the log contains every op, so the files are not needed.
        if self.op == 0 {
            return Ok(());
        }
        let source = data_dir.join(directories::name(self.checkpoint_id));
        let failed = |error| format!("cannot copy {}: {error}", source.display()).into();
        self.resume(self.directories().create(|copy| copy_tree(&source, copy).map_err(failed))?)
    }

    fn open_directory(&mut self, directory: Arc<Directory>) -> Result<(), MachineError> {
        let machine = (self.shared.open)(&directory.path)
            .inspect_err(|error| self.directories().on_restore_error(error))?;
        directory.watch(machine.permanent_files());
        self.opened = Some((machine, directory));
        Ok(())
    }

    fn resume(&mut self, directory: Arc<Directory>) -> Result<(), MachineError> {
        self.open_directory(directory)?;
        (self.replay, self.committed) = Replay::load(self.machine_mut()?.records()?, self.op)?;
        self.oldest_needed_op = self.op;
        Ok(())
    }

    fn machine(&self) -> Option<&dyn DiskStateMachine> {
        self.opened.as_ref().map(|(machine, _)| &**machine)
    }

    fn machine_mut(&mut self) -> Result<&mut dyn DiskStateMachine, MachineError> {
        match &self.hook_failure {
            Some(failure) => Err(failure.as_str().into()),
            None => Ok(&mut *self.opened.as_mut().ok_or(NOT_OPEN)?.0),
        }
    }

    fn directory(&self) -> Result<&Arc<Directory>, MachineError> {
        Ok(&self.opened.as_ref().ok_or(NOT_OPEN)?.1)
    }

    /// Commits the current batch, if one has begun. Returns the size of its entries in bytes.
    pub(crate) fn end_batch(&mut self) -> Result<u64, MachineError> {
        self.replay.check_replayed_upto(self.op)?;
        let Some(entries) = self.batch.take() else { return Ok(0) };
        let limit = self
            .oldest_needed_op
            .saturating_add(DELETED_PER_OP.saturating_mul(self.op.saturating_sub(self.committed)));
        self.oldest_needed_op = self.directories().unneeded_upto().min(limit).min(self.op);
        self.commit(self.op, &entries)?;
        Ok(entries.len() as u64)
    }

    fn commit(&mut self, op: u64, entries: &[u8]) -> Result<(), MachineError> {
        let (record, oldest_needed_op) =
            (&record::encode(self.committed, op, entries), self.oldest_needed_op);
        self.machine_mut()?.commit(Batch { op, record, oldest_needed: oldest_needed_op })?;
        self.committed = op;
        Ok(())
    }

    /// Syncs the machine up to the current op, and returns an image that names its directory.
    pub(crate) fn checkpoint(&mut self) -> Result<Image, MachineError> {
        if self.committed < self.op {
            self.batch.get_or_insert_default();
        }
        let synced = self.end_batch().and_then(|_| self.machine_mut()?.sync());
        synced.inspect_err(|error| self.directories().on_restore_error(error))?;
        let bytes = [CHECKPOINT, self.directory()?.id].map(u64::to_le_bytes).concat();
        Ok(Image::new(0, move |out| out.write_all(&bytes)))
    }

    /// Protects the machine's directory from deletion. Call this before storing the first checkpoint of a restored machine.
    pub(crate) fn keep_files(&self) {
        self.opened.iter().for_each(|(_, directory)| self.directories().keep(directory, self.op));
    }

    /// Discards the pending replay after restoring a backup, which comes without a log. Returns the machine's last op.
    pub(crate) fn skip_replay(&mut self) -> u64 {
        (self.op, self.replay) = (self.committed, Replay::default());
        self.op
    }

    fn try_apply(&mut self, command: &[u8], at: At, response: &mut Vec<u8>) -> Result<(), MachineError> {
        self.op = at.op();
        // If the machine has already applied this op, return the recorded response. With `commits_each_op`, a
        // timer can commit this op before its command runs, so `op <= committed` does not imply that the
        // command was applied.
        if !self.replay.0.is_empty() || (self.op <= self.committed && !self.commits_each_op) {
            response.extend_from_slice(&self.replay.response(command, at)?);
            return Ok(());
        }
        self.machine_mut()?.apply(command, at, response)?;
        if response.len() > self.response_bytes_max().clamp(RESPONSE_BYTES_MAX, LARGE_RESPONSE_BYTES_MAX) {
            *response = crate::machine::no_response::TOO_LONG.into();
        }
        record::push_entry(self.batch.get_or_insert_default(), command, at, response);
        self.after_change()
    }

    /// Runs a call that precedes an op's command, unless the files contain that op already.
    fn run_hook(&mut self, at: At, hook: impl FnOnce(&mut dyn DiskStateMachine) -> Result<(), MachineError>) {
        // With `commits_each_op`, an earlier hook may have committed this op.
        if at.op() > self.committed || at.op() == self.hooked_op {
            self.hooked_op = at.op();
            self.batch.get_or_insert_default();
            let result = self.machine_mut().and_then(hook);
            self.hook_failure =
                result.and_then(|()| self.after_change()).err().map(|error| error.to_string());
        }
    }

    fn after_change(&mut self) -> Result<(), MachineError> {
        if self.commits_each_op { self.end_batch().map(drop) } else { Ok(()) }
    }

    fn try_image(&self) -> Result<Image, MachineError> {
        // The machine's image is dropped before its directory.
        let pinned = (self.machine().ok_or(NOT_OPEN)?.snapshot()?, Arc::clone(self.directory()?));
        let entries = self.replay.0.clone();
        let header =
            [SNAPSHOT, self.committed.max(self.op), entries.len() as u64].map(u64::to_le_bytes).concat();
        let (version, bytes) = (pinned.0.version, header.len() + entries.len() + pinned.0.bytes_hint);
        let image = Image::new(version, move |out| {
            let (image, _directory) = &pinned;
            out.write_all(&header)?;
            out.write_all(&entries)?;
            (image.write)(out)
        });
        Ok(image.with_bytes(bytes))
    }

    fn try_restore(&mut self, version: u32, image: &mut dyn Read) -> Result<(), MachineError> {
        self.opened = None;
        match (read_u64(image)?, read_u64(image)?) {
            (CHECKPOINT, id) => self.checkpoint_id = id,
            (SNAPSHOT, committed) if committed >= self.op => {
                let (length, mut entries) = (read_u64(image)?, Vec::new());
                (&mut *image).take(length).read_to_end(&mut entries)?;
                self.open_directory(
                    self.directories().create(|dir| (self.shared.restore)(dir, version, image))?,
                )?;
                // Commit a new record, which supersedes any records that came with the snapshot.
                self.oldest_needed_op = committed;
                self.commit(committed, &entries)?;
                self.replay = Replay(entries.into());
            }
            _ => return Err("it is not the snapshot of a state machine on disk".into()),
        }
        Ok(())
    }
}

fn read_u64(reader: &mut dyn Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    reader.read_exact(&mut bytes).map(|()| u64::from_le_bytes(bytes))
}

impl StateMachine for OnDisk {
    fn apply(&mut self, command: &[u8], at: At, response: &mut Vec<u8>) -> Result<(), Halt> {
        self.try_apply(command, at, response).map_err(|error| Halt(error.to_string()))
    }

    fn read(&self, query: &[u8], response: &mut Vec<u8>) {
        self.machine().expect(NOT_OPEN).read(query, response);
    }

    fn run_query(&self, query: &[u8], _: Option<u64>, response: &mut Vec<u8>) -> Result<(), MachineError> {
        self.machine().ok_or(NOT_OPEN)?.try_read(query, response)
    }

    fn state_digest(&self) -> Option<StateDigest> {
        let (machine, directory) = self.opened.as_ref()?;
        let StateDigest(image) =
            machine.state_digest().unwrap_or_else(|error| Some(StateDigest::failed(error)))?;
        let pinned = (image, Arc::clone(directory));
        Some(StateDigest(Image::new(pinned.0.version, move |out| {
            // This captures the directory too, and drops it last.
            let (image, _directory) = &pinned;
            (image.write)(out)
        })))
    }

    fn image(&self) -> Image {
        self.try_image().unwrap_or_else(Image::failed)
    }

    fn restore(&mut self, version: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        let restored = self.try_restore(version, image);
        restored.inspect_err(|error| self.directories().on_restore_error(error)).map_err(|error| match error
            .downcast()
        {
            Ok(error) => *error,
            Err(error) => RestoreError::Unreadable(error.to_string()),
        })
    }

    fn restores_concurrently(&self) -> bool {
        true
    }

    fn check(&self, request: &[u8], kind: RequestKind) -> Option<RequestKind> {
        self.machine()?.check(request, kind)
    }

    fn feature_level(&self) -> u32 {
        self.machine().map_or(0, DiskStateMachine::feature_level)
    }

    fn required_feature_level(&self, command: &[u8]) -> u32 {
        self.machine().map_or(0, |machine| machine.required_feature_level(command))
    }

    fn grows(&self, command: &[u8]) -> bool {
        self.machine().is_none_or(|machine| machine.grows(command))
    }

    fn response_bytes_max(&self) -> usize {
        self.machine().map_or(RESPONSE_BYTES_MAX, DiskStateMachine::response_bytes_max)
    }

    fn advance(&mut self, at: At) {
        self.op = at.op();
    }

    fn next_timer_ms(&self) -> Option<u64> {
        self.machine()?.next_timer_ms()
    }

    fn on_timer(&mut self, at: At) {
        self.run_hook(at, |machine| machine.on_timer(at));
    }

    fn on_outage(&mut self, duration_ms: u64, at: At) {
        self.run_hook(at, |machine| machine.on_outage(duration_ms, at));
    }

    fn watch(&self, query: &[u8]) -> Result<Changes, MachineError> {
        self.machine().ok_or(NOT_OPEN)?.watch(query)
    }

    fn invalidations(&self, command: &[u8], invalidations: &mut Invalidations) {
        self.machine().into_iter().for_each(|machine| machine.invalidations(command, invalidations));
    }

    fn timer_invalidations(&self, at: At, invalidations: &mut Invalidations) {
        self.machine().into_iter().for_each(|machine| machine.timer_invalidations(at, invalidations));
    }

    fn machine_id(&self) -> String {
        format!("disk:{}", self.shared.name)
    }

    fn app_state(&self) -> Option<&dyn Any> {
        self.machine().map(|machine| machine.inner().unwrap_or(machine))
    }

    fn as_on_disk(&mut self) -> Option<&mut OnDisk> {
        Some(self)
    }
}

impl fmt::Debug for OnDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnDisk")
            .field("name", &self.shared.name)
            .field("op", &self.op)
            .finish_non_exhaustive()
    }
}
