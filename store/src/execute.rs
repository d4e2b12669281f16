//! Executes commands against the store.

use super::outcome::{Results, SHORT_ENTRY_BYTES, Values};
use super::{
    COMMAND_HEADER_BYTES, Command, DATABASES, Expiry, ExpiryCondition, Failure, KeyChange, KvStore, Outcome,
    PAIR_MEMORY_BYTES, SetCondition, SetOptions, Strings, VALUE_BYTES_MAX,
};

/// The longest result of a read: two values of maximum length, plus framing.
pub const READ_RESULT_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX + 32 * 1024;
/// The longest result of a write. It is cached to answer retries, and must fit one datagram. A command that
/// would return more is not executed.
pub const WRITE_RESULT_BYTES_MAX: usize = 1024;
/// The most commands in a compound write. Their short results are guaranteed to fit [`WRITE_RESULT_BYTES_MAX`].
pub const SHORT_COMMANDS_MAX: usize = (WRITE_RESULT_BYTES_MAX - 1) / SHORT_ENTRY_BYTES;

impl KvStore {
    /// Applies a command and appends its result to `result`.
    pub fn apply(&mut self, command: &[u8], result: &mut Vec<u8>) {
        match Command::parse(command) {
            Ok(Command::Many { commands }) => self.apply_many(commands, result),
            Ok(Command::IfUnchanged { watched, .. } | Command::Commit { watched, .. })
                if self.watches.have_changed(watched) =>
            {
                Outcome::Absent.encode(result);
            }
            // Check the size limit up front, so that the transaction cannot fail halfway. The client has
            // validated the commands, but cannot know the store's size.
            Ok(Command::IfUnchanged { commands, .. } | Command::Commit { commands, .. })
                if self.lacks_room(commands) =>
            {
                Outcome::Failure(Failure::OutOfMemory).encode(result);
            }
            Ok(Command::IfUnchanged { commands, .. }) => self.apply_many(commands, result),
            Ok(Command::Commit { commands, .. }) => {
                let start = result.len();
                for command in commands.iter() {
                    self.sweep_expired();
                    self.apply(command, result);
                    result.truncate(start);
                }
                Outcome::Done.encode(result);
            }
            Ok(command) => self.apply_one(&command, WRITE_RESULT_BYTES_MAX, result),
            Err(_) => self.apply_scripting(command, result),
        }
    }

    /// Returns whether the commands could exceed the store's size limit, assuming that overwriting frees no space.
    fn lacks_room(&self, commands: Strings<'_>) -> bool {
        let growing =
            commands.iter().filter(|command| Command::parse(command).is_ok_and(|command| command.grows()));
        // Use upper bounds: a command stores fewer bytes than its own length, and at most one key-value pair
        // per `COMMAND_HEADER_BYTES` of that length.
        let bytes: usize = growing.map(<[u8]>::len).sum();
        bytes > 0 && self.is_full(bytes, bytes / COMMAND_HEADER_BYTES)
    }

    /// Applies the commands in order. Each must leave space in `result` for a short result of every later
    /// command, so that no command executes without room for its result.
    fn apply_many(&mut self, commands: Strings<'_>, result: &mut Vec<u8>) {
        let mut remaining = commands.len();
        if remaining > SHORT_COMMANDS_MAX {
            return Outcome::Failure(Failure::ResultTooLong).encode(result);
        }
        let mut results = Results::new(result);
        for command in commands.iter() {
            remaining -= 1;
            self.sweep_expired();
            let bytes_max = WRITE_RESULT_BYTES_MAX - remaining * SHORT_ENTRY_BYTES;
            results.push(|result| match Command::parse(command) {
                Ok(command) => self.apply_one(&command, bytes_max, result),
                Err(_) => Outcome::Invalid.encode(result),
            });
        }
    }

