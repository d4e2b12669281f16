//! The commands with which the Redis front end executes scripts, added in protocol version 3.
//!
//! The front end runs scripts optimistically, in *rounds*. A round watches and reads keys with `Begin`, runs
//! a batch of scripts on the copies, and commits their writes with `Finish`. These commands are not variants
//! of [`Command`], because extending that enum would break its public API.
//!
//! A command is an operation byte followed by its fields in order. Numbers are little-endian, and a list is a `u32` count and [`Strings`].

mod reservations;
mod sources;

use std::io::{self, Read, Write};

use bytes::BufMut;
use electrode_replica::RestoreError;

use self::reservations::Reservations;
use self::sources::Sources;
use super::key::hash;
use super::outcome::Results;
use super::{Command, CommandError, Fields, KvStore, Outcome, Strings, WRITE_RESULT_BYTES_MAX, Watched};

pub use self::reservations::KEYS_MAX as RESERVED_KEYS_MAX;
pub use super::scan::cursor_of;
pub use super::watches::patterns::listing_name;

// These operation codes follow those in `encoding`.
const BEGIN: u8 = 22;
pub(super) const FINISH: u8 = 23;
const LOAD: u8 = 24;
const FLUSH: u8 = 25;
const SOURCE: u8 = 26;

/// The bytes that [`ScriptCommand::Finish`] adds to its commit.
pub const FINISH_HEADER_BYTES: usize = 9;
/// The maximum size of a script. It is limited because compilation cannot be interrupted, and takes quadratic time at worst.
pub const SOURCE_BYTES_MAX: usize = 128 << 10;

/// The SHA-1 of a script in lowercase hexadecimal. The store does not verify it.
pub type Sha = [u8; 40];

/// When a round reserves its keys.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reserve {
    /// Only if it has to wait for another round.
    IfContended = 0,
    /// Even if no other round has reserved the keys.
    Always = 1,
    /// Without waiting. Other reservations of the keys are cancelled.
    Preempt = 2,
}

/// A command of protocol version 3.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScriptCommand<'a> {
    /// Starts a round by watching and reading keys. If earlier rounds have reserved any of the keys, returns
    /// the number of those rounds as an `Integer`. The round is then queued, and must poll by repeating this
    /// command.
    ///
    /// Otherwise returns `Results`: the watch's sequence number, 1 if the round holds a reservation, the
    /// clock, and the results of `Get` and `ExpireTime` for as many names as fit.
    Begin {
        /// A random ID other than 0.
        round: u64,
        /// When the round takes a reservation.
        reserve: Reserve,
        /// How long the reservation lasts from now.
        lease_ms: u16,
        /// The keys to watch. For each pattern that the round scans for, this includes its pseudo-key ([`listing_name`]).
        names: Strings<'a>,
    },
    /// Executes a commit and releases the round's reservation.
    Finish {
        /// The round's ID, or 0 if it holds no reservation. With 0, the commit also fails if another round
        /// has reserved a watched key.
        round: u64,
        /// An encoded [`Command::Commit`].
        commit: &'a [u8],
    },
    /// Stores a script. Returns `Done`.
    Load {
        /// The script's hash.
        sha: Sha,
        /// The script's source.
        source: &'a [u8],
    },
    /// Removes all scripts. Returns `Done`.
    Flush,
    /// Reads a script. Returns `Value` or `Absent`.
    Source {
        /// The script's hash.
        sha: Sha,
    },
}

impl<'a> ScriptCommand<'a> {
    /// Returns whether `command` starts with the operation code of a script command.
    #[inline]
    pub fn is_script_command(command: &[u8]) -> bool {
        matches!(command, [BEGIN..=SOURCE, ..])
    }

    /// Decodes a command.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, CommandError> {
        let mut fields = Fields(bytes);
        let [operation] = fields.array()?;
        match operation {
            BEGIN => Ok(Self::Begin {
                round: u64::from_le_bytes(fields.array()?),
                reserve: match fields.array()? {
                    [0] => Reserve::IfContended,
                    [1] => Reserve::Always,
                    [2] => Reserve::Preempt,
                    [flags] => return Err(CommandError::Options { operation, flags }),
                },
                lease_ms: u16::from_le_bytes(fields.array()?),
                names: Strings::parse(fields.u32()?, fields.rest())?,
            }),
            FINISH => match (u64::from_le_bytes(fields.array()?), Command::parse(fields.rest())?) {
                (round, Command::Commit { .. }) => Ok(Self::Finish { round, commit: fields.rest() }),
                _ => Err(CommandError::Nested),
            },
            LOAD => match (fields.array()?, fields.rest()) {
                (_, source) if source.len() > SOURCE_BYTES_MAX => Err(CommandError::Trailing),
                (sha, source) => Ok(Self::Load { sha, source }),
            },
            FLUSH => fields.end().map(|()| Self::Flush),
            SOURCE => {
                let sha = fields.array()?;
                fields.end().map(|()| Self::Source { sha })
            }
            _ => Err(CommandError::UnknownOperation(operation)),
        }
    }

    /// Encodes the command.
    pub fn encoded(&self) -> Result<Vec<u8>, CommandError> {
        Ok(match *self {
            Self::Begin { round, reserve, lease_ms, names } => {
                let mut out = vec![BEGIN];
                out.put_u64_le(round);
                out.put_u8(reserve as u8);
                out.put_u16_le(lease_ms);
                out.put_u32_le(u32::try_from(names.len()).map_err(|_| CommandError::TooLong(names.len()))?);
                names.encode(&mut out)?;
                out
            }
            Self::Finish { round, commit } => [&[FINISH][..], &round.to_le_bytes(), commit].concat(),
            Self::Load { sha, source } => [&[LOAD][..], &sha, source].concat(),
            Self::Flush => vec![FLUSH],
            Self::Source { sha } => [&[SOURCE][..], &sha].concat(),
        })
    }

    /// Whether the command changes nothing.
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Source { .. })
    }
}

