//! The write-ahead log of the raft-rs and openraft harnesses, so that both get the same, fastest known way to write.
//!
//! Like Electrode's log, it has checksums, uses direct I/O, and syncs once for all queued records. A small group overwrites zeros
//! that were written ahead, so that its sync changes no metadata. The file is never compacted, so snapshots need not reach the disk.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};

use bytes::{Buf, Bytes};
use rustix::fs::OFlags;

const BLOCK_BYTES: usize = 4096;
const PREALLOCATE_BYTES: usize = 256 << 10;
/// Only a group of at most this size preallocates space. If larger ones did, most blocks would be written twice.
const SMALL_GROUP_BYTES: usize = PREALLOCATE_BYTES / 4;
/// A record starts with the length and the checksum of its body.
const HEADER_BYTES: usize = 8;

/// What a log stores.
pub trait Record: Send + 'static {
    /// Appends the record's bytes, of which there must be at least one.
    fn encode(&self, out: &mut Vec<u8>) -> io::Result<()>;
}

type OnSync = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A log file, with a thread that writes to it.
pub struct Wal<R> {
    writer: Arc<Mutex<Writer>>,
    queue: mpsc::Sender<(R, OnSync)>,
}

impl<R: Record> Wal<R> {
    /// Opens or creates the file, and returns the records before the first damaged one.
    ///
    /// The log calls `before_sync` to emulate a disk. With `None` it never syncs, and only appends to the page cache.
    pub fn open(path: &Path, before_sync: Option<fn()>) -> io::Result<(Self, Vec<Bytes>)> {
        let (writer, records) = Writer::open(path, before_sync)?;
        let (queue, queued) = mpsc::channel::<(R, OnSync)>();
        let wal = Self { writer: Arc::new(Mutex::new(writer)), queue };
        let writer = Arc::clone(&wal.writer);
        std::thread::Builder::new().name("wal".into()).spawn(move || {
            let mut result = Ok(());
            while let Ok(first) = queued.recv() {
                let (records, callbacks): (Vec<_>, Vec<_>) =
                    [first].into_iter().chain(queued.try_iter()).unzip();
                result = result.and_then(|()| commit(&writer, &records).map_err(|error| error.to_string()));
                callbacks.into_iter().for_each(|on_sync| on_sync(result.clone().map_err(io::Error::other)));
            }
        })?;
        Ok((wal, records))
    }

    /// Queues a record, and calls `on_sync` once it is durable.
    pub fn submit(&self, record: R, on_sync: impl FnOnce(io::Result<()>) + Send + 'static) -> io::Result<()> {
        self.queue
            .send((record, Box::new(on_sync)))
            .map_err(|_| io::Error::other("the log writer has stopped"))
    }

    /// Makes a record durable on this thread, which saves two wake-ups. All submitted records must be durable already.
    pub fn write(&self, record: &R) -> io::Result<()> {
        commit(&self.writer, std::slice::from_ref(record))
    }
}

fn commit(writer: &Mutex<Writer>, records: &[impl Record]) -> io::Result<()> {
    let mut writer = writer.lock().expect("the lock is not poisoned");
    records.iter().try_for_each(|record| writer.push(record))?;
    writer.commit()
}

/// Removes the first record from `file`, unless it is damaged or only zeros are left.
fn take_record(file: &mut Bytes) -> Option<Bytes> {
    let mut rest = file.clone();
    let (length, checksum) = (rest.try_get_u32_le().ok()? as usize, rest.try_get_u32_le().ok()?);
    (length > 0 && crc32c::crc32c(rest.get(..length)?) == checksum).then(|| {
        *file = rest.split_off(length);
        rest
    })
}

struct Writer {
    file: File,
    before_sync: Option<fn()>,
    /// `buffer[start..]` is aligned for direct I/O, and belongs at `offset` in the file. Between commits, it holds
    /// the file's last partial block.
    buffer: Vec<u8>,
    start: usize,
    offset: usize,
    /// The length of the file.
    allocated: usize,
}

