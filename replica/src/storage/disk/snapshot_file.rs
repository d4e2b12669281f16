//! Snapshots as files. A file counts only if the log refers to it (number, op, length, checksum): the record
//! in the log is what makes a snapshot take effect, so that it can do so together with other changes.

use std::io::{self, Read};

use bytes::Bytes;
use electrode::types::OpNumber;
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::Owner;
use crate::core::snapshot::{InParts, Snapshot};
use crate::storage::StorageError;
use crate::storage::files::{Files, UNFINISHED, Unfinished, read_if_there, write_whole};

const MAGIC: [u8; 8] = *b"elecsnap";
const VERSION: u32 = 1;

#[repr(C)]
#[derive(Copy, Clone, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
struct Header {
    magic: [u8; 8],
    version: U32,
    id: u8,
    zero: [u8; 3],
    config_hash: U64,
    number: U64,
    op: U64,
    bytes: U64,
    crc: U32,
}

/// What the log knows about a snapshot.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) struct SnapshotRef {
    /// Number of the file, never used twice; greater than 0.
    pub(super) number: u64,
    pub(super) op: OpNumber,
    pub(super) bytes: u64,
    pub(super) crc: u32,
}

/// Name of snapshot file `number`.
pub(super) fn name(number: u64) -> String {
    format!("snapshot-{number:012}")
}

/// The number in a name; twelve digits.
pub(super) fn number(file: &str) -> Option<u64> {
    let number = file.strip_prefix("snapshot-")?.parse().ok()?;
    (name(number) == file && number < 1_000_000_000_000).then_some(number)
}

/// What is to be written.
pub(super) enum Source {
    /// The bytes.
    Encoded(OpNumber, Bytes),
    /// Of which there are never more than a few bytes.
    State(Box<Snapshot>),
}

/// Why a snapshot was not written.
pub(super) enum NotWritten {
    /// The machine could not write its state down, or nobody wants it any more.
    State(io::Error),
    /// Nothing can be stored any more.
    Storage(StorageError),
}

impl From<io::Error> for NotWritten {
    fn from(error: io::Error) -> Self {
        Self::State(error)
    }
}

impl From<StorageError> for NotWritten {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

/// Removes what is there of a snapshot that was not written.
pub(super) fn discard(files: &dyn Files, number: u64) -> Result<(), StorageError> {
    let unfinished = format!("{}{UNFINISHED}", name(number));
    match files.remove(&unfinished) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            Err(StorageError::io("removing", files.path(&unfinished))(e))
        }
        _ => Ok(()),
    }
}

/// Writes a state as [`write`] does its bytes, and decodes the file before it gets its name. `go_on` can end it.
pub(super) fn write_state(
    files: &dyn Files,
    owner: Owner,
    number: u64,
    state: Snapshot,
    go_on: impl Fn() -> io::Result<()>,
) -> Result<SnapshotRef, NotWritten> {
    let measured = state.measure(&go_on)?;
    let snapshot = SnapshotRef { number, op: state.op(), bytes: measured.total_bytes, crc: measured.crc };
    let name = name(number);
    let mut file = Unfinished::create(files, &name)?;
    file.write(header(owner, snapshot).as_bytes())?;
    let (mut crc, mut stored) = (0, Ok(()));
    let mut out = InParts::new(|part| {
        go_on()?;
        crc = crc32c::crc32c_append(crc, part);
        stored = file.write(part);
        if stored.is_ok() { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    });
    let written = state.write_measured(&measured, &mut out).and_then(|()| out.end());
    // A machine may have made another error of it, or none.
    stored?;
    written?;
    if crc != measured.crc {
        return Err(io::Error::other("the snapshot changed between two encodings").into());
    }
    if let Some(verifier) = state.into_verifier() {
        let mut reader = files.reader(&format!("{name}{UNFINISHED}"))?;
        reader.read_exact(&mut [0; size_of::<Header>()])?;
        verifier.decode(Cancellable { reader, go_on })?;
    }
    file.finish()?;
    Ok(snapshot)
}

/// A reader that fails once `go_on` does, so that a shutdown does not wait for a large state.
struct Cancellable<F> {
    reader: Box<dyn Read>,
    go_on: F,
}

impl<F: Fn() -> io::Result<()>> Read for Cancellable<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (self.go_on)()?;
        self.reader.read(buffer)
    }
}

