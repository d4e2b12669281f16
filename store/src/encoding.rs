//! The wire encoding of commands.
//!
//! Every command starts with `[op u8][flags u8][n u32]`. Numbers are little-endian. Trailing bytes and unknown flags are errors.
//!
//! - Single key: `n` bytes of key, then an `i64` and a value if the command has them.
//! - List: `n` strings, each as `[length u32][bytes]`.
//! - `IfUnchanged`: `n` bytes of watched keys, then a `Many`.
//! - `Commit`: `n` bytes of watched keys, `[count u32]`, then the commands as strings.
//! - `Scan`: `n` bytes of pattern, then `[cursor u64][count u32]`.
//! - `GetRange`: `n` bytes of key, then `[from i64][to i64]`. `SetRange`: the key, then `[offset u32]` and the bytes.
//! - `Rename`: `n` bytes of key, then the new name. `Copy`: the key, then `[bytes_max u32]` and the other key.

use super::copy;
use super::databases::database_of;
use super::strings::length;
use super::{
    COMMAND_HEADER_BYTES, COMMANDS_MAX, Command, CommandError, DATABASES, Expiry, ExpiryCondition, Fields,
    KeyChange, SetCondition, SetOptions, Strings, Watched,
};
use bytes::BufMut;

const GET: u8 = 1;
const SET: u8 = 2;
const DEL: u8 = 3;
const DEL_MANY: u8 = 4;
const EXISTS: u8 = 5;
const MGET: u8 = 6;
const MSET: u8 = 7;
const INCR_BY: u8 = 8;
const APPEND: u8 = 9;
const STRLEN: u8 = 10;
const EXPIRE: u8 = 11;
const PERSIST: u8 = 12;
const TTL: u8 = 13;
const DB_SIZE: u8 = 14;
pub(super) const MANY: u8 = 15;
const WATCH: u8 = 16;
pub(super) const IF_UNCHANGED: u8 = 17;
const FLUSH: u8 = 18;
pub(super) const SCAN: u8 = 19;
pub(super) const COMMIT: u8 = 20;
const CLOCK: u8 = 21;
// The codes up to 26 are those of `scripting`. The following ones need protocol version 4.
const GET_RANGE: u8 = 27;
const SET_RANGE: u8 = 28;
const GET_AND: u8 = 29;
const RENAME: u8 = 30;
const MEMORY_USAGE: u8 = 31;
// These need protocol version 5.
pub(super) const COPY: u8 = 32;
pub(super) const HASH_BLOCKS: u8 = 33;

// Flags of SET.
const CONDITION: u8 = 0b11;
const IF_ABSENT: u8 = 1;
const IF_PRESENT: u8 = 2;
const RETURN_OLD: u8 = 1 << 2;
const EXPIRY: u8 = 0b11 << 3;
const KEEP: u8 = 1 << 3;
const IN_MS: u8 = 2 << 3;
const AT_MS: u8 = 3 << 3;
// Flags of EXPIRE and TTL.
const ABSOLUTE: u8 = 1 << 3;
// Flags of GET_AND. Without one, it deletes the key.
const THEN_PERSIST: u8 = 1;
const THEN_EXPIRE: u8 = 2;
// The flag of RENAME and COPY.
const REPLACES: u8 = 1;
// The flags of DB_SIZE, SCAN and FLUSH hold a database number. DB_SIZE and FLUSH also accept this value.
const ALL_DATABASES: u8 = 0xff;

impl<'a> Command<'a> {
    /// Decodes a command.
    #[inline]
    pub fn parse(bytes: &'a [u8]) -> Result<Self, CommandError> {
        Self::parse_plain(bytes).map_or_else(|| Self::parse_any(bytes), Ok)
    }

    /// The fast path for GET and plain SET, which are the most common commands and are parsed several times each.
    #[inline]
    fn parse_plain(bytes: &'a [u8]) -> Option<Self> {
        let [operation, 0, a, b, c, d, rest @ ..] = bytes else { return None };
        match (*operation, rest.split_at_checked(u32::from_le_bytes([*a, *b, *c, *d]) as usize)?) {
            (GET, (key, [])) => Some(Self::Get { key }),
            (SET, (key, value)) => Some(Self::Set { key, value }),
            _ => None,
        }
    }