    /// Appends the result of one command; `bytes_max` bounds all of `result`.
    fn apply_one(&mut self, command: &Command<'_>, bytes_max: usize, result: &mut Vec<u8>) {
        if command.is_read() {
            self.execute_read(command, self.clock_ms(), bytes_max, result);
        } else {
            self.execute_write(command, bytes_max, result);
        }
    }

    /// Executes a command that changes nothing ([`Command::is_read`]); any other is answered as invalid.
    pub fn read(&self, command: &[u8], result: &mut Vec<u8>) {
        self.read_at(command, self.clock_ms(), result);
    }

    /// Like [`Self::read`], but computes remaining TTLs relative to `time_ms`. Whether a key has expired
    /// still depends on the store's clock, which only ops advance.
    pub(super) fn read_at(&self, command: &[u8], time_ms: u64, result: &mut Vec<u8>) {
        match Command::parse(command) {
            Ok(Command::IfUnchanged { watched, .. }) if self.watches.have_changed(watched) => {
                Outcome::Absent.encode(result);
            }
            Ok(Command::Many { commands } | Command::IfUnchanged { commands, .. }) => {
                let mut results = Results::new(result);
                for command in commands.iter() {
                    results.push(|result| self.read_at(command, time_ms, result));
                }
            }
            Ok(command) => self.execute_read(&command, time_ms, READ_RESULT_BYTES_MAX, result),
            Err(_) => self.read_scripting(command).encode(result),
        }
    }

    /// Appends the result of a read; `bytes_max` bounds all of `result`.
    fn execute_read(&self, command: &Command<'_>, time_ms: u64, bytes_max: usize, result: &mut Vec<u8>) {
        let integer = |number: usize| Outcome::Integer(number as i64);
        let fits = |bytes: usize| result.len() + 1 + bytes <= bytes_max;
        let expiry = |key, since_ms| match self.get(key).map(|pair| pair.deadline_ms) {
            None => Outcome::Integer(-2),
            Some(None) => Outcome::Integer(-1),
            Some(Some(at)) => Outcome::Integer(at.saturating_sub(since_ms) as i64),
        };
        let outcome = match *command {
            Command::Get { key } => match self.get(key) {
                Some(pair) if fits(pair.value.len()) => Outcome::Value(&pair.value),
                Some(_) => Outcome::Failure(Failure::ResultTooLong),
                None => Outcome::Absent,
            },
            Command::GetRange { key, from, to } => {
                match range(self.get(key).map_or(&[], |pair| &pair.value), from, to) {
                    bytes if fits(bytes.len()) => Outcome::Value(bytes),
                    _ => Outcome::Failure(Failure::ResultTooLong),
                }
            }
            Command::MGet { keys } => {
                let values = || keys.iter().map(|key| self.get(key).map(|pair| &*pair.value));
                // Check the size before encoding, because a key may be repeated many times.
                if fits(values().map(|value| 4 + value.map_or(0, <[u8]>::len)).sum()) {
                    return Values::encode(values(), result);
                }
                Outcome::Failure(Failure::ResultTooLong)
            }
            Command::Exists { keys } => integer(keys.iter().filter(|key| self.get(key).is_some()).count()),
            Command::Strlen { key } => integer(self.get(key).map_or(0, |pair| pair.value.len())),
            Command::MemoryUsage { key } => self.get(key).map_or(Outcome::Absent, |pair| {
                integer(key.len() + pair.value.len() + PAIR_MEMORY_BYTES as usize)
            }),
            Command::Ttl { key } => expiry(key, time_ms),
            Command::ExpireTime { key } => expiry(key, 0),
            Command::Clock => Outcome::Integer(self.clock_ms() as i64),
            Command::DbSize => integer(self.size_of(0).0),
            Command::DbSizeOf { database } => integer(self.size_of(database).0),
            Command::DbSizes if !fits(DATABASES * (4 + 16)) => Outcome::Failure(Failure::ResultTooLong),
            Command::DbSizes => {
                let sizes = (0..DATABASES as u8).map(|database| {
                    let (keys, expiring) = self.size_of(database);
                    [keys, expiring].map(|count| (count as u64).to_le_bytes()).concat()
                });
                let sizes: Vec<_> = sizes.collect();
                return Values::encode(sizes.iter().map(|size| Some(&size[..])), result);
            }
            Command::Scan { database, cursor, count, pattern } => {
                let available = bytes_max.saturating_sub(result.len());
                return match self.scan(database, cursor, count, pattern, available) {
                    Ok((next, keys)) => {
                        let next = next.to_le_bytes();
                        let values = std::iter::once(&next[..]).chain(keys).map(Some);
                        Values::encode(values, result);
                    }
                    Err(failure) => Outcome::Failure(failure).encode(result),
                };
            }
            _ => Outcome::Invalid,
        };
        outcome.encode(result);
    }

