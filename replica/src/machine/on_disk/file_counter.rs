//! A machine on disk for unit and integration tests. It counts commands, and the command `later` also sets a timer that adds 100.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

use super::{At, Batch, DiskStateMachine, Image, MachineError, StateDigest};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Contents {
    count: u64,
    timer_ms: Option<u64>,
    records: BTreeMap<u64, Vec<u8>>,
}

/// A counter stored in two files. `current` holds the last committed state, and `synced` holds the state that
/// would survive a power loss.
pub(crate) struct FileCounter {
    dir: PathBuf,
    contents: Contents,
    pub applied: u64,
    pub snapshots: Cell<u64>,
}

impl FileCounter {
    pub(crate) fn open(dir: &Path) -> Result<Self, MachineError> {
        let contents = fs::read(dir.join("current"))
            .map_or(Ok(Contents::default()), |bytes| serde_json::from_slice(&bytes))?;
        Ok(Self { dir: dir.into(), contents, applied: 0, snapshots: Cell::new(0) })
    }

    pub(crate) fn count(&self) -> u64 {
        self.contents.count
    }
}

impl DiskStateMachine for FileCounter {
    fn name() -> &'static str {
        "file-counter"
    }

    fn apply(&mut self, command: &[u8], at: At, response: &mut Vec<u8>) -> Result<(), MachineError> {
        (self.contents.count, self.applied) = (self.count() + 1, self.applied + 1);
        if command == b"later" {
            self.contents.timer_ms = Some(at.time_ms() + 1);
        }
        self.read(&[], response);
        Ok(())
    }

    fn commit(&mut self, batch: Batch<'_>) -> Result<(), MachineError> {
        self.contents.records.insert(batch.op, batch.record.into());
        self.contents.records.retain(|op, _| *op >= batch.oldest_needed);
        Ok(fs::write(self.dir.join("current"), serde_json::to_vec(&self.contents)?)?)
    }

    fn records(&mut self) -> Result<Vec<(u64, Vec<u8>)>, MachineError> {
        Ok(self.contents.records.clone().into_iter().rev().collect())
    }

    fn sync(&mut self) -> Result<(), MachineError> {
        Ok(fs::copy(self.dir.join("current"), self.dir.join("synced")).map(drop)?)
    }

    fn read(&self, _: &[u8], response: &mut Vec<u8>) {
        response.extend(self.count().to_le_bytes());
    }

    fn snapshot(&self) -> Result<Image, MachineError> {
        self.snapshots.update(|count| count + 1);
        let bytes = serde_json::to_vec(&Contents { records: BTreeMap::new(), ..self.contents })?;
        Ok(Image::new(0, move |out| out.write_all(&bytes)))
    }

    fn state_digest(&self) -> Result<Option<StateDigest>, MachineError> {
        let count = self.count();
        Ok(Some(StateDigest::new(0, move |hasher| hasher.add(&count))))
    }

    fn restore(dir: &Path, _: u32, snapshot: &mut dyn Read) -> Result<(), MachineError> {
        Ok(fs::write(dir.join("current"), std::io::read_to_string(snapshot)?)?)
    }

    fn next_timer_ms(&self) -> Option<u64> {
        self.contents.timer_ms
    }

    fn on_timer(&mut self, _: At) -> Result<(), MachineError> {
        (self.contents.count, self.contents.timer_ms) = (self.count() + 100, None);
        Ok(())
    }
}