    fn parse_any(bytes: &'a [u8]) -> Result<Self, CommandError> {
        let mut fields = Fields(bytes);
        let [operation, flags] = fields.array()?;
        let n = fields.u32()?;
        let flags_are_valid = match operation {
            SET | EXPIRE | GET_AND => true,
            RENAME | COPY => flags & !REPLACES == 0,
            TTL => flags & !ABSOLUTE == 0,
            SCAN => usize::from(flags) < DATABASES,
            DB_SIZE | FLUSH => usize::from(flags) < DATABASES || flags == ALL_DATABASES,
            _ => flags == 0,
        };
        if !flags_are_valid {
            return Err(CommandError::Options { operation, flags });
        }
        match operation {
            DEL_MANY => return Ok(Self::DelMany { keys: Strings::parse(n, fields.rest())? }),
            EXISTS => return Ok(Self::Exists { keys: Strings::parse(n, fields.rest())? }),
            MGET => return Ok(Self::MGet { keys: Strings::parse(n, fields.rest())? }),
            MSET if !n.is_multiple_of(2) => return Err(CommandError::Unpaired),
            MSET => return Ok(Self::MSet { pairs: Strings::parse(n, fields.rest())? }),
            MANY if n as usize > COMMANDS_MAX => return Err(CommandError::TooMany(n)),
            MANY => return Self::parse_many(n, fields.rest()),
            WATCH => return Ok(Self::Watch { keys: Strings::parse(n, fields.rest())? }),
            IF_UNCHANGED => return Self::parse_if_unchanged(fields.bytes(n)?, fields.rest()),
            COMMIT => return Self::parse_commit(fields.bytes(n)?, fields),
            CLOCK | GET_RANGE..=HASH_BLOCKS => {}
            GET | SET | DEL | INCR_BY | APPEND | STRLEN | EXPIRE | PERSIST | TTL | DB_SIZE | SCAN | FLUSH => {
            }
            _ => return Err(CommandError::UnknownOperation(operation)),
        }
        let key = fields.bytes(n)?;
        let command = match operation {
            SET => {
                let options = SetOptions::parse(flags, &mut fields)?;
                let value = fields.rest();
                return Ok(if options == SetOptions::default() {
                    Self::Set { key, value }
                } else {
                    Self::SetWith { key, value, options }
                });
            }
            APPEND => return Ok(Self::Append { key, value: fields.rest() }),
            SET_RANGE => return Ok(Self::SetRange { key, offset: fields.u32()?, value: fields.rest() }),
            RENAME => return Ok(Self::Rename { key, to: fields.rest(), replaces: flags == REPLACES }),
            COPY => {
                let bytes_max = fields.u32()?;
                return Ok(Self::Copy { key, to: fields.rest(), replaces: flags == REPLACES, bytes_max });
            }
            MEMORY_USAGE => Self::MemoryUsage { key },
            GET_RANGE => Self::GetRange { key, from: fields.i64()?, to: fields.i64()? },
            GET_AND => Self::GetAnd { key, then: KeyChange::parse(flags, &mut fields)? },
            INCR_BY => Self::IncrBy { key, delta: fields.i64()? },
            EXPIRE => {
                let condition = ExpiryCondition::parse(flags & !ABSOLUTE)?;
                Self::Expire { key, ms: fields.i64()?, absolute: flags & ABSOLUTE != 0, condition }
            }
            GET => Self::Get { key },
            DEL => Self::Del { key },
            STRLEN => Self::Strlen { key },
            PERSIST => Self::Persist { key },
            TTL if flags == ABSOLUTE => Self::ExpireTime { key },
            TTL => Self::Ttl { key },
            SCAN => {
                let (cursor, count) = (u64::from_le_bytes(fields.array()?), fields.u32()?);
                Self::Scan { database: flags, cursor, count, pattern: key }
            }
            _ if !key.is_empty() => return Err(CommandError::Trailing),
            CLOCK => Self::Clock,
            HASH_BLOCKS => Self::HashBlocks,
            FLUSH => Self::Flush { database: (flags != ALL_DATABASES).then_some(flags) },
            _ if flags == ALL_DATABASES => Self::DbSizes,
            _ if flags == 0 => Self::DbSize,
            _ => Self::DbSizeOf { database: flags },
        };
        fields.end()?;
        Ok(command)
    }

