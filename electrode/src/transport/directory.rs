//! The transport's persistent state: its incarnation, and acknowledged records that the caller has not persisted (X4, X5).
//!
//! A record is a batch of log entries. It moves from the kernel's log, which is pinned on a BPF file system,
//! to the journal files in this directory, and then to the caller's storage.

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::journal::Journal;
use super::wire::Assembler;
use super::{Config, Durability, Record};
use crate::sys::files::{self, LockedDirectory};
use crate::types::{OpNumber, View};
use crate::{Error, Event, Result, pinned_log};

const STATE_FILE: &str = "transport.toml";
const SCHEMA: u32 = 1;
/// The start of the state file's first line. It is a comment, which releases before 0.1.4 ignore and do not write.
const CHECKSUM_PREFIX: &str = "# checksum ";

/// The location of the records that this member has acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
enum AckedRecords {
    /// The caller has persisted all acknowledged records.
    Persisted,
    /// The unpersisted records are in the journal, which is synced and ends at this op.
    Journaled { op: u64 },
    /// The unpersisted records are in the journal and, with eBPF, the pinned log. A reboot loses them, and so
    /// can a new mount of the volume. Releases before 0.1.4 do not store the mount.
    Volatile { boot_id: String, mount_id: Option<String>, is_pinned: bool },
    /// Some acknowledged records may have been lost.
    Incomplete,
}

#[derive(Serialize, Deserialize)]
struct State {
    schema: u32,
    incarnation: u32,
    pinned_log: Option<PathBuf>,
    acknowledged: AckedRecords,
}

impl State {
    fn checksum_line(text: &str) -> String {
        format!("{CHECKSUM_PREFIX}{:016x}", SipHasher13::new().hash(text.as_bytes()))
    }

    fn encode(&self) -> io::Result<String> {
        let text = toml::to_string(self).map_err(io::Error::other)?;
        Ok(format!("{}\n{text}", Self::checksum_line(&text)))
    }

    fn parse(bytes: &[u8]) -> io::Result<Self> {
        let damaged = |reason: &str| io::Error::other(format!("{STATE_FILE} is damaged: {reason}"));
        let text = str::from_utf8(bytes).map_err(|_| damaged("it is not text"))?;
        match text.split_once('\n').filter(|(first, _)| first.starts_with(CHECKSUM_PREFIX)) {
            Some((first, rest)) if first != Self::checksum_line(rest) => Err(damaged("checksum mismatch")),
            _ => toml::from_str(text).map_err(|error| damaged(error.message())),
        }
    }
}

pub(super) struct Directory {
    path: PathBuf,
    lock: LockedDirectory,
    state: State,
    journal: Journal,
}

fn directory_error(path: &Path) -> impl Fn(io::Error) -> Error {
    move |source| Error::Directory { path: path.into(), source }
}

