//! The records that a machine stores with its batches.
//!
//! A record is `crc u32, previous u64` and one entry per command: `op u64, fingerprint u32, length u32, response`. Numbers are
//! little-endian. `previous` is the op of the record before it, and the CRC-32C covers the record's own op and all that follows.

use bytes::{Buf, BufMut, Bytes};

use super::MachineError;
use crate::machine::At;

const CRC_BYTES: usize = 4;
const DIVERGED: &str =
    "the state machine's files hold commands that the group's log does not: replace this member";

struct Entry {
    op: u64,
    /// A checksum of the command and its cluster time.
    fingerprint: u32,
    response: Bytes,
}

impl Entry {
    fn take(entries: &mut Bytes) -> Option<Self> {
        let (op, fingerprint) = (entries.try_get_u64_le().ok()?, entries.try_get_u32_le().ok()?);
        let length = entries.try_get_u32_le().ok()? as usize;
        (length <= entries.len()).then(|| Self { op, fingerprint, response: entries.split_to(length) })
    }
}

fn crc(number: u64, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), bytes)
}

pub(super) fn push_entry(entries: &mut Vec<u8>, command: &[u8], at: At, response: &[u8]) {
    entries.put_u64_le(at.op());
    entries.put_u32_le(crc(at.time_ms(), command));
    entries.put_u32_le(response.len() as u32);
    entries.put_slice(response);
}

pub(super) fn encode(previous: u64, op: u64, entries: &[u8]) -> Vec<u8> {
    let mut record = [&[0; CRC_BYTES][..], &previous.to_le_bytes(), entries].concat();
    let crc = crc(op, &record[CRC_BYTES..]);
    record[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
    record
}

/// The entries of commands that the machine has applied and the replica has yet to replay.
#[derive(Default)]
pub(super) struct Replay(pub Bytes);

impl Replay {
    /// Returns the entries after the op `checkpoint`, and the machine's last durable op.
    pub(crate) fn load(
        mut records: Vec<(u64, Vec<u8>)>,
        checkpoint: u64,
    ) -> Result<(Self, u64), MachineError> {
        records.sort_unstable_by_key(|(op, _)| *op);
        let last = records.last().map_or(0, |(op, _)| *op);
        if last < checkpoint {
            return Err(format!(
                "its files end at op {last}, although they were synced up to op {checkpoint}: replace this member"
            )
            .into());
        }
        let (mut entries, mut loaded_upto) = (Vec::new(), checkpoint);
        for (op, record) in records.into_iter().filter(|(op, _)| *op > checkpoint) {
            let mut rest = &record[..];
            if rest.try_get_u32_le().ok() != Some(crc(op, rest)) {
                return Err(format!("its record of op {op} is damaged: replace this member").into());
            }
            if rest.try_get_u64_le()? > loaded_upto {
                return Err(format!(
                    "its records between ops {loaded_upto} and {op} are missing: replace this member"
                )
                .into());
            }
            entries.extend_from_slice(rest);
            loaded_upto = op;
        }
        let mut replay = Self(entries.into());
        while replay.check_replayed_upto(checkpoint).is_err() {
            Entry::take(&mut replay.0);
        }
        Ok((replay, last))
    }

    /// Takes the recorded response to the next command.
    pub(crate) fn response(&mut self, command: &[u8], at: At) -> Result<Bytes, &'static str> {
        let expected = (at.op(), crc(at.time_ms(), command));
        let entry = Entry::take(&mut self.0).filter(|entry| (entry.op, entry.fingerprint) == expected);
        entry.map(|entry| entry.response).ok_or(DIVERGED)
    }

    /// Checks that every command up to `op` was replayed.
    pub(crate) fn check_replayed_upto(&self, op: u64) -> Result<(), &'static str> {
        if (&self.0[..]).try_get_u64_le().is_ok_and(|next| next <= op) { Err(DIVERGED) } else { Ok(()) }
    }
}