    fn parse_many(count: u32, bytes: &'a [u8]) -> Result<Self, CommandError> {
        let commands = Strings::parse_with(count, bytes, |command| match command {
            _ if Self::parse_plain(command).is_some() => Ok(()),
            [MANY | WATCH | IF_UNCHANGED | COMMIT | SET_RANGE..=HASH_BLOCKS, ..] => Err(CommandError::Nested),
            _ => Self::parse_any(command).map(drop),
        })?;
        Ok(Self::Many { commands })
    }

    fn parse_if_unchanged(watched: &'a [u8], many: &'a [u8]) -> Result<Self, CommandError> {
        if !watched.len().is_multiple_of(Watched::KEY_BYTES) {
            return Err(CommandError::Unpaired);
        }
        // Check before parsing, because nesting would recurse to a depth that the input controls.
        match many.first() {
            Some(&MANY) => {}
            Some(_) => return Err(CommandError::Nested),
            None => return Err(CommandError::Truncated),
        }
        match Self::parse(many)? {
            Self::Many { commands } => Ok(Self::IfUnchanged { watched, commands }),
            _ => Err(CommandError::Nested),
        }
    }

    fn parse_commit(watched: &'a [u8], mut fields: Fields<'a>) -> Result<Self, CommandError> {
        if !watched.len().is_multiple_of(Watched::KEY_BYTES) {
            return Err(CommandError::Unpaired);
        }
        let commands = Strings::parse(fields.u32()?, fields.rest())?;
        for (at, command) in commands.iter().enumerate() {
            match command.first() {
                Some(&(SET | DEL | EXPIRE | PERSIST)) => {}
                // A flush can be slow, so only the first `DATABASES` commands may be flushes.
                Some(&FLUSH) if at < DATABASES => {}
                _ => return Err(CommandError::Nested),
            }
            Self::parse(command)?;
        }
        Ok(Self::Commit { watched, commands })
    }

    /// Returns whether the command needs all replicas to be newer than release 0.1.0, which would execute it
    /// differently and diverge. That release rejects newer operations, even inside a `Many`, and has only
    /// database 0.
    pub fn is_version_gated(command: &[u8]) -> bool {
        match command {
            [WATCH | IF_UNCHANGED | FLUSH | SCAN | COMMIT | CLOCK | GET_RANGE..=HASH_BLOCKS, ..] => true,
            [TTL | DB_SIZE, flags, ..] => *flags != 0,
            [EXPIRE, flags, ..] if flags & !ABSOLUTE == ExpiryCondition::EarlierThanSome as u8 => true,
            [MANY, _, a, b, c, d, commands @ ..] => {
                Strings::parse(u32::from_le_bytes([*a, *b, *c, *d]), commands)
                    .is_ok_and(|commands| commands.iter().any(Self::is_version_gated))
            }
            [DEL_MANY | EXISTS | MGET | MSET, ..] => Command::parse(command).is_ok_and(|command| {
                command.keys().is_some_and(|keys| keys.into_iter().any(has_database_prefix))
            }),
            _ => command.get(COMMAND_HEADER_BYTES..).is_some_and(has_database_prefix),
        }
    }

    /// Returns whether the command, or one that it contains, is unknown to releases before 0.2.0.
    #[inline]
    pub fn needs_version_4(command: &[u8]) -> bool {
        let is_new = |command: &[u8]| matches!(command, [GET_RANGE..=MEMORY_USAGE, ..]);
        let many = match command {
            [IF_UNCHANGED, _, a, b, c, d, rest @ ..] => {
                rest.get(u32::from_le_bytes([*a, *b, *c, *d]) as usize..)
            }
            _ => Some(command),
        };
        match many {
            Some([MANY, _, a, b, c, d, commands @ ..]) => {
                Strings::parse(u32::from_le_bytes([*a, *b, *c, *d]), commands)
                    .is_ok_and(|commands| commands.iter().any(is_new))
            }
            _ => is_new(command),
        }
    }

