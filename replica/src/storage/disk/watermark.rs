//! The sync watermark: how much of the log the replica may have acknowledged (D10).
//!
//! The writer overwrites one small record after each group commit and before it reports the group as durable. So the watermark is
//! never ahead of a healthy log, and a shorter log has lost acknowledged entries. The record is synced in the background, which
//! saves a second fsync per commit. It is therefore exact after a process crash, and a lower bound after a power loss.

use serde::{Deserialize, Serialize};
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::core::LogState;
use crate::storage::files::{FileWriter, Files, read_if_exists, remove_in_order, write_atomic};
use crate::storage::layout::{LEGACY_WATERMARK_FILE, WATERMARK_FILE};
use crate::storage::{StorageError, checked};

const LEGACY_SCHEMA: u32 = 1;
const MAGIC: [u8; 8] = *b"elecwm1\n";

/// An offset in the log.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Position {
    pub(super) segment: u64,
    pub(super) bytes: u64,
}

#[repr(C)]
#[derive(Copy, Clone, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
struct Record {
    magic: [u8; 8],
    segment: U64,
    bytes: U64,
    /// CRC-32C of the host's boot ID and the volume's mount ID.
    boot_and_mount_hash: U32,
    /// The incarnation that wrote this record. It differs from the one in `replica.json` if a release without
    /// watermarks has run since.
    incarnation: U32,
    crc: U32,
}

impl Record {
    fn parse(bytes: &[u8]) -> Option<Self> {
        Self::read_from_bytes(bytes)
            .ok()
            .filter(|record| record.magic == MAGIC && record.crc.get() == record.checksum())
    }

    fn checksum(&self) -> u32 {
        crc32c::crc32c(&self.as_bytes()[..size_of::<Self>() - size_of::<U32>()])
    }

    fn set(&mut self, end: Position) {
        (self.segment, self.bytes) = (end.segment.into(), end.bytes.into());
        self.crc = self.checksum().into();
    }
}

fn boot_and_mount_hash(files: &dyn Files) -> Option<u32> {
    Some(crc32c::crc32c((files.boot_id().ok()? + &files.mount_id().ok()?).as_bytes()))
}

/// Returns the segment in which the watermark lies, if it is readable.
pub(super) fn segment(files: &dyn Files) -> Result<Option<u64>, StorageError> {
    Ok(read_if_exists(files, WATERMARK_FILE)?
        .as_deref()
        .and_then(Record::parse)
        .map(|record| record.segment.get()))
}

/// Determines whether the log that `incarnation` wrote may have lost acknowledged entries. Its valid records
/// stop at `end`, and `is_torn` is true if unreadable bytes follow them.
pub(super) fn classify(
    files: &dyn Files,
    incarnation: u32,
    end: Position,
    is_torn: bool,
) -> Result<LogState, StorageError> {
    let legacy: Option<Position> = checked::read(files, LEGACY_WATERMARK_FILE, LEGACY_SCHEMA).ok().flatten();
    let bytes = read_if_exists(files, WATERMARK_FILE)?;
    let record = bytes.as_deref().and_then(Record::parse);
    let watermark =
        record.map(|record| Position { segment: record.segment.get(), bytes: record.bytes.get() });
    let is_exact = record.is_some_and(|record| {
        Some(record.boot_and_mount_hash.get()) == boot_and_mount_hash(files)
            && record.incarnation.get() == incarnation
    });
    let is_unreadable = bytes.is_some() && record.is_none();
    Ok(if Some(end) < watermark.max(legacy) {
        LogState::Incomplete
    } else if is_unreadable || is_torn && !is_exact {
        LogState::Uncertain
    } else {
        LogState::Intact
    })
}

/// The open watermark file.
pub(super) struct Watermark {
    file: Box<dyn FileWriter>,
    record: Record,
}

impl Watermark {
    /// Replaces the watermark durably. The caller has persisted the result of [`classify`].
    pub(super) fn create(files: &dyn Files, incarnation: u32, end: Position) -> Result<Self, StorageError> {
        let (boot_and_mount_hash, incarnation) =
            (boot_and_mount_hash(files).unwrap_or(0).into(), incarnation.into());
        let mut record = Record {
            magic: MAGIC,
            segment: 0.into(),
            bytes: 0.into(),
            boot_and_mount_hash,
            incarnation,
            crc: 0.into(),
        };
        record.set(end);
        let file = write_atomic(files, WATERMARK_FILE, &[record.as_bytes()])?;
        if read_if_exists(files, LEGACY_WATERMARK_FILE)?.is_some() {
            remove_in_order(files, &[LEGACY_WATERMARK_FILE.into()])?;
        }
        Ok(Self { file, record })
    }

    /// Moves the watermark to `end`, without a sync.
    pub(super) fn advance(&mut self, files: &dyn Files, end: Position) -> Result<(), StorageError> {
        self.record.set(end);
        self.file
            .overwrite(self.record.as_bytes())
            .map_err(|e| StorageError::io("writing", files.path(WATERMARK_FILE))(e))
    }
}
