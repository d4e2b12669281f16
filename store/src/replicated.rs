//! The [`StateMachine`] implementation, and the format of the store's *image*: its part of a snapshot.
//!
//! - Version 0 has the number of pairs (`u64`), then each pair in key order: `key_bytes u32, value_bytes u32,
//!   deadline_ms u64` (0 for none), key and value.
//! - Version 1 appends the [watches](super::watches). It is used once a key has been watched.
//! - Version 2 appends watched patterns, reservations and scripts. It is used only while there are any, which
//!   requires protocol version 3.
//! - Version 3 has the layout of version 2. It is used once the store [hashes blocks](Command::HashBlocks), which requires protocol version 5.

use std::io::Read;

use electrode_replica::internal::digest::HashBeside;
use electrode_replica::{
    At, CacheKey, Halt, Image, Invalidations, RESPONSE_BYTES_MAX, RequestKind, RestoreError, StateMachine,
    Stats,
};
use zerocopy::byteorder::little_endian::{U32, U64};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::admission::exceeds_scan_limit;
use super::encoding::{COPY, HASH_BLOCKS};
use super::pair_hash::PairHash;
use super::pair_map::PairMap;
use super::pairs::PAIR_OVERHEAD_BYTES;
use super::scripting::{ScriptCommand, Scripting, inner_command};
use super::watches::Watches;
use super::watches::patterns::Patterns;
use super::{Command, KvStore, VALUE_BYTES_MAX, WRITE_RESULT_BYTES_MAX};

const _: () =
    assert!(WRITE_RESULT_BYTES_MAX <= RESPONSE_BYTES_MAX, "every write result fits the client table");

/// The version of an image whose digest uses [`PairHash::Blocks`].
const BLOCKS_VERSION: u32 = 3;

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct PairHeader {
    key_bytes: U32,
    value_bytes: U32,
    deadline_ms: U64,
}

impl StateMachine for KvStore {
    /// Never halts, because malformed commands have a deterministic result too.
    fn apply(&mut self, command: &[u8], _at: At, result: &mut Vec<u8>) -> Result<(), Halt> {
        KvStore::apply(self, command, result);
        self.prehashed = None;
        Ok(())
    }

    fn prehash(&mut self, command: &[u8], beside: &mut dyn HashBeside) {
        if let Ok(Command::Set { key, value } | Command::SetWith { key, value, .. }) = Command::parse(command)
        {
            self.prehash_pair(key, value, beside);
        }
    }

    fn read(&self, query: &[u8], result: &mut Vec<u8>) {
        KvStore::read(self, query, result);
    }

    fn read_at_time(&self, query: &[u8], time_ms: u64, result: &mut Vec<u8>) {
        self.read_at(query, time_ms, result);
    }

    fn image(&self) -> Image {
        let (keyspaces, watches, scripting) = (self.snapshot(), self.watches.clone(), self.scripting.clone());
        let count = keyspaces.iter().map(PairMap::len).sum::<usize>() as u64;
        let version = match self.pair_hash {
            PairHash::Chain => image_version(&watches, &scripting),
            PairHash::Blocks => BLOCKS_VERSION,
        };
        // Compute the exact size here. The replica would otherwise encode the snapshot an extra time to measure it.
        let bytes = (self.bytes() - count * (PAIR_OVERHEAD_BYTES - size_of::<PairHeader>() as u64)) as usize
            + if version >= 1 { size_of_val(&count) + watches.image_bytes() } else { 0 }
            + if version >= 2 { watches.patterns.image_bytes() + scripting.image_bytes() } else { 0 };
        let image = Image::new(version, move |out| {
            if version >= 1 {
                out.write_all(&count.to_le_bytes())?;
            }
            let mut sorted: Vec<_> =
                keyspaces.iter().flat_map(PairMap::iter).map(|(key, pair)| (&key.bytes, pair)).collect();
            sorted.sort_unstable_by(|a, b| a.0.cmp(b.0));
            for (key, pair) in sorted {
                let header = PairHeader {
                    key_bytes: (key.len() as u32).into(),
                    value_bytes: (pair.value.len() as u32).into(),
                    deadline_ms: pair.deadline_ms.unwrap_or(0).into(),
                };
                out.write_all(header.as_bytes())?;
                out.write_all(key)?;
                out.write_all(&pair.value)?;
            }
            if version >= 1 {
                watches.write(out)?;
            }
            if version >= 2 {
                watches.patterns.write(out)?;
                scripting.write(out)?;
            }
            Ok(())
        })
        .with_bytes(bytes)
        .immutable()
        .with_verifier(|version, image| read_image(version, image, |_, _, _| {}).map(drop));
        // As in release 0.1.0, version 0 stores the number of pairs in the snapshot header.
        if version >= 1 { image } else { image.counted(count) }
    }

    fn restore(&mut self, version: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        if version == BLOCKS_VERSION {
            self.hash_blocks();
        }
        (self.watches, self.scripting) = read_image(version, image, |key, value, deadline_ms| {
            self.set(key, value, deadline_ms);
        })?;
        Ok(())
    }

    fn restores_concurrently(&self) -> bool {
        true
    }

