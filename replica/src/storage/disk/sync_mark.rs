//! The file `sync-mark` of durability `process`: how much of the log is synced, and whether the replica
//! acknowledges only synced ops (D19).
//!
//! It is one sector, which the syncer overwrites. The flag is exact, and the position is a lower bound.

use serde::{Deserialize, Serialize};

use super::watermark::Position;
use crate::storage::StorageError;
use crate::storage::files::{FileWriter, Files, read_if_exists, write_atomic};
use crate::storage::layout::SYNC_MARK_FILE;

const MAGIC: [u8; 8] = *b"elecsm1\n";

#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
pub(in crate::storage) struct SyncMark {
    /// The incarnations that the mark is valid for. They differ only during a start, which may be interrupted.
    pub(super) incarnations: [u32; 2],
    pub(super) synced: Position,
    pub acks_after_sync: bool,
}

impl SyncMark {
    /// Reads the mark of `incarnation`. There is none if the file is damaged, or if that incarnation ran an older release.
    pub(crate) fn read(files: &dyn Files, incarnation: u32) -> Result<Option<Self>, StorageError> {
        Ok(Self::read_any(files)?.filter(|mark| mark.incarnations.contains(&incarnation)))
    }

    pub(super) fn read_any(files: &dyn Files) -> Result<Option<Self>, StorageError> {
        let bytes = read_if_exists(files, SYNC_MARK_FILE)?.unwrap_or_default();
        let body = bytes.strip_prefix(&MAGIC).unwrap_or_default();
        let decoded = bincode::serde::decode_from_slice::<Self, _>(body, bincode::config::legacy());
        Ok(decoded.ok().map(|(mark, _)| mark).filter(|mark| mark.encode() == bytes))
    }

    fn encode(self) -> Vec<u8> {
        let mut bytes = bincode::serde::encode_to_vec((MAGIC, self), bincode::config::legacy())
            .expect("numbers serialise");
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }
}

pub(super) struct SyncMarkFile {
    file: Box<dyn FileWriter>,
    pub mark: SyncMark,
}

impl SyncMarkFile {
    pub(crate) fn create(files: &dyn Files, mark: SyncMark) -> Result<Self, StorageError> {
        Ok(Self { file: write_atomic(files, SYNC_MARK_FILE, &[&mark.encode()])?, mark })
    }

    /// Replaces the mark durably.
    pub(crate) fn write(
        &mut self,
        files: &dyn Files,
        synced: Position,
        acks_after_sync: bool,
    ) -> Result<(), StorageError> {
        self.mark = SyncMark { synced, acks_after_sync, ..self.mark };
        let written = self.file.overwrite(&self.mark.encode()).and_then(|()| self.file.sync());
        written.map_err(|error| StorageError::io("writing", files.path(SYNC_MARK_FILE))(error))
    }
}
