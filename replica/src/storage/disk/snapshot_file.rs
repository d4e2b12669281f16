//! Snapshot files. A file takes effect only with the WAL record that refers to it, so a snapshot can be
//! installed atomically with other changes.

use std::io::{self, Read};

use bytes::Bytes;
use electrode::types::OpNumber;
use zerocopy::little_endian::{U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::Owner;
use crate::core::snapshot::encoded::{ReadChunks, Summary};
use crate::core::snapshot::{Measurement, Snapshot};
use crate::storage::StorageError;
use crate::storage::files::{Files, UNFINISHED, UnfinishedFile, read_if_exists, write_atomic};
use crate::storage::layout;

const MAGIC: [u8; 8] = *b"elecsnap";
const VERSION: u32 = 1;

#[repr(C)]
#[derive(Copy, Clone, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
pub(super) struct Header {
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

/// The WAL's reference to a snapshot file.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(super) struct SnapshotRef {
    /// The file's unique, non-zero number.
    pub(super) number: u64,
    pub(super) op: OpNumber,
    pub(super) bytes: u64,
    pub(super) crc: u32,
}

/// Why a snapshot was not written.
pub(super) enum SnapshotWriteError {
    /// Encoding failed or was cancelled. The storage remains usable.
    State(io::Error),
    /// The storage has failed.
    Storage(StorageError),
}

impl From<io::Error> for SnapshotWriteError {
    fn from(error: io::Error) -> Self {
        Self::State(error)
    }
}

impl From<StorageError> for SnapshotWriteError {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

/// Removes an unfinished snapshot file.
pub(super) fn discard(files: &dyn Files, number: u64) -> Result<(), StorageError> {
    let unfinished = format!("{}{UNFINISHED}", layout::snapshot_name(number));
    match files.remove(&unfinished) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => {
            Err(StorageError::io("removing", files.path(&unfinished))(e))
        }
        _ => Ok(()),
    }
}

/// Like [`write`], but encodes `state` on the fly and verifies the file before renaming it into place. An
/// error from `check_cancelled` cancels the write.
pub(super) fn write_state(
    files: &dyn Files,
    owner: Owner,
    number: u64,
    state: Snapshot,
    check_cancelled: impl Fn() -> io::Result<()>,
) -> Result<SnapshotRef, SnapshotWriteError> {
    let (name, op) = (layout::snapshot_name(number), state.op());
    let reference =
        |measured: &Measurement| SnapshotRef { number, op, bytes: measured.total_bytes, crc: measured.crc() };
    let headers =
        |measured: &Measurement| [header(owner, reference(measured)).as_bytes(), measured.header()].concat();
    let mut file = UnfinishedFile::create(files, &name)?;
    // A first encoding pass measures the length and checksum. The second pass is compared with it, to detect
    // a state that is still changing.
    let mut previous_pass = if !file.can_rewrite() {
        Some(state.measure(&check_cancelled)?)
    } else if state.image.is_immutable {
        None
    } else {
        Some(state.encode_body(None, |_| check_cancelled())?)
    };
    let snapshot = loop {
        let placeholder = vec![0; size_of::<Header>() + Measurement::HEADER_BYTES];
        let provisional = previous_pass.as_ref().map_or(placeholder, headers);
        file.write(&provisional)?;
        let measured = write_body(&mut file, &state, previous_pass.as_ref(), &check_cancelled)?;
        if measured.is_exact {
            let headers = headers(&measured);
            if headers != provisional {
                file.rewrite_start(&headers)?;
            }
            break reference(&measured);
        }
        // The size hint of an immutable image was wrong, so write the file again with the measured size.
        (file, previous_pass) = (UnfinishedFile::create(files, &name)?, Some(measured));
    };
    if let Some(verifier) = state.into_verifier() {
        let mut reader = files.reader(&format!("{name}{UNFINISHED}"))?;
        reader.read_exact(&mut [0; size_of::<Header>()])?;
        verifier.decode(Cancellable { reader, check_cancelled })?;
    }
    file.finish()?;
    Ok(snapshot)
}

fn write_body(
    file: &mut UnfinishedFile<&dyn Files>,
    state: &Snapshot,
    previous_pass: Option<&Measurement>,
    check_cancelled: impl Fn() -> io::Result<()>,
) -> Result<Measurement, SnapshotWriteError> {
    let mut stored = Ok(());
    let measured = state.encode_body(previous_pass, |chunk| {
        check_cancelled()?;
        if stored.is_ok() {
            stored = file.write(chunk);
        }
        if stored.is_ok() { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    });
    // Check for a storage error first, because the state machine's encoder may have replaced or ignored it.
    stored?;
    Ok(measured?)
}

/// A reader that fails once `check_cancelled` does, so that a shutdown does not wait for a large state.
struct Cancellable<F> {
    reader: Box<dyn Read>,
    check_cancelled: F,
}

impl<F: Fn() -> io::Result<()>> Read for Cancellable<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (self.check_cancelled)()?;
        self.reader.read(buffer)
    }
}