impl Directory {
    /// Starts the next incarnation. Returns the records that the previous one acknowledged and may not have persisted.
    pub(crate) fn open(config: &Config) -> Result<(Self, Vec<Record>)> {
        let mut directory = Self::load(config).map_err(directory_error(&config.dir))?;
        let mut records = Vec::new();
        let acknowledged = directory.recover(&mut records)?;
        if acknowledged == AckedRecords::Incomplete {
            records.clear();
        }
        // Use at least the current time, so that the incarnation increases even with a new directory, as when
        // a member is replaced.
        let now = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs() as u32);
        directory.state.incarnation = now.max(directory.state.incarnation.saturating_add(1));
        let name = format!("transport-{:016x}", RandomState::new().hash_one(now));
        let pinned_log = (config.durability == Durability::Process).then(|| config.pin_dir.join(name));
        let previous = std::mem::replace(&mut directory.state.pinned_log, pinned_log);
        directory.store(acknowledged)?;
        // The old pinned log is no longer needed. Ignore errors, because this process may lack permission to remove it.
        let _ = previous.as_deref().map(pinned_log::remove);
        Ok((directory, records))
    }

    fn load(config: &Config) -> io::Result<Self> {
        files::create_dir_all(&config.dir)?;
        let path = config.dir.canonicalize()?;
        let lock = LockedDirectory::open(&path, false).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => io::Error::other("another member is using it"),
            _ => error,
        })?;
        let state: State = match fs::read(path.join(STATE_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                File::open(path.parent().unwrap_or(&path))?.sync_all()?;
                let is_lost = config.has_log && config.durability == Durability::Process;
                let acknowledged = if is_lost { AckedRecords::Incomplete } else { AckedRecords::Persisted };
                State { schema: SCHEMA, incarnation: 0, pinned_log: None, acknowledged }
            }
            bytes => State::parse(&bytes?)?,
        };
        if state.schema != SCHEMA {
            return Err(io::Error::other(format!("{STATE_FILE} has the unknown schema {}", state.schema)));
        }
        Ok(Self { journal: Journal::open(&path)?, path, lock, state })
    }

    /// Collects the records in the journal and the pinned log, copies the pinned log into the journal, and
    /// syncs the journal. Returns the new location of the acknowledged records.
    fn recover(&mut self, records: &mut Vec<Record>) -> Result<AckedRecords> {
        let mount = self.mount_id()?;
        let (journal, to_error) = (&mut self.journal, directory_error(&self.path));
        let (is_pinned, op_min) = match &self.state.acknowledged {
            AckedRecords::Persisted => return Ok(AckedRecords::Persisted),
            AckedRecords::Journaled { op } => (false, *op),
            AckedRecords::Volatile { boot_id: stored, mount_id, is_pinned }
                if *stored == boot_id()? && mount_id.as_ref().is_none_or(|stored| *stored == mount) =>
            {
                (*is_pinned, 0)
            }
            _ => return Ok(AckedRecords::Incomplete),
        };
        let mut assembler = Assembler::default();
        let mut visit = |view: View, payload: &[u8]| records.extend(assembler.push(view, payload));
        let Some((view, mut op)) =
            journal.read(&mut visit).map_err(&to_error)?.filter(|(_, op)| *op >= op_min)
        else {
            return Ok(AckedRecords::Incomplete);
        };
        if let Some(log) = self.state.pinned_log.as_ref().filter(|_| is_pinned) {
            journal.start_segment(view, op).map_err(&to_error)?;
            let is_complete = pinned_log::take(log, OpNumber(op), view, &mut |event| {
                if let Event::Logged { last, payload, .. } = event {
                    op = last.0;
                    journal.buffer(view, op, payload);
                    visit(view, payload);
                }
            })?;
            if !is_complete {
                return Ok(AckedRecords::Incomplete);
            }
        }
        journal.sync().map_err(to_error)?;
        Ok(AckedRecords::Journaled { op })
    }

    fn store(&mut self, acknowledged: AckedRecords) -> Result<()> {
        self.state.acknowledged = acknowledged;
        self.write_state().map_err(directory_error(&self.path))
    }

    fn write_state(&mut self) -> io::Result<()> {
        let temporary = self.path.join(STATE_FILE).with_extension("tmp");
        let mut file = files::create(&temporary)?;
        file.write_all(self.state.encode()?.as_bytes())?;
        file.sync_all()?;
        fs::rename(temporary, self.path.join(STATE_FILE))?;
        self.lock.handle.sync_all()?;
        if self.needs_journal() { Ok(()) } else { self.journal.clear() }
    }

    fn mount_id(&self) -> Result<String> {
        crate::sys::mount_id(&self.lock.handle).map_err(directory_error(&self.path))
    }

    fn needs_journal(&self) -> bool {
        matches!(self.state.acknowledged, AckedRecords::Journaled { .. } | AckedRecords::Volatile { .. })
    }

    pub(crate) fn incarnation(&self) -> u32 {
        self.state.incarnation
    }

    pub(crate) fn pinned_log(&self) -> Option<&Path> {
        self.state.pinned_log.as_deref()
    }

    pub(crate) fn is_incomplete(&self) -> bool {
        self.state.acknowledged == AckedRecords::Incomplete
    }

    pub(crate) fn end_recovery(&mut self) -> Result<()> {
        if self.is_incomplete() { self.store(AckedRecords::Persisted) } else { Ok(()) }
    }

    /// Prepares the journal to receive a leader's broadcasts after `op`. Call this before the kernel starts
    /// acknowledging them. All earlier records must be persisted.
    pub(crate) fn prepare_join(&mut self, view: View, op: u64, is_pinned: bool) -> Result<()> {
        self.release_all()?;
        if self.state.pinned_log.is_none() {
            return self.end_recovery();
        }
        self.journal.start_segment(view, op).map_err(directory_error(&self.path))?;
        self.store(AckedRecords::Volatile {
            boot_id: boot_id()?,
            mount_id: Some(self.mount_id()?),
            is_pinned,
        })
    }

    /// Buffers a Prepare, which carries one fragment of a record, for the journal. If it is the last
    /// fragment, `index` is the record's log index.
    pub(crate) fn append(&mut self, view: View, op: u64, payload: &[u8], index: Option<u64>) -> Result<()> {
        if !self.needs_journal() {
            return Ok(());
        }
        self.journal.buffer(view, op, payload);
        index
            .map_or(Ok(()), |index| self.journal.end_record(view, op, index))
            .map_err(directory_error(&self.path))
    }

    pub(crate) fn flush(&mut self) -> Result<()> {
        self.journal.flush().map_err(directory_error(&self.path))
    }

    pub(crate) fn release(&mut self, upto: (View, u64)) -> Result<()> {
        self.journal.release(upto).map_err(directory_error(&self.path))
    }

    /// Deletes the journal. The member must have stopped receiving broadcasts, and all records must be persisted.
    pub(crate) fn release_all(&mut self) -> Result<()> {
        if self.needs_journal() { self.store(AckedRecords::Persisted) } else { Ok(()) }
    }

    /// Syncs the journal so that it survives a reboot, and removes the pinned log. The caller must have
    /// stopped the kernel's acknowledgements and drained its log.
    pub(crate) fn close(&mut self) -> Result<()> {
        if let AckedRecords::Volatile { is_pinned, .. } = &mut self.state.acknowledged {
            *is_pinned = false;
            let acknowledged = self.recover(&mut Vec::new())?;
            self.store(acknowledged)?;
        }
        self.pinned_log().map_or(Ok(()), pinned_log::remove)
    }
}

