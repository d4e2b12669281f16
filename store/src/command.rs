//! What can be asked of the store.

use super::Strings;

/// Commands of one `Many`: more than one datagram holds, and few enough that an op takes no long time.
pub const COMMANDS_MAX: usize = 256;
/// Bytes that a GET, a DEL or a plain SET takes besides key and value.
pub const COMMAND_HEADER_BYTES: usize = 6;

/// What can be asked of the store.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// Read a key: `Value` or `Absent`.
    Get {
        /// The key.
        key: &'a [u8],
    },
    /// Write a key, whatever it held: `Done`.
    Set {
        /// The key.
        key: &'a [u8],
        /// Its new value.
        value: &'a [u8],
    },
    /// Write a key in a special way. `Done`, or `Absent` if the condition does not hold; if the old value is
    /// asked for, that or `Absent`.
    SetWith {
        /// The key.
        key: &'a [u8],
        /// Its new value.
        value: &'a [u8],
        /// In which way.
        options: SetOptions,
    },
    /// Remove a key: `Done` if it was there, else `Absent`.
    Del {
        /// The key.
        key: &'a [u8],
    },
    /// Remove keys: `Integer`, how many were there.
    DelMany {
        /// The keys.
        keys: Strings<'a>,
    },
    /// `Integer`: how many of the keys are there; one that is named twice counts twice.
    Exists {
        /// The keys.
        keys: Strings<'a>,
    },
    /// Read keys at one moment: `Values`.
    MGet {
        /// The keys.
        keys: Strings<'a>,
    },
    /// Write keys at one moment: `Done`.
    MSet {
        /// Key, value, key, value ...
        pairs: Strings<'a>,
    },
    /// Add to the number that a key holds (none is 0): `Integer`, or a `Failure`.
    IncrBy {
        /// The key.
        key: &'a [u8],
        /// What to add.
        delta: i64,
    },
    /// Append to a value (none is empty): `Integer`, its length.
    Append {
        /// The key.
        key: &'a [u8],
        /// What to append.
        value: &'a [u8],
    },
    /// `Integer`: length of a value, 0 if there is none.
    Strlen {
        /// The key.
        key: &'a [u8],
    },
    /// Give a key a deadline: `Integer`, 1 if it was done.
    Expire {
        /// The key.
        key: &'a [u8],
        /// The deadline in milliseconds.
        ms: i64,
        /// Whether it is in unix time, not from now on.
        absolute: bool,
        /// When it is done.
        condition: Option<ExpiryCondition>,
    },
    /// Take a key's deadline away: `Integer`, 1 if it had one.
    Persist {
        /// The key.
        key: &'a [u8],
    },
    /// `Integer`: milliseconds until a key expires, -1 if it does not, -2 if it is not there.
    Ttl {
        /// The key.
        key: &'a [u8],
    },
    /// `Integer`: when a key expires, in unix milliseconds; -1 if it does not, -2 if it is not there.
    ExpireTime {
        /// The key.
        key: &'a [u8],
    },
    /// `Integer`: number of keys in database 0.
    DbSize,
    /// `Integer`: number of keys in another database.
    DbSizeOf {
        /// Which, from 1 on.
        database: u8,
    },
    /// `Values`: for each database the number of its keys, and of those that expire (8 bytes each, little-endian).
    DbSizes,
    /// Some keys of a database, in an order that lasts: `Values`, the place at which the next ones begin (8 bytes, little-endian; 0:
    /// there are no more), then the keys.
    Scan {
        /// Which database.
        database: u8,
        /// The place, 0 at first.
        cursor: u64,
        /// How many keys are looked at, about.
        count: u32,
        /// What they have to be like, as Redis has it. Empty: anything.
        pattern: &'a [u8],
    },
    /// Remove all keys: `Done`.
    Flush {
        /// Of this database, or of all of them.
        database: Option<u8>,
    },
    /// Several commands, one after the other and with nothing in between: `Results`.
    Many {
        /// At most [`COMMANDS_MAX`] encoded commands, none of which is a `Many`.
        commands: Strings<'a>,
    },
    /// Begin to watch keys, there or not: `Integer`, the turn by which [`Self::IfUnchanged`] names this moment.
    Watch {
        /// The keys.
        keys: Strings<'a>,
    },
    /// A [`Self::Many`] that does nothing if a key changed since it was watched: then `Absent`.
    IfUnchanged {
        /// What it relies on: the bytes of a [`Watched`](super::Watched).
        watched: &'a [u8],
        /// As those of a [`Self::Many`].
        commands: Strings<'a>,
    },
    /// An [`Self::IfUnchanged`] of any number of writes whose results are known already: `Done`, or `Absent`.
    Commit {
        /// What it relies on.
        watched: &'a [u8],
        /// Encoded commands that set, delete, flush, or change a deadline.
        commands: Strings<'a>,
    },
    /// `Integer`: the group's time at the last op, in unix milliseconds.
    Clock,
}

