//! A write-ahead log with group commit: a thread writes all queued records and then calls `fdatasync` once.
//!
//! Like Electrode's log, it has checksums and uses direct I/O. It also preallocates the file with zeros, so
//! that syncing a small group of records needs no metadata update. The file is never compacted, so snapshots
//! need not reach the disk.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc;

use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use serde::{Deserialize, Serialize};

use super::Types;
use super::frames::encode_frame;

const BLOCK_BYTES: usize = 4096;
const PREALLOCATE_BYTES: usize = 256 << 10;
/// Only a group commit of at most this size preallocates space. If larger ones did, most blocks would be
/// written twice: first as zeros, then as data.
const SMALL_GROUP_BYTES: usize = PREALLOCATE_BYTES / 4;

#[derive(Serialize, Deserialize)]
pub enum Record {
    Entries(Vec<EntryOf<Types>>),
    Vote(VoteOf<Types>),
    TruncateAfter(Option<LogIdOf<Types>>),
}

type OnSync = Box<dyn FnOnce(io::Result<()>) + Send>;

#[derive(Clone)]
pub struct Wal(mpsc::Sender<(Record, OnSync)>);

impl Wal {
    /// Creates the file.
    pub fn create(path: &Path) -> io::Result<Self> {
        let buffered = File::create_new(path)?;
        // Some file systems have no direct I/O.
        let file = File::options().write(true).custom_flags(libc::O_DIRECT).open(path).unwrap_or(buffered);
        let mut writer = Writer { file, buffer: Vec::new(), start: 0, offset: 0, allocated: 0 };
        let (sender, queue) = mpsc::channel::<(Record, OnSync)>();
        std::thread::Builder::new().name("wal".into()).spawn(move || {
            let mut result = Ok(());
            while let Ok(first) = queue.recv() {
                let (records, callbacks): (Vec<_>, Vec<_>) =
                    [first].into_iter().chain(queue.try_iter()).unzip();
                result = result.and_then(|()| writer.commit(&records).map_err(|error| error.to_string()));
                callbacks.into_iter().for_each(|on_sync| on_sync(result.clone().map_err(io::Error::other)));
            }
        })?;
        Ok(Self(sender))
    }

    /// Queues a record, and calls `on_sync` once it is durable.
    pub fn submit(
        &self,
        record: Record,
        on_sync: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> io::Result<()> {
        self.0.send((record, Box::new(on_sync))).map_err(|_| io::Error::other("the log writer has stopped"))
    }
}

struct Writer {
    file: File,
    /// The write buffer. `buffer[start..]` is block-aligned for direct I/O, and is written at the file
    /// position `offset`. Between commits, it holds the file's last partial block.
    buffer: Vec<u8>,
    start: usize,
    offset: usize,
    /// The length of the file.
    allocated: usize,
}

impl Writer {
    /// Writes the records as one frame, followed by its checksum.
    fn commit(&mut self, records: &[Record]) -> io::Result<()> {
        let frame = self.buffer.len();
        encode_frame(&records, &mut self.buffer)?;
        self.buffer.extend(crc32c::crc32c(&self.buffer[frame..]).to_le_bytes());

        let length = self.buffer.len() - self.start;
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
        paxos_demo::lab::sync_delay::wait();
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use openraft::{Entry, EntryPayload};

    use super::*;
    use crate::openraft_adapter::Command;
    use crate::openraft_adapter::frames::decode;

    fn commands(mut file: &[u8]) -> Vec<Bytes> {
        let mut commands = Vec::new();
        while let Some(length @ 1..) = file.first_chunk().copied().map(u32::from_le_bytes) {
            let (frame, rest) = file.split_at(4 + length as usize);
            file = rest.strip_prefix(&crc32c::crc32c(frame).to_le_bytes()).expect("the checksum matches");
            for record in decode::<Vec<Record>>(&frame[4..]).unwrap() {
                if let Record::Entries(entries) = record
                    && let EntryPayload::Normal(Command(bytes)) = &entries[0].payload
                {
                    commands.push(bytes.clone());
                }
            }
        }
        commands
    }

    #[test]
    fn acknowledged_records_can_be_read_back() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("wal");
        let wal = Wal::create(&path).unwrap();
        let mut written = Vec::new();
        for group in [&[0][..], &[64, 64], &[4096], &[1 << 20, 1, 32 << 10], &[7], &[60_000; 5], &[64]] {
            let (sender, synced) = mpsc::channel();
            for size in group {
                let bytes: Bytes = std::iter::repeat_with(|| fastrand::u8(..)).take(*size).collect();
                let log_id = openraft::testing::log_id::<Types>(1, 0, written.len() as u64);
                let entry = Entry { log_id, payload: EntryPayload::Normal(Command(bytes.clone())) };
                let sender = sender.clone();
                wal.submit(Record::Entries(vec![entry]), move |result| sender.send(result).unwrap()).unwrap();
                written.push(bytes);
            }
            synced.iter().take(group.len()).for_each(Result::unwrap);
            assert!(commands(&std::fs::read(&path).unwrap()) == written, "after {group:?}");
        }
    }
}
