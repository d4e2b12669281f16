//! A WAL segment: a header, then records. The last segment may end in padding and, if it recycles a file, in that
//! file's old contents. Old records fail their checksums, because they have another salt (D23).
//!
//! A new segment is renamed into place only after its header and the whole previous segment are synced. So
//! only the unsynced tail of the last segment can be torn.

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId};
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::Owner;
use super::record::{self, Record};
use crate::storage::StorageError;
use crate::storage::files::{BLOCK_BYTES, Files};
use crate::storage::layout;

const MAGIC: [u8; 8] = *b"elecwal\n";
const VERSION: u32 = 1;
/// The byte that fills preallocated space. It is neither 0x00 nor 0xff, because lost or erased blocks read as
/// those and must not look like a clean end of the log.
pub(super) const PADDING: u8 = 0xe7;

#[repr(C)]
#[derive(Copy, Clone, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
struct Header {
    magic: [u8; 8],
    version: U32,
    /// The seed of the records' checksums.
    salt: U32,
    number: U64,
    /// The log's last op when the segment was created. Replay needs it once older segments are deleted.
    end: U64,
    config_hash: U64,
    id: u8,
    /// 1 if the segment overwrites an older one. Earlier releases write 0 and ignore this field.
    is_recycled: u8,
    zero: [u8; 2],
    /// Covers the preceding fields.
    crc: U32,
}

/// Bytes before the first record.
pub(super) const HEADER_BYTES: usize = size_of::<Header>();

/// Returns where the padding ends that follows the records of a recycled segment. It is at least as long as a
/// record header, so that damage to a record cannot easily imitate it.
pub(super) fn padding_end(records_end: u64) -> u64 {
    (records_end + record::HEADER_BYTES as u64).next_multiple_of(BLOCK_BYTES as u64)
}

/// Encodes a segment's header.
pub(super) fn header(owner: Owner, number: u64, salt: u32, end: OpNumber, is_recycled: bool) -> Vec<u8> {
    let mut header = Header {
        magic: MAGIC,
        version: VERSION.into(),
        salt: salt.into(),
        number: number.into(),
        end: end.0.into(),
        config_hash: owner.config_hash.into(),
        id: owner.id.0,
        is_recycled: is_recycled.into(),
        zero: [0; 2],
        crc: 0.into(),
    };
    header.crc = header.checksum().into();
    header.as_bytes().to_vec()
}

impl Header {
    fn checksum(&self) -> u32 {
        crc32c::crc32c(&self.as_bytes()[..HEADER_BYTES - size_of::<U32>()])
    }
}

/// A segment that was read.
pub(super) struct Scan {
    pub(super) salt: u32,
    /// The log's last op when the segment was created.
    pub(super) end: OpNumber,
    pub(super) bytes: Bytes,
    /// The records with their offsets.
    pub(super) records: Vec<(usize, Record)>,
    /// Where the valid records end. Padding or a torn tail may follow.
    pub(super) valid_bytes: usize,
    /// Why the bytes after the valid records are invalid, unless they are padding.
    pub(super) torn: Option<&'static str>,
}

impl Scan {
    /// Ends the segment before the record at `offset`. If that record is part of a log-suffix replacement (an
    /// `Install` record and its `Staged` batches), the whole replacement is dropped.
    pub(super) fn truncate(&mut self, offset: usize) {
        self.records.retain(|(at, _)| *at < offset);
        self.valid_bytes = incomplete_suffix_replacement(&self.records).unwrap_or(offset);
        self.records.retain(|(at, _)| *at < self.valid_bytes);
        self.torn = Some("invalid record");
    }
}

/// Which damage a scan tolerates.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) enum Tolerance {
    /// No damage, for segments other than the last.
    Strict,
    /// A torn tail, unless a later record proves that it was synced.
    TornTail,
    /// Any damage, for salvaging a prefix.
    AnyDamage,
}

