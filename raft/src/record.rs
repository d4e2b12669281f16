//! Encodes consecutive Raft entries of one term as a record, the unit that the transport broadcasts. The
//! transport itself carries the term and the last entry's index.
//!
//! Each entry is encoded as one byte for its type and `sync_log` flag, followed by its context and its data.
//! Both have a little-endian `u32` length prefix.

use bytes::{Buf, BufMut, Bytes};
use electrode::transport::Record;
use protobuf::ProtobufEnum;
use raft::eraftpb::{Entry, EntryType};

/// The size at which a record takes no more entries. Its entries are acknowledged together, so a larger
/// record would delay their commit.
const RECORD_BYTES: usize = 64 << 10;
const SYNC_LOG: u8 = 0x80;

/// Removes entries from the front of `entries` and encodes them as one record. Returns the last entry's index and the record.
pub(crate) fn encode(entries: &mut &[Entry]) -> Option<(u64, Vec<u8>)> {
    let (mut index, mut bytes) = (entries.first()?.index, Vec::with_capacity(1024));
    while bytes.len() < RECORD_BYTES
        && let Some(entry) = entries.split_off_first()
    {
        bytes.push(entry.entry_type as u8 | if entry.sync_log { SYNC_LOG } else { 0 });
        for field in [&entry.context, &entry.data] {
            bytes.put_u32_le(field.len() as u32);
            bytes.extend_from_slice(field);
        }
        index = entry.index;
    }
    Some((index, bytes))
}

pub(crate) fn decode(record: Record) -> Option<Vec<Entry>> {
    let (mut bytes, mut entries) = (Bytes::from(record.bytes), Vec::new());
    while let Ok(kind) = bytes.try_get_u8() {
        let mut field = || {
            let length = bytes.try_get_u32_le().ok()? as usize;
            (length <= bytes.len()).then(|| bytes.split_to(length))
        };
        entries.push(Entry {
            entry_type: EntryType::from_i32((kind & !SYNC_LOG).into())?,
            sync_log: kind & SYNC_LOG != 0,
            term: record.view.0,
            context: field()?,
            data: field()?,
            ..Entry::default()
        });
    }
    let previous = record.index.checked_sub(entries.len() as u64)?;
    entries.iter_mut().zip(1..).for_each(|(entry, offset)| entry.index = previous + offset);
    Some(entries)
}