impl Writer {
    fn open(path: &Path, before_sync: Option<fn()>) -> io::Result<(Self, Vec<Bytes>)> {
        let buffered = File::options().write(true).create(true).truncate(false).open(path)?;
        let contents = Bytes::from(std::fs::read(path)?);
        let mut rest = contents.clone();
        let records = std::iter::from_fn(|| take_record(&mut rest)).collect();
        let end = contents.len() - rest.len();
        buffered.set_len(end as u64)?;
        let offset = end - end % BLOCK_BYTES;
        let buffer = contents[offset..end].to_vec();
        // Some file systems have no direct I/O.
        let direct =
            || File::options().write(true).custom_flags(OFlags::DIRECT.bits() as i32).open(path).ok();
        let file = before_sync.and_then(|_| direct()).unwrap_or(buffered);
        Ok((Self { file, before_sync, buffer, start: 0, offset, allocated: end }, records))
    }

    fn push(&mut self, record: &impl Record) -> io::Result<()> {
        let at = self.buffer.len();
        self.buffer.extend([0; HEADER_BYTES]);
        record.encode(&mut self.buffer)?;
        let (header, body) = self.buffer[at..].split_at_mut(HEADER_BYTES);
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        header.copy_from_slice([length, crc32c::crc32c(body)].map(u32::to_le_bytes).as_flattened());
        Ok(())
    }

    fn commit(&mut self) -> io::Result<()> {
        let length = self.buffer.len() - self.start;
        let Some(before_sync) = self.before_sync else {
            self.file.write_all_at(&self.buffer, self.offset as u64)?;
            self.buffer.clear();
            self.offset += length;
            return Ok(());
        };
        let mut padded = length.next_multiple_of(BLOCK_BYTES);
        if length <= SMALL_GROUP_BYTES && self.offset + padded > self.allocated {
            padded += PREALLOCATE_BYTES;
        }
        self.buffer.resize(padded + BLOCK_BYTES, 0);
        let start = self.buffer.as_ptr().align_offset(BLOCK_BYTES);
        if start != self.start {
            self.buffer.copy_within(self.start..self.start + padded, start);
            self.start = start;
        }
        self.file.write_all_at(&self.buffer[start..start + padded], self.offset as u64)?;
        self.allocated = self.allocated.max(self.offset + padded);

        let complete = length - length % BLOCK_BYTES;
        self.buffer.truncate(start + length);
        self.buffer.drain(start..start + complete);
        self.offset += complete;
        before_sync();
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Record for Vec<u8> {
        fn encode(&self, out: &mut Vec<u8>) -> io::Result<()> {
            out.extend(self);
            Ok(())
        }
    }

    const MODES: [Option<fn()>; 2] = [None, Some(|| {})];

    #[test]
    fn acknowledged_records_are_read_back() {
        for before_sync in MODES {
            let file = tempfile::NamedTempFile::new().unwrap();
            let mut written: Vec<Vec<u8>> = Vec::new();
            for group in [&[1][..], &[64, 64], &[4096], &[1 << 20, 1, 32 << 10], &[7], &[60_000; 5], &[]] {
                let (wal, records) = Wal::<Vec<u8>>::open(file.path(), before_sync).unwrap();
                assert!(records == written, "before {group:?}");
                let (sender, synced) = mpsc::channel();
                for size in group {
                    written.push((written.len()..).take(*size).map(|at| (at % 251) as u8).collect());
                    let (record, sender) = (written[written.len() - 1].clone(), sender.clone());
                    wal.submit(record, move |result| sender.send(result).unwrap()).unwrap();
                }
                synced.iter().take(group.len()).for_each(Result::unwrap);
                written.push(b"on this thread".into());
                wal.write(&written[written.len() - 1]).unwrap();
            }
        }
    }

    #[test]
    fn torn_record_and_its_successors_are_dropped() {
        for before_sync in MODES {
            let file = tempfile::NamedTempFile::new().unwrap();
            let open = || Wal::<Vec<u8>>::open(file.path(), before_sync).unwrap();
            let (wal, _) = open();
            [b"one", b"two", b"old"].into_iter().for_each(|record| wal.write(&record.into()).unwrap());
            file.as_file().write_all_at(b"x", 2 * HEADER_BYTES as u64 + 4).unwrap();
            open().0.write(&b"new".into()).unwrap();
            assert_eq!(open().1, [&b"one"[..], b"new"]);
        }
    }
}
