//! A copy of the replicated state after one op, and its bytes.
//!
//! Taking a snapshot is cheap enough for the replica's own thread; turning it into bytes is not, and is done
//! elsewhere. The bytes are canonical: equal states give equal bytes, on every replica.
//!
//! | part | |
//! |---|---|
//! | header, 72 bytes | magic, format, version of the image, checksum of all that follows, op, clock, history, contents, length of the image, number of sessions |
//! | the image | what [`crate::StateMachine::image`] wrote |
//! | sessions, in order of eviction | `client u64, request u64, result_bytes u32, result` |
//! | a command in parts | `client u64, request u64, next u16, parts u16, bytes u32` and what is there; zeros: none |
//!
//! Where an op changed who votes, eight is added to the format, and the snapshot ends with `since u64, voters u32`. Where one said
//! where a member is, sixteen is added, and the [`Places`] stand behind all else.
//!
//! Format 2 is that of the key-value store of `paxos-demo`: the version is 0, and the number of its pairs stands in place
//! of the image's length ([`Image::counted`]).
//!
//! The `contents` of an [`App`](crate::App), or of a named machine without a digest, identify the machine instead.
//!
//! The bytes come from a disk or from another replica, so reading is strict: what was not written by
//! [`Snapshot::encode`] is refused, and memory is taken only for what is there.

mod decode;
pub(crate) mod encoded;
mod measure;
mod origin;
mod restore;
mod staging;
mod stream;
mod verifier;

pub(crate) use self::decode::decode;
pub(crate) use self::measure::Measured;
pub use self::origin::Origin;
pub(crate) use self::staging::Staged;
pub use self::staging::Staging;
pub use self::stream::SnapshotStream;
pub(crate) use self::stream::{InParts, PART_BYTES, RETAINED_BYTES};
pub use self::verifier::Verifier;
use crate::core::client_table::{ClientTable, Sessions};
use crate::core::large::Partial;
use crate::digest::{Chain, Digest};
use crate::machine::{Image, RestoreError};
use crate::wire::place::Places;
use crate::wire::voters::Electorate;
use bytes::Bytes;
use electrode::courtesy::Courtesy;
use electrode::types::OpNumber;
use std::fmt;
use std::fs::File;
use std::io::{self, Write};
use thiserror::Error;
use zerocopy::byteorder::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

/// After each part that nobody waits for. Whatever its priority, a thread that never sleeps keeps its CPU for milliseconds at a time.
const PAUSE: std::time::Duration = std::time::Duration::from_micros(20);

const MAGIC: [u8; 8] = *b"elecsnap";
/// The image's length is in the header.
const MEASURED: u32 = 3;
/// The number of things in the image is in the header.
const COUNTED: u32 = 2;
/// Added to either: who votes stands at the end.
const ELECTED: u32 = 8;
/// Likewise: where members are.
const PLACED: u32 = 16;

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct Header {
    magic: [u8; 8],
    format: U32,
    image_version: U32,
    /// Over everything behind it.
    checksum: U64,
    op: U64,
    clock_ms: U64,
    history: U64,
    contents: U64,
    /// Its length, or how many things are in it.
    image: U64,
    sessions: U64,
}

impl Header {
    fn is_counted(&self) -> bool {
        self.format.get() & !(ELECTED | PLACED) == COUNTED
    }
}