/// Reads and verifies segment `number`.
pub(super) fn scan(
    files: &dyn Files,
    owner: Owner,
    number: u64,
    tolerance: Tolerance,
) -> Result<Scan, StorageError> {
    let name = layout::segment_name(number);
    let damaged = |offset: usize, reason: String| StorageError::Damaged {
        path: files.path(&name),
        offset: offset as u64,
        reason,
    };
    let bytes = Bytes::from(files.read(&name).map_err(StorageError::io("reading", files.path(&name)))?);
    let header = check_header(files, owner, number, &bytes)?;
    let (salt, end) = (header.salt.get(), OpNumber(header.end.get()));

    let mut records = Vec::new();
    let mut at = HEADER_BYTES;
    let mut torn = None;
    while at < bytes.len() {
        match record::get(&bytes, at, salt) {
            Ok((record, next)) => {
                records.push((at, record));
                at = next;
            }
            Err(reason) => {
                torn =
                    (tolerance == Tolerance::Strict || !is_clean_end(&header, &bytes, at)).then_some(reason);
                break;
            }
        }
    }
    let damage_offset = at;
    if let Some(start) = incomplete_suffix_replacement(&records) {
        let at_record =
            records.iter().position(|(at, _)| *at == start).expect("the offset belongs to a record");
        records.truncate(at_record);
        at = start;
        torn = torn.or(Some("truncated log installation"));
    }
    if let Some(reason) = torn {
        if tolerance == Tolerance::Strict {
            return Err(damaged(damage_offset, format!("{reason}, and later segments follow")));
        }
        if tolerance == Tolerance::TornTail && record::proves_synced_beyond(&bytes, damage_offset, at, salt) {
            return Err(damaged(damage_offset, format!("{reason}, and newer records follow")));
        }
    }
    Ok(Scan { salt, end, records, valid_bytes: at, torn, bytes })
}

/// Returns whether only padding and, in a recycled file, old contents follow the records that end at `at`.
fn is_clean_end(header: &Header, bytes: &[u8], at: usize) -> bool {
    let old_contents_at = match header.is_recycled {
        0 => bytes.len(),
        _ => bytes.len().min(padding_end(at as u64) as usize),
    };
    bytes[at..old_contents_at].iter().all(|byte| *byte == PADDING)
        && !record::proves_synced_beyond(bytes, old_contents_at, 0, header.salt.get())
}

fn check_header(files: &dyn Files, owner: Owner, number: u64, bytes: &[u8]) -> Result<Header, StorageError> {
    let path = || files.path(&layout::segment_name(number));
    let damaged = |reason: &str| StorageError::Damaged { path: path(), offset: 0, reason: reason.into() };
    let (header, _) = Header::read_from_prefix(bytes).map_err(|_| damaged("truncated header"))?;
    if header.magic != MAGIC || header.crc.get() != header.checksum() {
        return Err(damaged("header checksum mismatch"));
    }
    if header.version.get() != VERSION {
        let reason = format!("unsupported version {}, expected {VERSION}", header.version);
        return Err(damaged(&reason));
    }
    if header.number.get() != number {
        return Err(damaged("the segment header does not match the file name"));
    }
    if header.id != owner.id.0 {
        let found = ReplicaId(header.id);
        return Err(StorageError::WrongReplica { path: path(), found, expected: owner.id });
    }
    let found = header.config_hash.get();
    if found != owner.config_hash {
        return Err(StorageError::WrongConfig { path: path(), found, expected: owner.config_hash });
    }
    Ok(header)
}

/// Returns the offset of a final `Install` record that lacks some of its batches.
fn incomplete_suffix_replacement(records: &[(usize, Record)]) -> Option<usize> {
    let staged = records.iter().rev().take_while(|(_, record)| matches!(record, Record::Staged(_))).count();
    match records.get(records.len().checked_sub(staged + 1)?) {
        Some((at, Record::Install(install))) if (staged as u64) < install.entries => Some(*at),
        _ => None,
    }
}