    fn execute_write(&mut self, command: &Command<'_>, bytes_max: usize, result: &mut Vec<u8>) {
        let integer = |number: usize| Ok(Outcome::Integer(number as i64));
        let outcome = match *command {
            Command::Set { key, value } => self.put(key, value, None).map(|()| Outcome::Done),
            Command::SetWith { key, value, options } => {
                return self.set_with(key, value, options, bytes_max, result);
            }
            Command::Del { key } => Ok(if self.remove(key) { Outcome::Done } else { Outcome::Absent }),
            Command::DelMany { keys } => integer(keys.iter().filter(|key| self.remove(key)).count()),
            Command::MSet { pairs } => {
                let bytes = pairs.iter().map(<[u8]>::len).sum();
                if pairs.pairs().any(|(_, value)| value.len() > VALUE_BYTES_MAX) {
                    Err(Failure::ValueTooLong)
                } else if self.is_full(bytes, pairs.len() / 2) {
                    Err(Failure::OutOfMemory)
                } else {
                    pairs.pairs().for_each(|(key, value)| self.set(key, value, None));
                    Ok(Outcome::Done)
                }
            }
            Command::IncrBy { key, delta } => self.incr_by(key, delta).map(Outcome::Integer),
            Command::Append { key, value } => self.append(key, value).map(Outcome::Integer),
            Command::SetRange { key, offset, value } => {
                self.set_range(key, offset as usize, value).map(Outcome::Integer)
            }
            Command::Rename { key, to, replaces } => self.rename(key, to, replaces),
            Command::Copy { key, to, replaces, bytes_max } => {
                self.copy(key, to, replaces, bytes_max as usize)
            }
            Command::HashBlocks => {
                self.hash_blocks();
                Ok(Outcome::Done)
            }
            Command::GetAnd { key, then } => return self.get_and(key, then, bytes_max, result),
            Command::Expire { key, ms, absolute, condition } => {
                self.expire(key, ms, absolute, condition).map(|done| Outcome::Integer(done.into()))
            }
            Command::Persist { key } => Ok(Outcome::Integer(self.persist(key).into())),
            Command::Flush { database } => {
                self.flush(database);
                Ok(Outcome::Done)
            }
            Command::Watch { keys } => Ok(Outcome::Integer(self.watches.watch(keys.iter()) as i64)),
            _ => Ok(Outcome::Invalid),
        };
        outcome.unwrap_or_else(Outcome::Failure).encode(result);
    }

    fn check_room(&self, key: &[u8], value_bytes: usize) -> Result<(), Failure> {
        if value_bytes > VALUE_BYTES_MAX {
            return Err(Failure::ValueTooLong);
        }
        if self.is_full(key.len() + value_bytes, 1) {
            return Err(Failure::OutOfMemory);
        }
        Ok(())
    }

