//! SELECT: what a request means in the database that its connection uses.

use std::borrow::Cow;

use super::outcome::Refusal;
use crate::store::databases::name_in;
use crate::store::{Command, DATABASES, integer};

const OUT_OF_RANGE: Refusal = Refusal::Plain("ERR DB index is out of range");

/// The arguments of a request, with keys as the store names them.
pub enum Words<'a> {
    /// As the client has them.
    Plain(&'a [&'a [u8]]),
    /// Of another database than 0.
    Named(Vec<Cow<'a, [u8]>>),
}

impl<'a> Words<'a> {
    /// Names the keys among the arguments of a command.
    pub fn new(database: u8, keys: Keys, rest: &'a [&'a [u8]]) -> Self {
        if database == 0 {
            return Self::Plain(rest);
        }
        let named = rest.iter().enumerate();
        let named =
            named.map(|(at, word)| if keys.has(at) { name_in(database, word) } else { Cow::Borrowed(*word) });
        Self::Named(named.collect())
    }

    /// The arguments.
    pub fn get(&self) -> Cow<'_, [&[u8]]> {
        match self {
            Self::Plain(rest) => Cow::Borrowed(rest),
            Self::Named(rest) => Cow::Owned(rest.iter().map(AsRef::as_ref).collect()),
        }
    }
}

/// A command that is about all keys, for those of a database.
pub fn in_database(database: u8, command: Command<'_>) -> Command<'_> {
    match command {
        Command::DbSize if database > 0 => Command::DbSizeOf { database },
        Command::Scan { cursor, count, pattern, .. } => Command::Scan { database, cursor, count, pattern },
        Command::Flush { database: Some(_) } => Command::Flush { database: Some(database) },
        command => command,
    }
}

/// The database that SELECT names.
pub fn chosen(number: &[u8]) -> Result<u8, Refusal> {
    let number = integer(number).ok_or(super::options::NOT_AN_INTEGER)?;
    u8::try_from(number).ok().filter(|number| usize::from(*number) < DATABASES).ok_or(OUT_OF_RANGE)
}

/// Which arguments are keys.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Keys {
    No,
    First,
    Second,
    Two,
    All,
    /// Each has its value behind it.
    Pairs,
}

impl Keys {
    /// Whether the argument at this place is one.
    pub fn has(self, at: usize) -> bool {
        match self {
            Self::No => false,
            Self::First => at == 0,
            Self::Second => at == 1,
            Self::Two => at < 2,
            Self::All => true,
            Self::Pairs => at.is_multiple_of(2),
        }
    }
}
