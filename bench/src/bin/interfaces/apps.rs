//! Two state machines that store numbered values, so that the benchmark measures the library and little else.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use electrode_replica::{Api, App, At, Batch, DiskApp, Image, MachineError, StateDigest};
use serde::{Deserialize, Serialize};

use crate::LARGE_BYTES;

/// A command stores a value under a number, and has an empty response. A query names a number and the value's length.
pub trait Values: Api<Command = (u32, Bytes), Query = (u32, usize), Response = Bytes> {}

impl Values for InMemory {}
impl Values for InFile {}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct InMemory(BTreeMap<u32, Bytes>);

impl App for InMemory {
    type Command = (u32, Bytes);
    type Query = (u32, usize);
    type Answer = Bytes;

    fn apply(&mut self, (number, value): (u32, Bytes), _: At) -> Bytes {
        self.0.insert(number, value);
        Bytes::new()
    }

    fn read(&self, (number, _): (u32, usize)) -> Bytes {
        self.0.get(&number).cloned().unwrap_or_default()
    }
}

/// Keeps each value at a fixed place in one file. Its commits are not atomic, so a member must not restart.
pub struct InFile {
    file: File,
    records: BTreeMap<u64, Vec<u8>>,
}

const FILE_NAME: &str = "values";

fn place(number: u32) -> u64 {
    u64::from(number) * LARGE_BYTES as u64
}

impl InFile {
    pub fn open(dir: &Path) -> Result<Self, MachineError> {
        let file =
            File::options().read(true).write(true).create(true).truncate(false).open(dir.join(FILE_NAME))?;
        Ok(Self { file, records: BTreeMap::new() })
    }
}

impl Api for InFile {
    type Command = (u32, Bytes);
    type Query = (u32, usize);
    type Response = Bytes;
}

impl DiskApp for InFile {
    const NAME: &'static str = "values";

    fn apply(&mut self, (number, value): (u32, Bytes), _: At) -> Result<Bytes, MachineError> {
        self.file.write_all_at(&value, place(number))?;
        Ok(Bytes::new())
    }

    fn read(&self, (number, bytes): (u32, usize)) -> Result<Bytes, MachineError> {
        let mut value = vec![0; bytes];
        self.file.read_exact_at(&mut value, place(number))?;
        Ok(value.into())
    }

    fn commit(&mut self, batch: Batch<'_>) -> Result<(), MachineError> {
        self.records.insert(batch.op, batch.record.into());
        self.records = self.records.split_off(&batch.oldest_needed);
        Ok(())
    }

    fn records(&mut self) -> Result<Vec<(u64, Vec<u8>)>, MachineError> {
        Ok(self.records.clone().into_iter().collect())
    }

    fn sync(&mut self) -> Result<(), MachineError> {
        Ok(self.file.sync_data()?)
    }

    fn snapshot(&self) -> Result<Image, MachineError> {
        let mut copy = vec![0; self.file.metadata()?.len().try_into()?];
        self.file.read_exact_at(&mut copy, 0)?;
        Ok(Image::new(0, move |out| out.write_all(&copy)))
    }

    fn restore(dir: &Path, _: u32, snapshot: &mut dyn Read) -> Result<(), MachineError> {
        std::io::copy(snapshot, &mut File::create(dir.join(FILE_NAME))?)?;
        Ok(())
    }

    fn state_digest(&self) -> Result<Option<StateDigest>, MachineError> {
        Ok(None)
    }
}