    /// Returns the encoded command.
    pub fn encoded(&self) -> Result<Vec<u8>, CommandError> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes)?;
        Ok(bytes)
    }

    /// Appends the command to `out`.
    pub fn encode(&self, out: &mut impl BufMut) -> Result<(), CommandError> {
        match *self {
            Self::Get { key } => put_key(out, GET, 0, key),
            Self::Del { key } => put_key(out, DEL, 0, key),
            Self::Strlen { key } => put_key(out, STRLEN, 0, key),
            Self::Persist { key } => put_key(out, PERSIST, 0, key),
            Self::Ttl { key } => put_key(out, TTL, 0, key),
            Self::ExpireTime { key } => put_key(out, TTL, ABSOLUTE, key),
            Self::DbSize => put_key(out, DB_SIZE, 0, &[]),
            Self::DbSizeOf { database } => put_key(out, DB_SIZE, database, &[]),
            Self::DbSizes => put_key(out, DB_SIZE, ALL_DATABASES, &[]),
            Self::Flush { database } => put_key(out, FLUSH, database.unwrap_or(ALL_DATABASES), &[]),
            Self::Scan { database, cursor, count, pattern } => {
                put_key(out, SCAN, database, pattern)?;
                out.put_u64_le(cursor);
                out.put_u32_le(count);
                Ok(())
            }
            Self::DelMany { keys } => put_list(out, DEL_MANY, keys),
            Self::Exists { keys } => put_list(out, EXISTS, keys),
            Self::MGet { keys } => put_list(out, MGET, keys),
            Self::MSet { pairs } if pairs.len() % 2 != 0 => Err(CommandError::Unpaired),
            Self::MSet { pairs } => put_list(out, MSET, pairs),
            Self::Many { commands } => put_list(out, MANY, commands),
            Self::Watch { keys } => put_list(out, WATCH, keys),
            Self::IfUnchanged { watched, commands } => {
                put_key(out, IF_UNCHANGED, 0, watched)?;
                put_list(out, MANY, commands)
            }
            Self::Commit { watched, commands } => {
                put_key(out, COMMIT, 0, watched)?;
                out.put_u32_le(
                    u32::try_from(commands.len()).map_err(|_| CommandError::TooLong(commands.len()))?,
                );
                commands.encode(out)
            }
            Self::Clock => put_key(out, CLOCK, 0, &[]),
            Self::Set { key, value } => {
                put_key(out, SET, 0, key)?;
                copy::append(out, value);
                Ok(())
            }
            Self::SetWith { key, value, options } => {
                let (flags, ms) = options.flags();
                put_key(out, SET, flags, key)?;
                if let Some(ms) = ms {
                    out.put_i64_le(ms);
                }
                copy::append(out, value);
                Ok(())
            }
            Self::Append { key, value } => {
                put_key(out, APPEND, 0, key)?;
                copy::append(out, value);
                Ok(())
            }
            Self::GetRange { key, from, to } => {
                put_key(out, GET_RANGE, 0, key)?;
                out.put_i64_le(from);
                out.put_i64_le(to);
                Ok(())
            }
            Self::SetRange { key, offset, value } => {
                put_key(out, SET_RANGE, 0, key)?;
                out.put_u32_le(offset);
                copy::append(out, value);
                Ok(())
            }
            Self::GetAnd { key, then: KeyChange::Delete } => put_key(out, GET_AND, 0, key),
            Self::GetAnd { key, then: KeyChange::Persist } => put_key(out, GET_AND, THEN_PERSIST, key),
            Self::GetAnd { key, then: KeyChange::Expire { ms, absolute } } => {
                put_key(out, GET_AND, THEN_EXPIRE | if absolute { ABSOLUTE } else { 0 }, key)?;
                out.put_i64_le(ms);
                Ok(())
            }
            Self::Rename { key, to, replaces } => {
                put_key(out, RENAME, if replaces { REPLACES } else { 0 }, key)?;
                out.put_slice(to);
                Ok(())
            }
            Self::Copy { key, to, replaces, bytes_max } => {
                put_key(out, COPY, if replaces { REPLACES } else { 0 }, key)?;
                out.put_u32_le(bytes_max);
                out.put_slice(to);
                Ok(())
            }
            Self::HashBlocks => put_key(out, HASH_BLOCKS, 0, &[]),
            Self::MemoryUsage { key } => put_key(out, MEMORY_USAGE, 0, key),
            Self::IncrBy { key, delta } => {
                put_key(out, INCR_BY, 0, key)?;
                out.put_i64_le(delta);
                Ok(())
            }
            Self::Expire { key, ms, absolute, condition } => {
                let flags = condition.map_or(0, |condition| condition as u8);
                put_key(out, EXPIRE, flags | if absolute { ABSOLUTE } else { 0 }, key)?;
                out.put_i64_le(ms);
                Ok(())
            }
        }
    }
}