/// Writes and syncs a snapshot file. It has no effect until the log refers to it.
pub(super) fn write(
    files: &dyn Files,
    owner: Owner,
    number: u64,
    op: OpNumber,
    bytes: &[u8],
) -> Result<SnapshotRef, StorageError> {
    let snapshot = SnapshotRef { number, op, bytes: bytes.len() as u64, crc: crc32c::crc32c(bytes) };
    write_atomic(files, &layout::snapshot_name(number), &[header(owner, snapshot).as_bytes(), bytes])?;
    Ok(snapshot)
}

/// Opens a snapshot that the log refers to, and returns a reader of its body.
pub(super) fn open(
    files: &dyn Files,
    owner: Owner,
    snapshot: SnapshotRef,
) -> Result<Box<dyn Read>, StorageError> {
    let (name, mut found) = (layout::snapshot_name(snapshot.number), [0; size_of::<Header>()]);
    let reason = match files.reader(&name).and_then(|mut file| file.read_exact(&mut found).map(|()| file)) {
        Ok(file) if found == header(owner, snapshot).as_bytes() => return Ok(file),
        Err(e) if e.kind() == io::ErrorKind::NotFound => "the snapshot that the log refers to is missing",
        Err(e) if e.kind() != io::ErrorKind::UnexpectedEof => {
            return Err(StorageError::io("reading", files.path(&name))(e));
        }
        _ => "not the snapshot that the log refers to",
    };
    Err(StorageError::Damaged { path: files.path(&name), offset: 0, reason: reason.into() })
}

/// Passes the body to `consume` in chunks, and then verifies its length and checksum.
pub(super) fn scan(
    files: &dyn Files,
    owner: Owner,
    snapshot: SnapshotRef,
    mut consume: impl FnMut(&[u8]),
) -> Result<(), StorageError> {
    let (mut file, mut crc, path) =
        (open(files, owner, snapshot)?, 0, files.path(&layout::snapshot_name(snapshot.number)));
    let read = ReadChunks::new(&mut file, snapshot.bytes).drain(|chunk| {
        crc = crc32c::crc32c_append(crc, chunk);
        consume(chunk);
    });
    match read.and_then(|()| file.read(&mut [0])) {
        Ok(0) if crc == snapshot.crc => Ok(()),
        Err(e) if e.kind() != io::ErrorKind::UnexpectedEof => Err(StorageError::io("reading", path)(e)),
        _ => Err(StorageError::Damaged {
            path,
            offset: size_of::<Header>() as u64,
            reason: "snapshot checksum mismatch".into(),
        }),
    }
}

/// Reads the whole body into memory.
pub(super) fn read(files: &dyn Files, owner: Owner, snapshot: SnapshotRef) -> Result<Bytes, StorageError> {
    let mut body = Vec::new();
    // Ignore an allocation failure: a damaged header can state any length, and the scan reports that damage.
    let _ = body.try_reserve_exact(snapshot.bytes as usize);
    scan(files, owner, snapshot, |chunk| body.extend_from_slice(chunk))?;
    Ok(body.into())
}