const CHECKED_FROM: usize = 24;
const _: () = assert!(size_of::<Header>() == 72 && std::mem::offset_of!(Header, op) == CHECKED_FROM);

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct SessionHeader {
    client: U64,
    request: U64,
    result_bytes: U32,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct PartialHeader {
    client: U64,
    request: U64,
    next: U16,
    parts: U16,
    command_bytes: U32,
}

#[derive(FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
struct VotersRow {
    since: U64,
    voters: U32,
}

/// Why bytes are no snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SnapshotError {
    /// Something else altogether.
    #[error("not a snapshot")]
    Magic,
    /// Written by another version.
    #[error(
        "unsupported snapshot format {0}; this version reads {COUNTED} and {MEASURED}, optionally with \
         the flags {ELECTED} and {PLACED}"
    )]
    Version(u32),
    /// Cut short.
    #[error("snapshot is truncated in its {0}")]
    Truncated(&'static str),
    /// Bent.
    #[error("snapshot is damaged: its checksum does not match")]
    Checksum,
    /// Bytes behind it.
    #[error("{0} trailing bytes after the snapshot")]
    Trailing(usize),
    /// More sessions than the configuration allows.
    #[error("snapshot has {sessions} client sessions; this configuration allows {max}")]
    Sessions {
        /// In the snapshot.
        sessions: u64,
        /// In the configuration.
        max: usize,
    },
    /// The checksum is right and the contents are not.
    #[error("snapshot is inconsistent: {0}")]
    Inconsistent(&'static str),
    /// The machine cannot take the state over.
    #[error(transparent)]
    State(#[from] RestoreError),
}

/// The replicated state after one op.
#[derive(Clone)]
pub struct Snapshot {
    pub(crate) op: OpNumber,
    pub(crate) clock_ms: u64,
    pub(crate) history: Chain,
    pub(crate) contents: u64,
    pub(crate) machine_tag: Option<u64>,
    pub(crate) image: Image,
    pub(crate) sessions: Sessions,
    pub(crate) partial: Partial,
    pub(crate) voters: Option<Electorate>,
    pub(crate) places: Places,
    /// It is for somebody who takes it in parts.
    pub(crate) in_parts: bool,
}

impl PartialEq for Snapshot {
    /// The digest stands for what was applied and is stored.
    fn eq(&self, other: &Self) -> bool {
        (self.op, self.clock_ms, self.digest(), &self.sessions, &self.partial)
            == (other.op, other.clock_ms, other.digest(), &other.sessions, &other.partial)
    }
}

/// What [`crate::core::service::Service::restore`] puts together.
pub(crate) struct Restored<M> {
    pub(crate) op: OpNumber,
    pub(crate) clock_ms: u64,
    pub(crate) history: Chain,
    pub(crate) machine: M,
    pub(crate) clients: ClientTable,
    pub(crate) partial: Partial,
    pub(crate) voters: Option<Electorate>,
    pub(crate) places: Places,
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot")
            .field("op", &self.op)
            .field("clock_ms", &self.clock_ms)
            .field("digest", &self.digest())
            .field("sessions", &self.sessions.len())
            .finish()
    }
}

impl Snapshot {
    /// The last op whose effect is in it.
    pub fn op(&self) -> OpNumber {
        self.op
    }

    /// The digest of the service that it was taken of.
    pub fn digest(&self) -> Digest {
        Digest { history: self.history.value(), contents: self.contents }
    }

    /// The bytes. Takes its time.
    ///
    /// # Panics
    /// If the machine cannot write its image.
    pub fn encode(&self) -> Bytes {
        self.try_encode().expect("the state machine failed to encode its snapshot")
    }

    /// The bytes, if the machine can write its image.
    pub fn try_encode(&self) -> io::Result<Bytes> {
        let mut bytes = Vec::with_capacity(size_of::<Header>() + self.image.bytes_hint + self.tail_bytes());
        bytes.resize(size_of::<Header>(), 0);
        (self.image.write)(&mut bytes)?;
        let mut header = self.header((bytes.len() - size_of::<Header>()) as u64);
        self.write_tail(&mut bytes)?;
        bytes[..size_of::<Header>()].copy_from_slice(header.as_bytes());
        header.checksum = checksum(&bytes[CHECKED_FROM..]).into();
        bytes[..size_of::<Header>()].copy_from_slice(header.as_bytes());
        Ok(bytes.into())
    }

    /// The same bytes in parts, of which only a few are there at a time. `begin` gets what reads them, once it is known how many
    /// there will be: for that the image is written down twice, and once more if it is not as long as it said. It ends early, and without
    /// an error, if that is dropped.
    pub fn write(&self, begin: impl FnOnce(SnapshotStream)) -> io::Result<()> {
        let measured = self.measure(|| {
            std::thread::sleep(PAUSE);
            Ok(())
        })?;
        let (parts, stream) = SnapshotStream::new(measured.total_bytes);
        begin(stream);
        let mut is_read = true;
        let mut out = InParts::new(|part| {
            is_read = parts.send(Bytes::copy_from_slice(part)).is_ok();
            if is_read { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
        });
        let written = self.write_measured(&measured, &mut out).and_then(|()| out.end());
        // A machine may have made another error of it.
        if is_read { written } else { Ok(()) }
    }

    /// The same bytes once more, the machine being willing.
    fn write_measured(&self, measured: &Measured, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(measured.header())?;
        (self.image.write)(out)?;
        self.write_tail(out)
    }

    /// Without its checksum.
    fn header(&self, image_bytes: u64) -> Header {
        Header {
            magic: MAGIC,
            format: (if self.image.counted.is_some() { COUNTED } else { MEASURED }
                + if self.voters.is_some() { ELECTED } else { 0 }
                + if self.places.is_empty() { 0 } else { PLACED })
            .into(),
            image_version: self.image.version.into(),
            checksum: 0.into(),
            op: self.op.0.into(),
            clock_ms: self.clock_ms.into(),
            history: self.history.seed().into(),
            contents: self.tag().unwrap_or(self.contents).into(),
            image: self.image.counted.unwrap_or(image_bytes).into(),
            sessions: (self.sessions.len() as u64).into(),
        }
    }

    /// What stands in for a missing digest. The store, the only raw machine with immutable images, has a digest even when that is 0.
    fn tag(&self) -> Option<u64> {
        let is_store = self.image.is_immutable || self.image.counted.is_some();
        self.machine_tag
            .filter(|tag| self.contents == 0 && (crate::machine_id::is_app_tag(*tag) || !is_store))
    }

    fn tail_bytes(&self) -> usize {
        let session_bytes = |(_, _, result): (u64, u64, &[u8])| size_of::<SessionHeader>() + result.len();
        self.sessions.iter().map(session_bytes).sum::<usize>()
            + size_of::<PartialHeader>()
            + self.partial.command.len()
            + self.voters.map_or(0, |_| size_of::<VotersRow>())
            + self.places.bytes().len()
    }

    /// What follows the image.
    fn write_tail(&self, out: &mut dyn Write) -> io::Result<()> {
        for (client, request, result) in self.sessions.iter() {
            let header = SessionHeader {
                client: client.into(),
                request: request.into(),
                result_bytes: length_u32(result),
            };
            out.write_all(header.as_bytes())?;
            out.write_all(result)?;
        }
        let header = PartialHeader {
            client: self.partial.client.into(),
            request: self.partial.request.into(),
            next: self.partial.next.into(),
            parts: self.partial.parts.into(),
            command_bytes: length_u32(&self.partial.command),
        };
        out.write_all(header.as_bytes())?;
        out.write_all(&self.partial.command)?;
        if let Some(voters) = self.voters {
            let (since, voters) = (voters.since.0.into(), voters.voters().mask().into());
            out.write_all(VotersRow { since, voters }.as_bytes())?;
        }
        out.write_all(&self.places.bytes())
    }
}

const CHECKSUM_SEED: u64 = 0x736e_6170_7368_6f74;

/// The checksum of bytes that come in parts.
struct Checksum {
    chain: Chain,
    missing_bytes: u64,
}

impl Checksum {
    fn of_length(bytes: u64) -> Self {
        Self { chain: Chain::seeded(CHECKSUM_SEED).word(bytes), missing_bytes: bytes }
    }

    fn add(&mut self, part: &[u8]) {
        self.chain = self.chain.piece(part);
        self.missing_bytes = self.missing_bytes.saturating_sub(part.len() as u64);
    }

    /// `None` until all parts are added.
    fn value(&self) -> Option<u64> {
        (self.missing_bytes == 0).then(|| self.chain.value())
    }
}

fn checksum(bytes: &[u8]) -> u64 {
    let mut checksum = Checksum::of_length(bytes.len() as u64);
    let mut courtesy = Courtesy::default();
    for piece in bytes.chunks(32 << 10) {
        checksum.add(piece);
        courtesy.after_step();
    }
    checksum.chain.value()
}

/// Whether a file of this length holds what [`Snapshot::encode`] wrote, by its checksum. Takes little memory.
pub fn verify(file: &File, total_bytes: u64) -> io::Result<Result<(), SnapshotError>> {
    Ok(encoded::check(file, total_bytes)?.map(drop))
}

fn length_u32(bytes: &[u8]) -> U32 {
    u32::try_from(bytes.len()).expect("commands and results are far shorter").into()
}

#[cfg(test)]
mod tests;