fn boot_id() -> Result<String> {
    crate::sys::boot_id().map_err(Error::io("reading the boot ID"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::EndpointConfig;
    use crate::types::ReplicaId;

    /// Returns the directory of a member that has acknowledged a record without syncing it.
    fn acknowledging(dir: &Path) -> (Config, Directory) {
        let mut config =
            Config::new(EndpointConfig::new(vec![([127, 0, 0, 1], 1).into()], ReplicaId(0)), dir);
        config.durability = Durability::Process;
        let (mut directory, _) = Directory::open(&config).unwrap();
        directory.prepare_join(View(1), 0, false).unwrap();
        (config, directory)
    }

    /// X5
    #[test]
    fn unsynced_journal_is_incomplete_after_a_new_mount() {
        for (stored, is_incomplete) in [(None, false), (Some("another".to_owned()), true)] {
            let dir = tempfile::tempdir().unwrap();
            let (config, mut directory) = acknowledging(dir.path());
            let AckedRecords::Volatile { mount_id, .. } = &mut directory.state.acknowledged else {
                panic!("the journal is not in use");
            };
            assert!(std::mem::replace(mount_id, stored).is_some());
            directory.write_state().unwrap();
            drop(directory);
            assert_eq!(Directory::open(&config).unwrap().0.is_incomplete(), is_incomplete);
        }
    }

    #[test]
    fn no_changed_bit_changes_the_state() {
        let dir = tempfile::tempdir().unwrap();
        let good = acknowledging(dir.path()).1.state.encode().unwrap();
        for bit in 0..8 * good.len() {
            let mut bad = good.clone().into_bytes();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(State::parse(&bad).ok().is_none_or(|state| state.encode().unwrap() == good), "bit {bit}");
        }
    }
}