    /// Stores a pair after checking the size limits. A deadline in the past removes the key.
    fn put(&mut self, key: &[u8], value: &[u8], deadline_ms: Option<u64>) -> Result<(), Failure> {
        self.check_room(key, value.len())?;
        if deadline_ms.is_some_and(|at| at <= self.clock_ms()) {
            self.remove(key);
        } else {
            self.set(key, value, deadline_ms);
        }
        Ok(())
    }

    fn set_with(
        &mut self,
        key: &[u8],
        value: &[u8],
        options: SetOptions,
        bytes_max: usize,
        result: &mut Vec<u8>,
    ) {
        let SetOptions { condition, expiry, return_old } = options;
        let old = self.get(key);
        let outcome = match old {
            Some(pair) if return_old && result.len() + 1 + pair.value.len() > bytes_max => {
                return Outcome::Failure(Failure::ResultTooLong).encode(result);
            }
            Some(pair) if return_old => Outcome::Value(&pair.value),
            _ if return_old => Outcome::Absent,
            _ => Outcome::Done,
        };
        // Encode the old value before it is overwritten. A failure replaces this result.
        let start = result.len();
        outcome.encode(result);
        let condition_holds = match condition {
            None => true,
            Some(SetCondition::Absent) => old.is_none(),
            Some(SetCondition::Present) => old.is_some(),
        };
        let done = if condition_holds {
            let deadline_ms = match expiry {
                Expiry::Never => Ok(None),
                Expiry::Keep => Ok(old.and_then(|pair| pair.deadline_ms)),
                Expiry::In(ms) => self.deadline(ms, false).map(Some),
                Expiry::At(ms) => self.deadline(ms, true).map(Some),
            };
            deadline_ms.and_then(|deadline_ms| self.put(key, value, deadline_ms)).map_err(Outcome::Failure)
        } else if return_old {
            Ok(())
        } else {
            Err(Outcome::Absent)
        };
        if let Err(failure) = done {
            result.truncate(start);
            failure.encode(result);
        }
    }

    fn get_and(&mut self, key: &[u8], then: KeyChange, bytes_max: usize, result: &mut Vec<u8>) {
        let is_failure = |result: &[u8]| matches!(Outcome::parse(result), Ok(Outcome::Failure(_)));
        let start = result.len();
        self.execute_read(&Command::Get { key }, 0, bytes_max, result);
        let end = result.len();
        if !is_failure(&result[start..]) {
            self.execute_write(&then.of(key), usize::MAX, result);
            // Keep the value, unless the change has failed.
            result.drain(if is_failure(&result[end..]) { start..end } else { end..result.len() });
        }
    }