/// Returns the nested commit if `command` is a `Finish`, and `command` itself otherwise.
pub(super) fn inner_command(command: &[u8]) -> &[u8] {
    match command {
        [FINISH, ..] => command.get(FINISH_HEADER_BYTES..).unwrap_or_default(),
        _ => command,
    }
}

/// The replicated state of these commands. It is empty below protocol version 3.
#[derive(Clone, Debug, Default)]
pub(super) struct Scripting {
    pub reservations: Reservations,
    pub sources: Sources,
}

impl Scripting {
    pub(crate) fn is_empty(&self) -> bool {
        self.reservations.is_empty() && self.sources.is_empty()
    }

    /// Returns the encoded size in a snapshot.
    pub(crate) fn image_bytes(&self) -> usize {
        self.reservations.image_bytes() + self.sources.image_bytes()
    }

    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        self.reservations.write(out)?;
        self.sources.write(out)
    }

    pub(crate) fn read(image: &mut dyn Read) -> Result<Self, RestoreError> {
        Ok(Self { reservations: Reservations::read(image)?, sources: Sources::read(image)? })
    }
}

impl KvStore {
    /// Returns the commands that load the stored scripts, in their order.
    #[doc(hidden)]
    pub fn script_loads(&self) -> impl Iterator<Item = ScriptCommand<'_>> {
        self.scripting.sources.iter().map(|(sha, source)| ScriptCommand::Load { sha: *sha, source })
    }

    pub(super) fn apply_scripting(&mut self, command: &[u8], result: &mut Vec<u8>) {
        let now_ms = self.clock_ms();
        let Scripting { reservations, sources } = &mut self.scripting;
        let outcome = match ScriptCommand::parse(command) {
            Ok(ScriptCommand::Begin { round, reserve, lease_ms, names }) => {
                reservations.expire(now_ms);
                let until_ms = now_ms.saturating_add(lease_ms.into());
                match reservations.request(round, reserve, until_ms, names.iter().map(hash)) {
                    Ok(is_reserved) => return self.begin(names, is_reserved, result),
                    Err(ahead) => Outcome::Integer(ahead as i64),
                }
            }
            Ok(ScriptCommand::Finish { round, commit }) => {
                reservations.expire(now_ms);
                reservations.release(round);
                match (round == 0 && !reservations.is_empty()).then(|| Command::parse(commit)) {
                    Some(Ok(Command::Commit { watched, .. }))
                        if reservations.cover_any(Watched::entries(watched).map(|[key, _]| key)) =>
                    {
                        Outcome::Absent
                    }
                    _ => return self.apply(commit, result),
                }
            }
            Ok(ScriptCommand::Load { sha, source }) => {
                sources.insert(sha, source);
                Outcome::Done
            }
            Ok(ScriptCommand::Flush) => {
                *sources = Sources::default();
                Outcome::Done
            }
            Ok(ScriptCommand::Source { .. }) | Err(_) => Outcome::Invalid,
        };
        outcome.encode(result);
    }

    pub(super) fn read_scripting(&self, query: &[u8]) -> Outcome<'_> {
        match ScriptCommand::parse(query) {
            Ok(ScriptCommand::Source { sha }) => {
                self.scripting.sources.get(&sha).map_or(Outcome::Absent, Outcome::Value)
            }
            _ => Outcome::Invalid,
        }
    }

    fn begin(&mut self, names: Strings<'_>, is_reserved: bool, result: &mut Vec<u8>) {
        /// The length prefix and tag of each nested result.
        const FRAME_BYTES: usize = 5;
        const NUMBER_BYTES: usize = FRAME_BYTES + 8;

        let now_ms = self.clock_ms();
        let head = [self.watches.watch(names.iter()), is_reserved.into(), now_ms];
        self.watches.track_patterns(names.iter(), now_ms);
        let (mut results, mut bytes) = (Results::new(result), 1 + head.len() * NUMBER_BYTES);
        let mut push = |outcome: Outcome<'_>| results.push(|out| outcome.encode(out));
        head.into_iter().for_each(|number| push(Outcome::Integer(number as i64)));
        for pair in names.iter().map(|name| self.get(name)) {
            bytes += FRAME_BYTES + pair.map_or(0, |pair| pair.value.len()) + NUMBER_BYTES;
            if bytes > WRITE_RESULT_BYTES_MAX {
                break;
            }
            push(pair.map_or(Outcome::Absent, |pair| Outcome::Value(&pair.value)));
            push(Outcome::Integer(pair.map_or(-2, |pair| pair.deadline_ms.map_or(-1, |at| at as i64))));
        }
    }
}
