//! The store's commands.

use super::Strings;

/// The maximum number of commands in a `Many`. It is more than fit in one datagram, but few enough to apply quickly.
pub const COMMANDS_MAX: usize = 256;
/// The encoded size of a GET, DEL or plain SET, excluding its key and value.
pub const COMMAND_HEADER_BYTES: usize = 6;

/// A command of the store. Each variant names the [`Outcome`](super::Outcome) that it returns.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// Reads a key. Returns `Value` or `Absent`.
    Get {
        /// The key.
        key: &'a [u8],
    },
    /// Sets a key unconditionally. Returns `Done`.
    Set {
        /// The key.
        key: &'a [u8],
        /// Its new value.
        value: &'a [u8],
    },
    /// Sets a key with options. Returns `Done`, or `Absent` if the condition fails. With `return_old`,
    /// returns the old `Value` or `Absent`.
    SetWith {
        /// The key.
        key: &'a [u8],
        /// Its new value.
        value: &'a [u8],
        /// The options.
        options: SetOptions,
    },
    /// Removes a key. Returns `Done` if it existed, and `Absent` otherwise.
    Del {
        /// The key.
        key: &'a [u8],
    },
    /// Removes keys. Returns how many existed, as an `Integer`.
    DelMany {
        /// The keys.
        keys: Strings<'a>,
    },
    /// Returns how many of the keys exist, as an `Integer`. A repeated key counts each time.
    Exists {
        /// The keys.
        keys: Strings<'a>,
    },
    /// Reads keys atomically. Returns `Values`.
    MGet {
        /// The keys.
        keys: Strings<'a>,
    },
    /// Sets keys atomically. Returns `Done`.
    MSet {
        /// Alternating keys and values.
        pairs: Strings<'a>,
    },
    /// Adds to a key's integer value, which is 0 if the key is missing. Returns the new `Integer`, or a `Failure`.
    IncrBy {
        /// The key.
        key: &'a [u8],
        /// The amount to add.
        delta: i64,
    },
    /// Appends to a value, creating the key if necessary. Returns the new length as an `Integer`.
    Append {
        /// The key.
        key: &'a [u8],
        /// The bytes to append.
        value: &'a [u8],
    },
    /// Returns an inclusive range of a value as a `Value`, which is empty if the key is missing. See [`range`](super::range).
    GetRange {
        /// The key.
        key: &'a [u8],
        /// The first byte.
        from: i64,
        /// The last byte.
        to: i64,
    },
    /// Overwrites a part of a value, or extends it. Returns the new length as an `Integer`. It fails if `offset` lies beyond
    /// the end, so that no command stores more bytes than it has. It cannot be nested.
    SetRange {
        /// The key.
        key: &'a [u8],
        /// Where the bytes go.
        offset: u32,
        /// The new bytes.
        value: &'a [u8],
    },
    /// Returns a key's `Value` or `Absent`, and then changes the key. It fails if the value does not fit a write's result. It cannot
    /// be nested.
    GetAnd {
        /// The key.
        key: &'a [u8],
        /// The change.
        then: KeyChange,
    },
    /// Moves a value and its deadline to another key. Returns `Done`, `Absent` if that key exists and is not to be replaced, or a
    /// `Failure`. It cannot be nested.
    Rename {
        /// The key.
        key: &'a [u8],
        /// Its new name.
        to: &'a [u8],
        /// Whether an existing key of that name is replaced.
        replaces: bool,
    },
    /// Copies a value and its deadline to another key. Returns `Done`, `Absent` if there is no value or the other key exists and
    /// is not to be replaced, or a `Failure`. It cannot be nested.
    Copy {
        /// The key.
        key: &'a [u8],
        /// The key of the copy.
        to: &'a [u8],
        /// Whether an existing key of that name is replaced.
        replaces: bool,
        /// The command fails if the value is longer, because the leader has admitted it by this size.
        bytes_max: u32,
    },
    /// Makes the digest hash long values in blocks from now on, so that a change of one costs about its own size. Returns `Done`.
    /// The first one visits every key. It cannot be nested.
    HashBlocks,
    /// Returns the approximate memory of a key and its value as an `Integer`, or `Absent`. Releases may differ in that number,
    /// so it cannot be nested in a command that is logged, or in any other.
    MemoryUsage {
        /// The key.
        key: &'a [u8],
    },
    /// Returns a value's length as an `Integer`, or 0 if the key is missing.
    Strlen {
        /// The key.
        key: &'a [u8],
    },
    /// Sets a key's deadline, the time at which it expires. Returns the `Integer` 1 if it was set, and 0 otherwise.
    Expire {
        /// The key.
        key: &'a [u8],
        /// The deadline in milliseconds.
        ms: i64,
        /// Whether `ms` is a Unix time rather than relative to now.
        absolute: bool,
        /// The condition on the current deadline.
        condition: Option<ExpiryCondition>,
    },
    /// Removes a key's deadline. Returns the `Integer` 1 if it had one, and 0 otherwise.
    Persist {
        /// The key.
        key: &'a [u8],
    },
    /// Returns the milliseconds until a key expires as an `Integer`: -1 if it has no deadline, -2 if it is missing.
    Ttl {
        /// The key.
        key: &'a [u8],
    },
    /// Like [`Self::Ttl`], but returns the deadline in Unix milliseconds.
    ExpireTime {
        /// The key.
        key: &'a [u8],
    },
    /// Returns the number of keys in database 0 as an `Integer`.
    DbSize,
    /// Returns the number of keys in another database as an `Integer`.
    DbSizeOf {
        /// The database, at least 1.
        database: u8,
    },
    /// Returns `Values` with each database's number of keys and of expiring keys, as two little-endian `u64`s.
    DbSizes,
    /// Iterates over a database in a stable order. Returns `Values`: the next cursor as a little-endian `u64`
    /// (0 at the end), then the keys.
    Scan {
        /// The database.
        database: u8,
        /// The cursor, initially 0.
        cursor: u64,
        /// Roughly how many keys to examine.
        count: u32,
        /// A Redis glob pattern. An empty pattern matches all keys.
        pattern: &'a [u8],
    },
    /// Removes all keys. Returns `Done`.
    Flush {
        /// The database, or `None` for all.
        database: Option<u8>,
    },
    /// Executes commands atomically and in order. Returns `Results`.
    Many {
        /// At most [`COMMANDS_MAX`] encoded commands, none of which is a `Many`.
        commands: Strings<'a>,
    },
    /// Starts watching keys, which need not exist. Returns an `Integer` sequence number for [`Self::IfUnchanged`].
    Watch {
        /// The keys.
        keys: Strings<'a>,
    },
    /// Like [`Self::Many`], but does nothing and returns `Absent` if a watched key has changed.
    IfUnchanged {
        /// An encoded [`Watched`](super::Watched).
        watched: &'a [u8],
        /// The commands, as in [`Self::Many`].
        commands: Strings<'a>,
    },
    /// Like [`Self::IfUnchanged`], for any number of writes whose results are not needed. Returns `Done` or `Absent`.
    Commit {
        /// An encoded [`Watched`](super::Watched).
        watched: &'a [u8],
        /// Encoded commands that set, delete, flush, or change a deadline.
        commands: Strings<'a>,
    },
    /// Returns the cluster time of the last op as an `Integer`, in Unix milliseconds.
    Clock,
}