/// In which way SET sets.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct SetOptions {
    /// Whether it sets at all.
    pub condition: Option<SetCondition>,
    /// When the key expires.
    pub expiry: Expiry,
    /// Whether the old value is returned.
    pub return_old: bool,
}

/// NX and XX.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum SetCondition {
    /// Only if the key is not there.
    Absent,
    /// Only if it is.
    Present,
}

/// When a key that is set expires.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// Never.
    #[default]
    Never,
    /// When it did before.
    Keep,
    /// So many milliseconds after the time of the batch.
    In(i64),
    /// At this unix time in milliseconds.
    At(i64),
}

/// Options of EXPIRE.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum ExpiryCondition {
    /// Only if the key has no deadline.
    None = 1,
    /// Only if it has one.
    Some = 2,
    /// Only if the new one is later; no deadline is latest.
    Later = 3,
    /// Only if the new one is earlier; no deadline is latest.
    Earlier = 4,
    /// Only if it has one, and the new one is earlier.
    EarlierThanSome = 5,
}

impl Command<'_> {
    /// Whether the command changes nothing, so that no op is needed to execute it.
    pub fn is_read(&self) -> bool {
        match self {
            Self::Get { .. }
            | Self::Exists { .. }
            | Self::MGet { .. }
            | Self::Strlen { .. }
            | Self::Ttl { .. }
            | Self::ExpireTime { .. }
            | Self::Clock
            | Self::DbSize
            | Self::DbSizeOf { .. }
            | Self::DbSizes
            | Self::Scan { .. } => true,
            Self::Many { commands } | Self::IfUnchanged { commands, .. } => {
                commands.iter().all(|command| Self::parse(command).is_ok_and(|command| command.is_read()))
            }
            Self::Set { .. }
            | Self::SetWith { .. }
            | Self::Del { .. }
            | Self::DelMany { .. }
            | Self::MSet { .. }
            | Self::IncrBy { .. }
            | Self::Append { .. }
            | Self::Expire { .. }
            | Self::Persist { .. }
            | Self::Flush { .. }
            | Self::Commit { .. }
            | Self::Watch { .. } => false,
        }
    }

    /// Whether more may be stored after it than before.
    pub fn grows(&self) -> bool {
        match self {
            Self::Set { .. }
            | Self::SetWith { .. }
            | Self::MSet { .. }
            | Self::IncrBy { .. }
            | Self::Append { .. } => true,
            Self::Many { commands } | Self::IfUnchanged { commands, .. } | Self::Commit { commands, .. } => {
                commands.iter().any(|command| Self::parse(command).is_ok_and(|command| command.grows()))
            }
            _ => false,
        }
    }

    /// Whether the result is a few bytes long, whatever is stored.
    pub fn has_short_result(&self) -> bool {
        match self {
            Self::Get { .. }
            | Self::MGet { .. }
            | Self::Scan { .. }
            | Self::DbSizes
            | Self::Many { .. }
            | Self::IfUnchanged { .. } => false,
            Self::SetWith { options, .. } => !options.return_old,
            _ => true,
        }
    }
}
