//! The store as what a group replicates: its commands as bytes, and its state in snapshots.
//!
//! An image is the number of pairs (u64), then each pair by ascending key: `key_bytes u32, value_bytes u32, deadline_ms u64`
//! (0: none)`, key, value`. That is version 0. Once a key was watched, [what is watched](super::watches) follows: version 1.
//! Version 2 appends watched patterns, reservations and scripts. It is used only while there are any, which takes protocol version 3.

use std::io::Read;

use electrode_replica::{
    ANSWER_BYTES_MAX, At, Changes, Ground, Halt, Image, RestoreError, StateMachine, Stats, Verb,
};
use zerocopy::byteorder::little_endian::{U32, U64};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::admission::scans_too_much;
use super::pair_map::PairMap;
use super::pairs::PAIR_OVERHEAD_BYTES;
use super::scripting::{ScriptCommand, Scripting, unwrapped};
use super::watches::Watches;
use super::watches::patterns::Patterns;
use super::{Command, KEPT_RESULT_BYTES_MAX, KvStore};

const _: () = assert!(KEPT_RESULT_BYTES_MAX <= ANSWER_BYTES_MAX, "no answer to a write is dropped");

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct PairHeader {
    key_bytes: U32,
    value_bytes: U32,
    deadline_ms: U64,
}

impl StateMachine for KvStore {
    /// Whatever the bytes are, every member answers them alike.
    fn apply(&mut self, command: &[u8], _at: At, answer: &mut Vec<u8>) -> Result<(), Halt> {
        KvStore::apply(self, command, answer);
        Ok(())
    }

    fn read(&self, query: &[u8], answer: &mut Vec<u8>) {
        KvStore::read(self, query, answer);
    }

    fn read_at_time(&self, query: &[u8], time_ms: u64, answer: &mut Vec<u8>) {
        self.read_at(query, time_ms, answer);
    }

    fn image(&self) -> Image {
        let (spaces, watches, scripting) = (self.snapshot(), self.watches.clone(), self.scripting.clone());
        let count = spaces.iter().map(PairMap::len).sum::<usize>() as u64;
        let version = image_version(&watches, &scripting);
        // To the byte, or it is written once more to find that out.
        let bytes = (self.bytes() - count * (PAIR_OVERHEAD_BYTES - size_of::<PairHeader>() as u64)) as usize
            + if version >= 1 { size_of_val(&count) + watches.image_bytes() } else { 0 }
            + if version >= 2 { watches.patterns.image_bytes() + scripting.image_bytes() } else { 0 };
        let image = Image::new(version, move |out| {
            if version >= 1 {
                out.write_all(&count.to_le_bytes())?;
            }
            let mut sorted: Vec<_> =
                spaces.iter().flat_map(PairMap::iter).map(|(key, pair)| (&key.bytes, pair)).collect();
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
        // The number of pairs is in the head of the snapshot, as the first release has it.
        if version >= 1 { image } else { image.counted(count) }
    }

    fn restore(&mut self, version: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        (self.watches, self.scripting) = read_image(version, image, |key, value, deadline_ms| {
            self.set(key, value, deadline_ms);
        })?;
        Ok(())
    }

    fn restores_concurrently(&self) -> bool {
        true
    }

    fn check(&self, request: &[u8], asked: Verb) -> Option<Verb> {
        match Command::parse(request) {
            Ok(Command::Many { commands } | Command::IfUnchanged { commands, .. })
                if scans_too_much(commands) =>
            {
                None
            }
            Ok(command) if command.is_read() => Some(Verb::Read),
            Ok(_) => (asked == Verb::Write).then_some(Verb::Write),
            Err(_) if ScriptCommand::parse(request).ok()?.is_read() => Some(Verb::Read),
            Err(_) => (asked == Verb::Write).then_some(Verb::Write),
        }
    }

    fn is_recent(&self, command: &[u8]) -> bool {
        Command::is_recent(command) || ScriptCommand::is_one(command)
    }

    fn required_protocol_version(&self, request: &[u8]) -> u8 {
        if ScriptCommand::is_one(request) { 3 } else { 1 }
    }

    fn grows(&self, command: &[u8]) -> bool {
        match Command::parse(unwrapped(command)) {
            Ok(command) => command.grows(),
            Err(_) => matches!(ScriptCommand::parse(command), Ok(ScriptCommand::Load { .. })),
        }
    }

    fn has_room_for(&self, command: &[u8], pending_bytes: usize) -> bool {
        self.fits_whole(command, pending_bytes)
    }

    fn reclaim_ops(&self, time_ms: u64) -> u64 {
        self.sweeps_needed(time_ms)
    }

    fn advance(&mut self, at: At) {
        KvStore::advance(self, at.time_ms());
    }

    fn ends_ms(&self, query: &[u8]) -> Option<u64> {
        self.end_of(query)
    }

    fn ground(&self, query: &[u8]) -> Option<Ground> {
        self.ground_of(query)
    }

    fn changes(&self, command: &[u8], changes: &mut Changes) {
        if let Ok(command) = Command::parse(unwrapped(command)) {
            command.changes(changes);
        }
    }

    fn machine_id(&self) -> String {
        "paxos-demo:store".into()
    }

    fn recognizes_command(&self, command: &[u8]) -> bool {
        Command::parse(command).is_ok() || ScriptCommand::parse(command).is_ok()
    }

    fn stats(&self) -> Stats {
        Stats { bytes: Some(self.memory_bytes()), items: Some(self.len() as u64), digest: self.contents() }
    }
}

/// The oldest version that can hold this state.
fn image_version(watches: &Watches, scripting: &Scripting) -> u32 {
    if watches.patterns.is_empty() && scripting.is_empty() { (!watches.is_empty()).into() } else { 2 }
}

/// Decodes an image and passes each key, value and deadline to `take`.
fn read_image(
    version: u32,
    image: &mut dyn Read,
    mut take: impl FnMut(&[u8], &[u8], Option<u64>),
) -> Result<(Watches, Scripting), RestoreError> {
    if version > 2 {
        return Err(RestoreError::Version(version));
    }
    let unreadable = |what: &str| RestoreError::Unreadable(what.to_owned());
    let mut count = U64::ZERO;
    image.read_exact(count.as_mut_bytes())?;
    let (mut last, mut key, mut value) = (None::<Vec<u8>>, Vec::new(), Vec::new());
    for _ in 0..count.get() {
        let mut header = PairHeader::new_zeroed();
        image.read_exact(header.as_mut_bytes())?;
        for (out, bytes) in [(&mut key, header.key_bytes), (&mut value, header.value_bytes)] {
            out.clear();
            // Memory is taken for what is there only.
            if image.take(bytes.get().into()).read_to_end(out)? < bytes.get() as usize {
                return Err(unreadable("a key-value pair is truncated"));
            }
        }
        if last.as_ref().is_some_and(|last| *last >= key) {
            return Err(unreadable("keys are not in order"));
        }
        let deadline_ms = header.deadline_ms.get();
        take(&key, &value, (deadline_ms != 0).then_some(deadline_ms));
        last.get_or_insert_default().clone_from(&key);
    }
    let mut watches = if version >= 1 { Watches::read(image)? } else { Watches::default() };
    let mut scripting = Scripting::default();
    if version >= 2 {
        (watches.patterns, scripting) = (Patterns::read(image)?, Scripting::read(image)?);
    }
    if image_version(&watches, &scripting) != version {
        return Err(unreadable("the contents do not match the image's version"));
    }
    Ok((watches, scripting))
}
