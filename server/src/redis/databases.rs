//! Maps requests to the database that the connection chose with SELECT.

use std::borrow::Cow;

use super::outcome::Refusal;
use crate::store::databases::prefixed_key;
use crate::store::{Command, DATABASES, integer};

const OUT_OF_RANGE: Refusal = Refusal::Plain("ERR DB index is out of range");

/// A request's arguments, with the database prefix added to its keys.
pub(crate) enum PrefixedArgs<'a> {
    /// Database 0 has no prefix.
    Plain(&'a [&'a [u8]]),
    Prefixed(Vec<Cow<'a, [u8]>>),
}

impl<'a> PrefixedArgs<'a> {
    pub(crate) fn new(database: u8, keys: KeyPositions, args: &'a [&'a [u8]]) -> Self {
        if database == 0 {
            return Self::Plain(args);
        }
        let prefixed = args.iter().enumerate();
        let prefixed =
            prefixed.map(
                |(index, arg)| {
                    if keys.is_key(index) { prefixed_key(database, arg) } else { Cow::Borrowed(*arg) }
                },
            );
        Self::Prefixed(prefixed.collect())
    }

    pub(crate) fn get(&self) -> Cow<'_, [&[u8]]> {
        match self {
            Self::Plain(args) => Cow::Borrowed(args),
            Self::Prefixed(args) => Cow::Owned(args.iter().map(AsRef::as_ref).collect()),
        }
    }
}

/// Restricts a command on the whole keyspace to `database`.
pub(crate) fn in_database(database: u8, command: Command<'_>) -> Command<'_> {
    match command {
        Command::DbSize if database > 0 => Command::DbSizeOf { database },
        Command::Scan { cursor, count, pattern, .. } => Command::Scan { database, cursor, count, pattern },
        Command::Flush { database: Some(_) } => Command::Flush { database: Some(database) },
        command => command,
    }
}

/// Parses a database index.
pub(crate) fn parse_database(number: &[u8]) -> Result<u8, Refusal> {
    let number = integer(number).ok_or(super::options::NOT_AN_INTEGER)?;
    u8::try_from(number).ok().filter(|number| usize::from(*number) < DATABASES).ok_or(OUT_OF_RANGE)
}

/// Which arguments are keys.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyPositions {
    No,
    First,
    Second,
    FirstTwo,
    All,
    /// Keys and values alternate.
    Pairs,
}

impl KeyPositions {
    pub(crate) fn is_key(self, index: usize) -> bool {
        match self {
            Self::No => false,
            Self::First => index == 0,
            Self::Second => index == 1,
            Self::FirstTwo => index < 2,
            Self::All => true,
            Self::Pairs => index.is_multiple_of(2),
        }
    }
}