/// What GETDEL and GETEX do with their key.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum KeyChange {
    /// Removes the key.
    Delete,
    /// Removes its deadline.
    Persist,
    /// Sets its deadline, as [`Command::Expire`] does.
    Expire {
        /// The deadline in milliseconds.
        ms: i64,
        /// Whether `ms` is a Unix time rather than relative to now.
        absolute: bool,
    },
}

impl KeyChange {
    /// Returns the command that makes this change.
    pub fn of(self, key: &[u8]) -> Command<'_> {
        match self {
            Self::Delete => Command::Del { key },
            Self::Persist => Command::Persist { key },
            Self::Expire { ms, absolute } => Command::Expire { key, ms, absolute, condition: None },
        }
    }
}

/// The options of SET.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct SetOptions {
    /// The condition for setting the key.
    pub condition: Option<SetCondition>,
    /// When the key expires.
    pub expiry: Expiry,
    /// Whether the old value is returned.
    pub return_old: bool,
}

/// The NX and XX options of SET.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum SetCondition {
    /// Only if the key does not exist.
    Absent,
    /// Only if the key exists.
    Present,
}

/// The expiry option of SET.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// Never.
    #[default]
    Never,
    /// At the key's current deadline.
    Keep,
    /// This many milliseconds after the batch's cluster time.
    In(i64),
    /// At this unix time in milliseconds.
    At(i64),
}

/// Options of EXPIRE.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum ExpiryCondition {
    /// Only if the key has no deadline.
    None = 1,
    /// Only if the key has a deadline.
    Some = 2,
    /// Only if the new deadline is later. A missing deadline counts as infinite.
    Later = 3,
    /// Only if the new deadline is earlier. A missing deadline counts as infinite.
    Earlier = 4,
    /// Only if the key has a deadline, and the new one is earlier.
    EarlierThanSome = 5,
}

impl Command<'_> {
    /// Returns whether the command changes nothing, so that it can execute without a log entry.
    pub fn is_read(&self) -> bool {
        match self {
            Self::Get { .. }
            | Self::Exists { .. }
            | Self::MGet { .. }
            | Self::Strlen { .. }
            | Self::GetRange { .. }
            | Self::MemoryUsage { .. }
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
            | Self::SetRange { .. }
            | Self::GetAnd { .. }
            | Self::Rename { .. }
            | Self::Copy { .. }
            | Self::HashBlocks
            | Self::Expire { .. }
            | Self::Persist { .. }
            | Self::Flush { .. }
            | Self::Commit { .. }
            | Self::Watch { .. } => false,
        }
    }

    /// Whether the command can increase the store's size.
    pub fn grows(&self) -> bool {
        match self {
            Self::Set { .. }
            | Self::SetWith { .. }
            | Self::MSet { .. }
            | Self::IncrBy { .. }
            | Self::SetRange { .. }
            | Self::Rename { .. }
            | Self::Copy { .. }
            | Self::Append { .. } => true,
            Self::Many { commands } | Self::IfUnchanged { commands, .. } | Self::Commit { commands, .. } => {
                commands.iter().any(|command| Self::parse(command).is_ok_and(|command| command.grows()))
            }
            _ => false,
        }
    }

    /// Returns whether the result is always just a few bytes long, regardless of the stored data.
    pub fn has_short_result(&self) -> bool {
        match self {
            Self::Get { .. }
            | Self::GetRange { .. }
            | Self::GetAnd { .. }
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