/// Returns the readable snapshot with the highest op, even if the log does not refer to it. Snapshots hold only committed ops.
pub(super) fn newest(files: &dyn Files, owner: Owner) -> Result<Option<(OpNumber, Bytes)>, StorageError> {
    let names = files.list().map_err(StorageError::io("listing", files.path("")))?;
    let mut found = Vec::new();
    for number in names.iter().filter_map(|name| layout::snapshot_number(name)) {
        let file = read_if_exists(files, &layout::snapshot_name(number))?.unwrap_or_default();
        if let Ok((Header { op, bytes, crc, .. }, body)) = Header::read_from_prefix(&file)
            && let Ok(summary) = Summary::parse(body, bytes.get())
        {
            let stored = SnapshotRef { number, op: OpNumber(op.get()), bytes: bytes.get(), crc: crc.get() };
            // No checksum covers the header's op, and no log record confirms it here.
            found.push((OpNumber(summary.op), stored));
        }
    }
    found.sort_unstable_by_key(|(op, _)| *op);
    Ok(found.into_iter().rev().find_map(|(op, stored)| Some((op, read(files, owner, stored).ok()?))))
}

pub(super) fn header(owner: Owner, snapshot: SnapshotRef) -> Header {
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
    use std::sync::atomic::{AtomicU8, Ordering};

    use electrode::types::ReplicaId;

    use super::*;
    use crate::core::service::Service;
    use crate::machine::Image;
    use crate::storage::files::{RealFiles, SimFiles, Unsynced};
    use crate::test_store::Store;

    #[test]
    fn a_state_is_encoded_no_more_often_than_needed() {
        const BYTES: usize = 200_001;
        let (files, append_only) = (SimFiles::new(), Unsynced(Arc::new(SimFiles::new())));
        let cases: [(&dyn Files, _, _, _); 6] = [
            (&files, true, BYTES, 1),
            (&files, true, BYTES + 1, 2),
            (&files, false, BYTES, 2),
            (&files, false, 0, 2),
            (&append_only, true, BYTES, 2),
            (&append_only, false, 0, 3),
        ];
        for (files, is_immutable, bytes_hint, expected) in cases {
            let encodings = Arc::new(AtomicU8::new(0));
            let counter = Arc::clone(&encodings);
            let image = Image::new(1, move |out| {
                counter.fetch_add(1, Ordering::Relaxed);
                out.write_all(&vec![7; BYTES])
            });
            let image = Image { is_immutable, bytes_hint, ..image };
            let state = Snapshot { image, ..Service::<Store>::new(8).snapshot(OpNumber(3)) };
            let owner = Owner { id: ReplicaId(0), config_hash: 1 };
            let written = write_state(files, owner, 1, state.clone(), || Ok(())).ok().unwrap();
            assert_eq!(encodings.load(Ordering::Relaxed), expected);
            assert!(read(files, owner, written).unwrap() == state.encode());
        }
    }

    #[test]
    fn no_changed_bit_gives_a_salvaged_snapshot_a_wrong_op() {
        let (files, owner) = (SimFiles::new(), Owner { id: ReplicaId(0), config_hash: 1 });
        let (name, body) =
            (layout::snapshot_name(1), Service::<Store>::new(8).snapshot(OpNumber(3)).encode());
        write(&files, owner, 1, OpNumber(3), &body).unwrap();
        let intact = files.read(&name).unwrap();
        let op_bytes = std::mem::offset_of!(Header, op)..std::mem::offset_of!(Header, bytes);
        for bit in 0..8 * intact.len() {
            let mut damaged = intact.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            files.put(&name, damaged);
            let expected =
                op_bytes.contains(&(bit / 8)).then(|| (OpNumber(3), Bytes::copy_from_slice(&body)));
            assert_eq!(newest(&files, owner).unwrap(), expected, "bit {bit}");
        }
    }

    #[test]
    fn snapshot_is_stored_only_if_it_decodes() {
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
            assert_eq!(matches!(written, Err(SnapshotWriteError::State(_))), decoded_bytes != BYTES);
            assert_eq!(dir.path().join(layout::snapshot_name(1)).exists(), decoded_bytes == BYTES);
        }
    }
}