    fn check(&self, request: &[u8], requested: RequestKind) -> Option<RequestKind> {
        match Command::parse(request) {
            Ok(Command::Many { commands } | Command::IfUnchanged { commands, .. })
                if exceeds_scan_limit(commands) =>
            {
                None
            }
            Ok(command) if command.is_read() => Some(RequestKind::Read),
            Ok(_) => (requested == RequestKind::Write).then_some(RequestKind::Write),
            Err(_) if ScriptCommand::parse(request).ok()?.is_read() => Some(RequestKind::Read),
            Err(_) => (requested == RequestKind::Write).then_some(RequestKind::Write),
        }
    }

    fn is_version_gated(&self, command: &[u8]) -> bool {
        Command::is_version_gated(command) || ScriptCommand::is_script_command(command)
    }

    fn required_protocol_version(&self, request: &[u8]) -> u8 {
        match request {
            [COPY | HASH_BLOCKS, ..] => 5,
            _ if ScriptCommand::is_script_command(request) => 3,
            _ if Command::needs_version_4(request) => 4,
            _ => 1,
        }
    }

    fn grows(&self, command: &[u8]) -> bool {
        match Command::parse(inner_command(command)) {
            Ok(command) => command.grows(),
            Err(_) => matches!(ScriptCommand::parse(command), Ok(ScriptCommand::Load { .. })),
        }
    }

    fn extra_growth(&self, command: &[u8]) -> usize {
        match command.first().filter(|operation| **operation == COPY).map(|_| Command::parse(command)) {
            Some(Ok(Command::Copy { bytes_max, .. })) => VALUE_BYTES_MAX.min(bytes_max as usize),
            _ => 0,
        }
    }

    fn has_room_for(&self, command: &[u8], pending_bytes: usize) -> bool {
        self.has_room_for_transaction(command, pending_bytes)
    }

    fn reclaim_ops(&self, time_ms: u64) -> u64 {
        self.sweeps_needed(time_ms).max(self.is_compacting().into())
    }

    fn advance(&mut self, at: At) {
        KvStore::advance(self, at.time_ms());
    }

    fn expires_at_ms(&self, query: &[u8]) -> Option<u64> {
        self.result_deadline(query)
    }

    fn cache_key(&self, query: &[u8]) -> Option<CacheKey> {
        self.cache_key_of(query)
    }

    fn invalidations(&self, command: &[u8], invalidations: &mut Invalidations) {
        if let Ok(command) = Command::parse(inner_command(command)) {
            command.invalidate(invalidations);
        }
    }

    fn machine_id(&self) -> String {
        "paxos-demo:store".into()
    }

    fn recognizes_command(&self, command: &[u8]) -> bool {
        Command::parse(command).is_ok() || ScriptCommand::parse(command).is_ok()
    }

    fn is_digest_conclusive(&self) -> bool {
        true
    }

    fn stats(&self) -> Stats {
        Stats {
            bytes: Some(self.memory_bytes()),
            items: Some(self.len() as u64),
            digest: self.content_hash(),
        }
    }
}

/// Returns the oldest snapshot format version that can represent this state.
fn image_version(watches: &Watches, scripting: &Scripting) -> u32 {
    if watches.patterns.is_empty() && scripting.is_empty() { (!watches.is_empty()).into() } else { 2 }
}

/// Decodes an image and passes each key, value and deadline to `on_pair`.
fn read_image(
    version: u32,
    image: &mut dyn Read,
    mut on_pair: impl FnMut(&[u8], &[u8], Option<u64>),
) -> Result<(Watches, Scripting), RestoreError> {
    if version > BLOCKS_VERSION {
        return Err(RestoreError::Version(version));
    }
    let unreadable = |reason: &str| RestoreError::Unreadable(reason.to_owned());
    let mut count = U64::ZERO;
    image.read_exact(count.as_mut_bytes())?;
    let (mut last, mut key, mut value) = (None::<Vec<u8>>, Vec::new(), Vec::new());
    for _ in 0..count.get() {
        let mut header = PairHeader::new_zeroed();
        image.read_exact(header.as_mut_bytes())?;
        for (out, bytes) in [(&mut key, header.key_bytes), (&mut value, header.value_bytes)] {
            out.clear();
            // Allocate as the data arrives, rather than trusting the length.
            if image.take(bytes.get().into()).read_to_end(out)? < bytes.get() as usize {
                return Err(unreadable("a key-value pair is truncated"));
            }
        }
        if last.as_ref().is_some_and(|last| *last >= key) {
            return Err(unreadable("keys are not in order"));
        }
        let deadline_ms = header.deadline_ms.get();
        on_pair(&key, &value, (deadline_ms != 0).then_some(deadline_ms));
        last.get_or_insert_default().clone_from(&key);
    }
    let mut watches = if version >= 1 { Watches::read(image)? } else { Watches::default() };
    let mut scripting = Scripting::default();
    if version >= 2 {
        (watches.patterns, scripting) = (Patterns::read(image)?, Scripting::read(image)?);
    }
    if version != BLOCKS_VERSION && image_version(&watches, &scripting) != version {
        return Err(unreadable("the contents do not match the image's version"));
    }
    Ok((watches, scripting))
}