fn has_database_prefix(name: &[u8]) -> bool {
    database_of(name).0 != 0
}

fn put_key(out: &mut impl BufMut, operation: u8, flags: u8, key: &[u8]) -> Result<(), CommandError> {
    let key_bytes = length(key)?;
    let [a, b, c, d] = key_bytes.to_le_bytes();
    out.put_slice(&[operation, flags, a, b, c, d]);
    out.put_slice(key);
    Ok(())
}

fn put_list(out: &mut impl BufMut, operation: u8, strings: Strings<'_>) -> Result<(), CommandError> {
    let count = u32::try_from(strings.len()).map_err(|_| CommandError::TooLong(strings.len()))?;
    out.put_u8(operation);
    out.put_u8(0);
    out.put_u32_le(count);
    strings.encode(out)
}

impl SetOptions {
    fn parse(flags: u8, fields: &mut Fields<'_>) -> Result<Self, CommandError> {
        let unknown = CommandError::Options { operation: SET, flags };
        if flags & !(CONDITION | RETURN_OLD | EXPIRY) != 0 {
            return Err(unknown);
        }
        Ok(Self {
            condition: match flags & CONDITION {
                0 => None,
                IF_ABSENT => Some(SetCondition::Absent),
                IF_PRESENT => Some(SetCondition::Present),
                _ => return Err(unknown),
            },
            expiry: match flags & EXPIRY {
                KEEP => Expiry::Keep,
                IN_MS => Expiry::In(fields.i64()?),
                AT_MS => Expiry::At(fields.i64()?),
                _ => Expiry::Never,
            },
            return_old: flags & RETURN_OLD != 0,
        })
    }

    /// Returns the flags and the expiry time, if any.
    fn flags(self) -> (u8, Option<i64>) {
        let condition = match self.condition {
            None => 0,
            Some(SetCondition::Absent) => IF_ABSENT,
            Some(SetCondition::Present) => IF_PRESENT,
        };
        let (expiry, ms) = match self.expiry {
            Expiry::Never => (0, None),
            Expiry::Keep => (KEEP, None),
            Expiry::In(ms) => (IN_MS, Some(ms)),
            Expiry::At(ms) => (AT_MS, Some(ms)),
        };
        (condition | expiry | if self.return_old { RETURN_OLD } else { 0 }, ms)
    }
}

impl KeyChange {
    fn parse(flags: u8, fields: &mut Fields<'_>) -> Result<Self, CommandError> {
        match flags {
            0 => Ok(Self::Delete),
            THEN_PERSIST => Ok(Self::Persist),
            _ if flags & !ABSOLUTE == THEN_EXPIRE => {
                Ok(Self::Expire { ms: fields.i64()?, absolute: flags & ABSOLUTE != 0 })
            }
            _ => Err(CommandError::Options { operation: GET_AND, flags }),
        }
    }
}

impl ExpiryCondition {
    fn parse(flags: u8) -> Result<Option<Self>, CommandError> {
        Ok(Some(match flags {
            0 => return Ok(None),
            1 => Self::None,
            2 => Self::Some,
            3 => Self::Later,
            4 => Self::Earlier,
            5 => Self::EarlierThanSome,
            _ => return Err(CommandError::Options { operation: EXPIRE, flags }),
        }))
    }
}