    fn rename(&mut self, key: &[u8], to: &[u8], replaces: bool) -> Result<Outcome<'static>, Failure> {
        let pair = self.get(key).cloned().ok_or(Failure::NoSuchKey)?;
        if !replaces && self.get(to).is_some() {
            return Ok(Outcome::Absent);
        }
        if key != to {
            self.check_room(to, 0)?;
            self.remove(key);
            self.set_shared(key, to, pair);
        }
        Ok(Outcome::Done)
    }

    fn copy(
        &mut self,
        key: &[u8],
        to: &[u8],
        replaces: bool,
        bytes_max: usize,
    ) -> Result<Outcome<'static>, Failure> {
        let Some(pair) = self.get(key).filter(|_| replaces || self.get(to).is_none()).cloned() else {
            return Ok(Outcome::Absent);
        };
        if pair.value.len() > bytes_max {
            return Err(Failure::ValueTooLong);
        }
        self.check_room(to, pair.value.len())?;
        self.set_shared(key, to, pair);
        Ok(Outcome::Done)
    }

    /// Converts a time into an absolute deadline. Times before the Unix epoch are clamped, and still lie in the past.
    fn deadline(&self, ms: i64, absolute: bool) -> Result<u64, Failure> {
        let base = if absolute { 0 } else { self.clock_ms() as i64 };
        base.checked_add(ms).map(|at| at.max(1) as u64).ok_or(Failure::Expiry)
    }

    fn expire(
        &mut self,
        key: &[u8],
        ms: i64,
        absolute: bool,
        condition: Option<ExpiryCondition>,
    ) -> Result<bool, Failure> {
        let at = self.deadline(ms, absolute)?;
        let Some(pair) = self.get(key) else { return Ok(false) };
        let condition_holds = match (condition, pair.deadline_ms) {
            (None, _) => true,
            (Some(ExpiryCondition::None), old) => old.is_none(),
            (Some(ExpiryCondition::Some), old) => old.is_some(),
            (Some(ExpiryCondition::Later), old) => old.is_some_and(|old| at > old),
            (Some(ExpiryCondition::Earlier), old) => old.is_none_or(|old| at < old),
            (Some(ExpiryCondition::EarlierThanSome), old) => old.is_some_and(|old| at < old),
        };
        if condition_holds {
            self.set_deadline(key, Some(at));
        }
        Ok(condition_holds)
    }

    fn persist(&mut self, key: &[u8]) -> bool {
        let had_deadline = self.get(key).is_some_and(|pair| pair.deadline_ms.is_some());
        if had_deadline {
            self.set_deadline(key, None);
        }
        had_deadline
    }

    /// Changes an existing key's deadline. A deadline in the past removes the key.
    fn set_deadline(&mut self, key: &[u8], deadline_ms: Option<u64>) {
        if deadline_ms.is_some_and(|at| at <= self.clock_ms()) {
            self.remove(key);
        } else {
            self.update_deadline(key, deadline_ms);
        }
    }

    fn incr_by(&mut self, key: &[u8], delta: i64) -> Result<i64, Failure> {
        let old = self.get(key);
        let number = old.map_or(Some(0), |pair| integer(&pair.value)).ok_or(Failure::NotAnInteger)?;
        let sum = number.checked_add(delta).ok_or(Failure::Overflow)?;
        let deadline_ms = old.and_then(|pair| pair.deadline_ms);
        self.put(key, sum.to_string().as_bytes(), deadline_ms)?;
        Ok(sum)
    }

    fn append(&mut self, key: &[u8], suffix: &[u8]) -> Result<i64, Failure> {
        self.set_range(key, self.get(key).map_or(0, |pair| pair.value.len()), suffix)
    }

    fn set_range(&mut self, key: &[u8], offset: usize, bytes: &[u8]) -> Result<i64, Failure> {
        let old_length = self.get(key).map(|pair| pair.value.len());
        if offset > old_length.unwrap_or(0) {
            return Err(Failure::OffsetBeyondEnd);
        }
        let length = old_length.unwrap_or(0).max(offset + bytes.len());
        self.check_room(key, length)?;
        match old_length {
            Some(_) => self.patch(key, offset, bytes),
            None => self.set(key, bytes, None),
        }
        Ok(length as i64)
    }
}

/// Returns the bytes that GETRANGE does. Negative indexes count from the end. A range that ends before the start of the value yields the first byte, as in
/// Redis 8.8. Some versions of Redis return nothing.
pub fn range(value: &[u8], from: i64, to: i64) -> &[u8] {
    let length = value.len() as i64;
    if from < 0 && to < 0 && from > to {
        return &[];
    }
    let [from, last] =
        [from, to].map(|at| if at < 0 { (length + at).max(0) } else { at.min(length) } as usize);
    value.get(from..value.len().min(last + 1)).unwrap_or_default()
}

/// Parses an integer as Redis does: no plus sign, leading zeros or spaces.
pub fn integer(bytes: &[u8]) -> Option<i64> {
    let digits = bytes.strip_prefix(b"-").unwrap_or(bytes);
    let plain = match digits {
        [b'0'] => bytes.len() == 1,
        [b'1'..=b'9', rest @ ..] => rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    if plain { std::str::from_utf8(bytes).ok()?.parse().ok() } else { None }
}
