//! Encodes consecutive Raft entries of one term as a record, the unit that the transport broadcasts. The
//! transport itself carries the term and the last entry's index.
//!
//! Each entry is encoded as one byte for its type and `sync_log` flag, followed by its context and its data.
//! Both have a little-endian `u32` length prefix. An entry with further fields, as in a fork of raft-rs, has
//! the byte `0x40` instead, and then its protobuf encoding with such a prefix. Earlier releases reject that byte.

use bytes::{Buf, BufMut, Bytes};
use electrode::transport::Record;
use raft::eraftpb::Entry;

use crate::codec::{self, Codec};

/// The size at which a record takes no more entries. Its entries are acknowledged together, so a larger
/// record would delay their commit.
const RECORD_BYTES: usize = 64 << 10;
const SYNC_LOG: u8 = 0x80;
const PROTOBUF: u8 = 0x40;

/// Returns the first byte of the entry's compact encoding, unless that would lose a field. Every field that is
/// set adds to the protobuf size.
fn compact_kind(entry: &Entry) -> Option<u8> {
    let kind = u8::try_from(entry.get_entry_type() as i32).ok().filter(|kind| *kind < PROTOBUF)?;
    let (data, context) = (entry.data.len(), entry.context.len());
    let varints = [kind.into(), entry.term, entry.index, entry.sync_log.into(), data as u64, context as u64];
    // Each field has a tag of one byte, and a varint with its value or length.
    let headers = varints.into_iter().filter_map(u64::checked_ilog2).map(|log| 2 + log as usize / 7);
    (entry.encoded_bytes() == headers.sum::<usize>() + data + context)
        .then_some(kind | if entry.sync_log { SYNC_LOG } else { 0 })
}

fn put_field(bytes: &mut Vec<u8>, field: &[u8]) {
    bytes.put_u32_le(field.len() as u32);
    bytes.extend_from_slice(field);
}

/// Removes entries from the front of `entries` and encodes them as one record. Returns the last entry's index and the record.
pub(crate) fn encode(entries: &mut &[Entry]) -> Option<(u64, Vec<u8>)> {
    let (mut index, mut bytes) = (entries.first()?.index, Vec::with_capacity(1024));
    while bytes.len() < RECORD_BYTES
        && let Some(entry) = entries.split_off_first()
    {
        let kind = compact_kind(entry);
        bytes.push(kind.unwrap_or(PROTOBUF));
        match kind {
            Some(_) => [&entry.context, &entry.data].iter().for_each(|field| put_field(&mut bytes, field)),
            None => put_field(&mut bytes, &entry.to_bytes().expect("an entry has no required fields")),
        }
        index = entry.index;
    }
    Some((index, bytes))
}

#[allow(clippy::useless_conversion, reason = "the fields' types depend on the codec")]
pub(crate) fn decode(record: Record) -> Option<Vec<Entry>> {
    let (mut bytes, mut entries) = (Bytes::from(record.bytes), Vec::new());
    while let Ok(kind) = bytes.try_get_u8() {
        let mut field = || {
            let length = bytes.try_get_u32_le().ok()? as usize;
            (length <= bytes.len()).then(|| bytes.split_to(length))
        };
        let mut entry = if kind == PROTOBUF { codec::decode_entry(field()?)? } else { Entry::default() };
        if kind != PROTOBUF {
            entry.set_entry_type(codec::entry_type((kind & !SYNC_LOG).into())?);
            (entry.sync_log, entry.context, entry.data) =
                (kind & SYNC_LOG != 0, field()?.into(), field()?.into());
        }
        entry.term = record.view.0;
        entries.push(entry);
    }
    let previous = record.index.checked_sub(entries.len() as u64)?;
    entries.iter_mut().zip(1..).for_each(|(entry, offset)| entry.index = previous + offset);
    Some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_entries_keep_the_encoding_of_earlier_releases() {
        for (length, index) in [(0, 1), (127, 127), (128, 128), (20_000, u64::MAX)] {
            let mut entry = Entry { term: 1 << 40, index, sync_log: true, ..Entry::default() };
            entry.set_entry_type(raft::eraftpb::EntryType::EntryConfChangeV2);
            entry.data = std::iter::repeat_n(7, length).collect();
            let expected = [&[0x82, 0, 0, 0, 0], &(length as u32).to_le_bytes()[..], &entry.data].concat();
            assert_eq!(encode(&mut &[entry][..]), Some((index, expected)));
        }
    }
}
