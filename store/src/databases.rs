//! The sixteen databases that Redis clients choose from (SELECT).
//!
//! All databases share one key namespace. Keys of database 0 are stored unchanged. Other keys are prefixed
//! with a marker that real keys are unlikely to start with, and the database number.

use std::borrow::Cow;

/// The number of databases.
pub const DATABASES: usize = 16;
const MARK: [u8; 7] = *b"\xff\0db\xb1\x0e\xd7";

/// Returns the stored name of `key` in `database`.
pub fn prefixed_key(database: u8, key: &[u8]) -> Cow<'_, [u8]> {
    match database {
        0 => Cow::Borrowed(key),
        _ => Cow::Owned([&MARK, &[database][..], key].concat()),
    }
}

/// Returns the pseudo-key that is watched to detect changes to a database's set of keys.
pub fn keyspace_watch_name(database: u8) -> [u8; 8] {
    std::array::from_fn(|at| MARK.get(at).copied().unwrap_or(0x80 | database))
}

/// Splits a stored name into its database and the client's key.
pub fn database_of(name: &[u8]) -> (u8, &[u8]) {
    match name.strip_prefix(&MARK) {
        Some([database @ 1..=15, key @ ..]) => (*database, key),
        _ => (0, name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn database_prefix_round_trips() {
        for key in [&b""[..], b"k", b"\xff\0db", &MARK, b"\xff\0db\xb1\x0e\xd7\x10k"] {
            for database in 0..DATABASES as u8 {
                assert_eq!(database_of(&prefixed_key(database, key)), (database, key));
            }
        }
    }
}
