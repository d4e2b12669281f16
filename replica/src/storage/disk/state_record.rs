//! The `replay-check` file, which stores the [`StateRecord`] (H2). It may lag behind the replica's copy.
//!
//! It is one sector, which the writer overwrites: a magic number, the timeline ID, the record and a CRC-32C.
//! Releases before 0.3.0 leave it alone. It then stays true, because it names its op.

use super::history::{decode_sector, encode_sector};
use crate::core::StateRecord;
use crate::storage::StorageError;
use crate::storage::files::{FileWriter, Files, read_if_exists, write_atomic};
use crate::storage::layout::STATE_RECORD_FILE;

const MAGIC: [u8; 8] = *b"elecsr1\n";

/// Reads the record. A damaged one counts as none.
pub(crate) fn read_state_record(files: &dyn Files, timeline: u64) -> Result<StateRecord, StorageError> {
    let bytes = read_if_exists(files, STATE_RECORD_FILE)?.unwrap_or_default();
    let (written_in, mut record): (u64, StateRecord) = decode_sector(MAGIC, &bytes).unwrap_or_default();
    // A recovery may have given the op's number to another op.
    record.expected.take_if(|_| written_in != timeline);
    Ok(record)
}

pub(super) struct StateRecordFile {
    file: Box<dyn FileWriter>,
    timeline: u64,
    pub(super) record: StateRecord,
}

impl StateRecordFile {
    /// Opens the file. Without `has_log`, the record has outlived its log and counts as none.
    pub(super) fn open(files: &dyn Files, timeline: u64, has_log: bool) -> Result<Self, StorageError> {
        let record = if has_log { read_state_record(files, timeline)? } else { StateRecord::default() };
        let file = write_atomic(files, STATE_RECORD_FILE, &[&encode_sector(MAGIC, &(timeline, record))])?;
        Ok(Self { file, timeline, record })
    }

    /// Writes the record if it has changed. Only a change of whether the state differs is worth a sync.
    pub(super) fn write(
        &mut self,
        files: &dyn Files,
        timeline: u64,
        record: StateRecord,
    ) -> Result<(), StorageError> {
        if (timeline, record) == (self.timeline, self.record) {
            return Ok(());
        }
        let needs_sync = record.differs_at != self.record.differs_at;
        (self.timeline, self.record) = (timeline, record);
        let written = self.file.overwrite(&encode_sector(MAGIC, &(timeline, record)));
        written
            .and_then(|()| if needs_sync { self.file.sync() } else { Ok(()) })
            .map_err(StorageError::io("writing", files.path(STATE_RECORD_FILE)))
    }
}

#[cfg(test)]
mod tests {
    use electrode::types::OpNumber;

    use super::*;
    use crate::storage::files::SimFiles;
    use crate::wire::peer::StateReport;

    #[test]
    fn record_is_trusted_only_intact_and_with_its_log_and_timeline() {
        let op = OpNumber(7);
        let expected = Some(StateReport { op, version: 1, digest: 2, history: 3, has_alarm: false });
        let (record, files) = (StateRecord { expected, differs_at: Some(op) }, SimFiles::new());
        StateRecordFile::open(&files, 5, false).unwrap().write(&files, 5, record).unwrap();
        let reopen = |files: &SimFiles, timeline, has_log| {
            StateRecordFile::open(files, timeline, has_log).unwrap().record
        };
        assert_eq!(reopen(&files, 5, true), record);
        assert_eq!(reopen(&files.fork(), 6, true), StateRecord { expected: None, ..record });
        assert_eq!(reopen(&files.fork(), 5, false), StateRecord::default());
        files.flip_bit(STATE_RECORD_FILE, &mut fastrand::Rng::with_seed(1));
        assert_eq!(reopen(&files, 5, true), StateRecord::default());
    }
}