/// Writes a snapshot: on disk when it returns, but without effect.
pub(super) fn write(
    files: &dyn Files,
    owner: Owner,
    number: u64,
    op: OpNumber,
    bytes: &[u8],
) -> Result<SnapshotRef, StorageError> {
    let snapshot = SnapshotRef { number, op, bytes: bytes.len() as u64, crc: crc32c::crc32c(bytes) };
    write_whole(files, &name(number), &[header(owner, snapshot).as_bytes(), bytes])?;
    Ok(snapshot)
}

/// Reads a snapshot that the log refers to.
pub(super) fn read(files: &dyn Files, owner: Owner, snapshot: SnapshotRef) -> Result<Bytes, StorageError> {
    let name = name(snapshot.number);
    let damaged = |offset, reason: &str| StorageError::Damaged {
        path: files.path(&name),
        offset,
        reason: reason.into(),
    };
    let Some(file) = read_if_there(files, &name)? else {
        return Err(damaged(0, "the snapshot that the log refers to is missing"));
    };
    match Header::read_from_prefix(&file) {
        Ok((found, _)) if found == header(owner, snapshot) => {}
        _ => return Err(damaged(0, "not the snapshot that the log refers to")),
    }
    let begin = size_of::<Header>();
    let body = Bytes::from(file).slice(begin..);
    if body.len() as u64 != snapshot.bytes || crc32c::crc32c(&body) != snapshot.crc {
        return Err(damaged(begin as u64, "snapshot checksum mismatch"));
    }
    Ok(body)
}

/// The readable snapshot file with the highest op, whether the log refers to it or not. Snapshots hold committed ops only.
pub(super) fn newest(files: &dyn Files, owner: Owner) -> Result<Option<(OpNumber, Bytes)>, StorageError> {
    let names = files.list().map_err(StorageError::io("listing", files.path("")))?;
    let mut found = Vec::new();
    for number in names.iter().filter_map(|name| number(name)) {
        let file = read_if_there(files, &name(number))?.unwrap_or_default();
        if let Ok((Header { op, bytes, crc, .. }, _)) = Header::read_from_prefix(&file) {
            found.push(SnapshotRef { number, op: OpNumber(op.get()), bytes: bytes.get(), crc: crc.get() });
        }
    }
    found.sort_unstable_by_key(|snapshot| snapshot.op);
    Ok(found.into_iter().rev().find_map(|snapshot| Some((snapshot.op, read(files, owner, snapshot).ok()?))))
}

fn header(owner: Owner, snapshot: SnapshotRef) -> Header {
    Header {
        magic: MAGIC,
        version: VERSION.into(),
        id: owner.id.0,
        zero: [0; 3],
        config_hash: owner.config_hash.into(),
        number: snapshot.number.into(),
        op: snapshot.op.0.into(),
        bytes: snapshot.bytes.into(),
        crc: snapshot.crc.into(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use electrode::types::ReplicaId;

    use super::*;
    use crate::core::service::Service;
    use crate::machine::Image;
    use crate::storage::files::RealFiles;
    use crate::test_store::Store;

    #[test]
    fn a_snapshot_is_named_only_if_its_whole_image_decodes() {
        const BYTES: usize = 200_000;
        for decoded_bytes in [BYTES - 1, BYTES, BYTES + 1] {
            let snapshot = || {
                let state = Arc::new(vec![7; BYTES]);
                let weak = Arc::downgrade(&state);
                let image =
                    Image::new(5, move |out| out.write_all(&state)).with_verifier(move |version, image| {
                        assert!(weak.upgrade().is_none(), "the encoded copy is freed first");
                        let mut bytes = vec![0; decoded_bytes];
                        image.read_exact(&mut bytes)?;
                        assert!(version == 5 && bytes.iter().all(|byte| *byte == 7));
                        Ok(())
                    });
                Snapshot { image, ..Service::<Store>::new(8).snapshot(OpNumber(3)) }
            };
            let dir = tempfile::tempdir().unwrap();
            let files = RealFiles::open(dir.path()).unwrap();
            let owner = Owner { id: ReplicaId(0), config_hash: 1 };
            let written = write_state(&files, owner, 1, snapshot(), || Ok(()));
            assert_eq!(matches!(written, Err(NotWritten::State(_))), decoded_bytes != BYTES);
            assert_eq!(dir.path().join(name(1)).exists(), decoded_bytes == BYTES);
            assert_eq!(snapshot().encode_verified().is_ok(), decoded_bytes == BYTES);
        }
    }
}
