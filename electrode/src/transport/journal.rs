//! The journal, which holds acknowledged Prepares between the kernel's pinned log and the caller's storage
//! (X4). Each Prepare carries one fragment of a record, which is a batch of log entries.
//!
//! The journal is synced only at startup and shutdown. Like the pinned log, it survives a process crash but
//! not a host crash. Each segment file, `journal-N`, is a series of frames. A frame has the checksum, payload
//! length, view and op as little-endian `u64`, followed by the payload.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use siphasher::sip::SipHasher13;

use super::wire::take_word;
use crate::abi::JUMBO_BYTES_MAX;
use crate::types::View;

/// The segment size. It is small enough that, under load, a segment is deleted before the kernel writes it to disk.
const SEGMENT_BYTES: usize = 1 << 20;
const NAME_PREFIX: &str = "journal-";
const AFTER_ALL_RECORDS: (View, u64) = (View(u64::MAX), u64::MAX);

/// Returns whether a frame that seems to be cut short is complete with another length. `frame` starts after the
/// checksum, and is shorter than a jumbo frame and its header.
fn has_damaged_length(frame: &[u8], checksum: u64) -> bool {
    const HEADER_BYTES: usize = 3 * size_of::<u64>();
    let mut frame = frame.to_vec();
    (HEADER_BYTES..=frame.len()).any(|end| {
        frame[..size_of::<u64>()].copy_from_slice(&((end - HEADER_BYTES) as u64).to_le_bytes());
        SipHasher13::new().hash(&frame[..end]) == checksum
    })
}

pub(super) struct Journal {
    dir: PathBuf,
    /// The number of each segment and, once it is full, the view and index of its last record.
    segments: VecDeque<(u64, (View, u64))>,
    file: Option<File>,
    file_bytes: usize,
    buffer: Vec<u8>,
}

impl Journal {
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        let mut segments = Vec::new();
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            let number = name.to_str().and_then(|name| name.strip_prefix(NAME_PREFIX)?.parse::<u64>().ok());
            segments.extend(number.map(|number| (number, AFTER_ALL_RECORDS)));
        }
        segments.sort_unstable();
        Ok(Self { dir: dir.into(), segments: segments.into(), file: None, file_bytes: 0, buffer: Vec::new() })
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{NAME_PREFIX}{number}"))
    }

    /// Passes the view and payload of each frame to `visit`. Returns the last view and op, or `None` if the journal is missing or damaged.
    pub(crate) fn read(&self, visit: &mut dyn FnMut(View, &[u8])) -> io::Result<Option<(View, u64)>> {
        let mut end = None;
        for (number, _) in &self.segments {
            let contents = fs::read(self.path(*number))?;
            let mut rest = &contents[..];
            while let (Some(checksum), frame, [Some(length), Some(view), Some(op)]) =
                (take_word(&mut rest), rest, [(); 3].map(|()| take_word(&mut rest)))
            {
                if length > JUMBO_BYTES_MAX as u64 {
                    return Ok(None);
                }
                let Some(payload) = rest.split_off(..length as usize) else {
                    if has_damaged_length(frame, checksum) {
                        return Ok(None);
                    }
                    // A crash can cut a write short. The pinned log still has those Prepares.
                    break;
                };
                let is_next = payload.is_empty() || end == Some((View(view), op.wrapping_sub(1)));
                if !is_next || SipHasher13::new().hash(&frame[..frame.len() - rest.len()]) != checksum {
                    return Ok(None);
                }
                visit(View(view), payload);
                end = Some((View(view), op));
            }
        }
        Ok(end)
    }

    /// Starts a segment for the Prepares after `op`. Its first frame has no payload, and records only `view` and `op`.
    pub(crate) fn start_segment(&mut self, view: View, op: u64) -> io::Result<()> {
        self.flush()?;
        let number = self.segments.back().map_or(0, |(number, _)| number + 1);
        (self.file, self.file_bytes) = (Some(crate::sys::files::create(self.path(number))?), 0);
        self.segments.push_back((number, AFTER_ALL_RECORDS));
        self.buffer(view, op, &[]);
        self.flush()
    }

    pub(crate) fn buffer(&mut self, view: View, op: u64, payload: &[u8]) {
        let start = self.buffer.len();
        self.buffer.extend([0, payload.len() as u64, view.0, op].into_iter().flat_map(u64::to_le_bytes));
        self.buffer.extend_from_slice(payload);
        let (checksum, frame) = self.buffer[start..].split_at_mut(8);
        checksum.copy_from_slice(&SipHasher13::new().hash(frame).to_le_bytes());
    }

    /// Marks Prepare `op` as the end of record `index`, and starts a new segment if the current one is full.
    /// Segments are rotated only between records.
    pub(crate) fn end_record(&mut self, view: View, op: u64, index: u64) -> io::Result<()> {
        match self.segments.back_mut() {
            Some((_, last)) if self.file_bytes + self.buffer.len() >= SEGMENT_BYTES => {
                *last = (view, index);
                self.start_segment(view, op)
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        if let Some(file) = &mut self.file {
            self.file_bytes += self.buffer.len();
            file.write_all(self.buffer.drain(..).as_slice())?;
        }
        Ok(())
    }

    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.flush()?;
        self.segments.iter().try_for_each(|(number, _)| File::open(self.path(*number))?.sync_all())
    }

    /// Deletes the full segments that hold only records up to this view and index.
    pub(crate) fn release(&mut self, upto: (View, u64)) -> io::Result<()> {
        while let Some(&(number, _)) = self.segments.front().filter(|(_, last)| *last <= upto) {
            fs::remove_file(self.path(number))?;
            self.segments.pop_front();
        }
        Ok(())
    }

    pub(crate) fn clear(&mut self) -> io::Result<()> {
        self.file = None;
        self.release(AFTER_ALL_RECORDS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_bit_is_never_taken_for_a_torn_write() {
        let dir = tempfile::tempdir().unwrap();
        let mut journal = Journal::open(dir.path()).unwrap();
        journal.start_segment(View(1), 0).unwrap();
        (1..=2).for_each(|op| journal.buffer(View(1), op, b"payload"));
        journal.flush().unwrap();
        let intact = fs::read(journal.path(0)).unwrap();
        let read = |bytes: &[u8]| {
            fs::write(journal.path(0), bytes).unwrap();
            journal.read(&mut |_, _| ()).unwrap()
        };
        assert_eq!(read(&intact[..intact.len() - 1]), Some((View(1), 1)));
        for bit in 0..8 * intact.len() {
            let mut damaged = intact.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(read(&damaged), None, "bit {bit}");
        }
    }
}
