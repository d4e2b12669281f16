//! The operator's state machine as one on disk (D15). Each of its directories is one file of the simulated volume, so
//! power cuts, copies and restores affect it together with the log.

use std::any::Any;
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use bincode::config::legacy;

use super::writes::{Write, Writes};
use crate::machine::on_disk::{
    Batch, Directories, DiskStateMachine, FileSystem, Lifetime, MachineError, OnDisk,
};
use crate::machine::state_digest::StateDigest;
use crate::machine::{At, Changes, Factory, Image, RequestKind, StateMachine};
use crate::storage::files::{FileId, FileWriter, Files, SimFiles};

pub(super) const APPLICATION: &str = "writes";

/// Returns a factory for machines that keep their state in `files`, and behave like `empty`.
pub(crate) fn machines_on_disk(files: &SimFiles, empty: Writes) -> Factory<Box<dyn StateMachine>> {
    let (for_open, for_restore) = (files.clone(), files.clone());
    let restore = move |dir: &Path, version, snapshot: &mut dyn Read| {
        let mut state = Writes::default();
        state.restore(version, snapshot)?;
        Ok(for_restore.create(name_of(dir))?.write(&encode(&state.applied, &BTreeMap::new(), 0))?)
    };
    let directories = Directories::new(Arc::new(files.clone()), "".into(), Lifetime::Durable);
    let factory = OnDisk::factory_in(
        directories,
        move |dir| Journal::open(&for_open, name_of(dir), &empty),
        Box::new(restore),
    );
    Factory::boxed(move || factory.make())
}

fn name_of(path: &Path) -> &str {
    path.to_str().expect("the names are ASCII")
}

impl FileSystem for SimFiles {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.create(name_of(path)).map(drop)
    }

    fn is_dir(&self, path: &Path) -> bool {
        self.read(name_of(path)).is_ok()
    }

    fn id(&self, path: &Path) -> io::Result<FileId> {
        Files::id(self, name_of(path))
    }

    fn any_file(&self, path: &Path) -> io::Result<Option<(PathBuf, FileId)>> {
        Ok(Some((path.into(), FileSystem::id(self, path)?)))
    }

    fn is_full(&self, _: &Path) -> bool {
        self.free_bytes() == Some(0)
    }

    fn list(&self, _: &Path) -> io::Result<Vec<String>> {
        Files::list(self)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        Files::rename(self, name_of(from), name_of(to))
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.remove(name_of(path))
    }

    fn sync_dir(&self, _: &Path, path: &Path) -> io::Result<()> {
        self.sync_file(name_of(path)).and_then(|()| Files::sync_dir(self))
    }

    fn spawn(&self, deletion: Box<dyn FnOnce() + Send>) -> Option<JoinHandle<()>> {
        deletion();
        None
    }
}

type Records = BTreeMap<u64, Vec<u8>>;

/// Encodes a transaction, which adds writes and records and deletes the records before `oldest_needed`.
fn encode(writes: &[Write], records: &Records, oldest_needed: u64) -> Vec<u8> {
    let body = bincode::encode_to_vec((writes, records, oldest_needed), legacy())
        .expect("a vector takes any length");
    [&(body.len() as u32).to_le_bytes()[..], &crc32c::crc32c(&body).to_le_bytes(), &body].concat()
}

/// Takes the first transaction off `bytes`, unless it is torn.
fn decode(bytes: &mut &[u8]) -> Option<(Vec<Write>, Records, u64)> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let (body, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *bytes = (crc32c::crc32c(body).to_le_bytes() == *checksum).then_some(rest)?;
    Some(bincode::decode_from_slice(body, legacy()).ok()?.0)
}

/// A database that appends each transaction to its file, and syncs only when it is asked to.
struct Journal {
    state: Writes,
    /// The number of writes that are in the file.
    committed: usize,
    records: Records,
    file: Box<dyn FileWriter>,
}

impl Journal {
    fn open(files: &SimFiles, name: &str, empty: &Writes) -> Result<Self, MachineError> {
        let (bytes, mut writes, mut records) = (files.read(name)?, Vec::new(), Records::new());
        let mut rest = &bytes[..];
        while let Some((new_writes, new_records, oldest_needed)) = decode(&mut rest) {
            writes.extend(new_writes);
            records.extend(new_records);
            records = records.split_off(&oldest_needed);
        }
        // Replace the file, to drop its torn tail.
        let temporary = "journal.new";
        let mut file = files.create(temporary)?;
        file.write(&encode(&writes, &records, 0))?;
        file.sync()?;
        Files::rename(files, temporary, name)?;
        Files::sync_dir(files)?;
        Ok(Self {
            committed: writes.len(),
            state: Writes { applied: writes, ..empty.clone() },
            records,
            file,
        })
    }
}

impl DiskStateMachine for Journal {
    fn name() -> &'static str {
        APPLICATION
    }

    fn apply(&mut self, command: &[u8], at: At, response: &mut Vec<u8>) -> Result<(), MachineError> {
        self.state.apply(command, at, response).map_err(|halt| halt.0.into())
    }

    fn commit(&mut self, batch: Batch<'_>) -> Result<(), MachineError> {
        let record = Records::from([(batch.op, batch.record.to_vec())]);
        self.file.write(&encode(&self.state.applied[self.committed..], &record, batch.oldest_needed))?;
        self.records.extend(record);
        (self.committed, self.records) =
            (self.state.applied.len(), self.records.split_off(&batch.oldest_needed));
        Ok(())
    }

    fn records(&mut self) -> Result<Vec<(u64, Vec<u8>)>, MachineError> {
        Ok(self.records.clone().into_iter().collect())
    }

    fn sync(&mut self) -> Result<(), MachineError> {
        Ok(self.file.sync()?)
    }

    fn read(&self, query: &[u8], response: &mut Vec<u8>) {
        self.state.read(query, response);
    }

    fn try_read(&self, query: &[u8], response: &mut Vec<u8>) -> Result<(), MachineError> {
        self.state.run_query(query, None, response)
    }

    fn watch(&self, query: &[u8]) -> Result<Changes, MachineError> {
        self.state.watch(query)
    }

    fn state_digest(&self) -> Result<Option<StateDigest>, MachineError> {
        Ok(self.state.state_digest())
    }

    fn check(&self, request: &[u8], kind: RequestKind) -> Option<RequestKind> {
        self.state.check(request, kind)
    }

    fn feature_level(&self) -> u32 {
        self.state.feature_level
    }

    fn required_feature_level(&self, command: &[u8]) -> u32 {
        self.state.required_feature_level(command)
    }

    fn inner(&self) -> Option<&dyn Any> {
        Some(&self.state)
    }

    fn snapshot(&self) -> Result<Image, MachineError> {
        Ok(self.state.image())
    }

    fn restore(_: &Path, _: u32, _: &mut dyn Read) -> Result<(), MachineError> {
        unreachable!("the factory restores a snapshot, because only it knows the volume")
    }
}
