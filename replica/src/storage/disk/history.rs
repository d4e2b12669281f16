//! The `history` file, which stores the last op known to be committed and the log position at which each
//! recent view started (D17). It may lag behind the replica's in-memory copy.
//!
//! It is one sector, which the writer overwrites: a magic number, the timeline ID, the [`History`] and a
//! CRC-32C. Each disaster recovery starts a new timeline.

use electrode::types::OpNumber;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::core::StateRecord;
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::storage::StorageError;
use crate::storage::files::{FileWriter, Files, read_if_exists, write_atomic};
use crate::storage::layout::HISTORY_FILE;
use crate::wire::history::{History, Timeline};

const MAGIC: [u8; 8] = *b"elechi1\n";
const BODY_BYTES: usize = 508;

/// A replica's commit history, with the ID of the timeline that it belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryRecord {
    pub(crate) timeline: u64,
    pub(crate) history: History,
    /// It belongs to the same timeline, and has a file of its own.
    pub(crate) state: StateRecord,
}

/// Encodes one sector: a magic number, `contents`, zeros and a CRC-32C.
pub(super) fn encode_sector(magic: [u8; 8], contents: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![0; BODY_BYTES];
    bincode::serde::encode_into_slice((magic, contents), &mut bytes, bincode::config::legacy())
        .expect("the contents are bounded, and fit");
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

pub(super) fn decode_sector<T: DeserializeOwned>(magic: [u8; 8], bytes: &[u8]) -> Option<T> {
    let (body, _) =
        bytes.split_last_chunk().filter(|(body, crc)| crc32c::crc32c(body).to_le_bytes() == **crc)?;
    let decoded = bincode::serde::decode_from_slice(body.strip_prefix(&magic)?, bincode::config::legacy());
    decoded.ok().map(|(contents, _)| contents)
}

impl HistoryRecord {
    /// Returns the stored history, if it is readable and belongs to `timeline`.
    pub(in crate::storage) fn read(files: &dyn Files, timeline: &Timeline) -> Option<History> {
        let record = Self::parse(&files.read(HISTORY_FILE).ok()?)?;
        (record.timeline == timeline.id).then_some(record.history)
    }

    fn encode(&self) -> Vec<u8> {
        encode_sector(MAGIC, &(self.timeline, &self.history))
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let (timeline, history) = decode_sector(MAGIC, bytes)?;
        Some(Self { timeline, history, ..Self::default() })
    }
}

pub(super) struct HistoryFile(Box<dyn FileWriter>);

impl HistoryFile {
    /// Opens the file, and returns it with the history of the log that ends at `last_op`. If the stored one is missing,
    /// damaged or from an unrelated timeline, the history is reset, and the replica relearns it from its peers.
    pub(super) fn open(
        files: &dyn Files,
        timeline: Timeline,
        last_op: OpNumber,
        plants: PlantedBugs,
        warnings: &mut Vec<String>,
    ) -> Result<(Self, History), StorageError> {
        let stored = read_if_exists(files, HISTORY_FILE)?.map(|bytes| HistoryRecord::parse(&bytes));
        if stored == Some(None) {
            warnings.push(format!(
                "{} is damaged, and will be rebuilt from the other replicas",
                files.path(HISTORY_FILE).display()
            ));
        }
        let mut record = stored.flatten().unwrap_or_default();
        if record.timeline != timeline.id {
            // The timeline is stored before its history, so a crash can leave that of the parent.
            if record.timeline != timeline.parent || plants.has(PlantedBug::ParentHistoryDiscarded) {
                record.history = History::default();
            }
            record.history.enter(timeline, last_op);
            record.timeline = timeline.id;
        }
        Ok((Self(write_atomic(files, HISTORY_FILE, &[&record.encode()])?), record.history))
    }

    pub(super) fn write(
        &mut self,
        files: &dyn Files,
        record: &HistoryRecord,
        sync: bool,
    ) -> Result<(), StorageError> {
        let written =
            self.0.overwrite(&record.encode()).and_then(|()| if sync { self.0.sync() } else { Ok(()) });
        written.map_err(|error| StorageError::io("writing", files.path(HISTORY_FILE))(error))
    }
}
