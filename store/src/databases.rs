//! The sixteen databases that Redis clients choose from (SELECT).
//!
//! All of them are one store. A key of database 0 is what its client calls it; any other has a mark and the number of its database in
//! front, which nobody meets by chance.

use std::borrow::Cow;

/// Databases, from 0 on.
pub const DATABASES: usize = 16;
const MARK: [u8; 7] = *b"\xff\0db\xb1\x0e\xd7";

/// What the store calls a key of a database.
pub fn name_in(database: u8, key: &[u8]) -> Cow<'_, [u8]> {
    match database {
        0 => Cow::Borrowed(key),
        _ => Cow::Owned([&MARK, &[database][..], key].concat()),
    }
}

/// Whoever watches this name watches which keys a database has.
pub fn name_of(database: u8) -> [u8; 8] {
    std::array::from_fn(|at| MARK.get(at).copied().unwrap_or(0x80 | database))
}

/// The database of what the store calls a key, and what its client calls it.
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
    fn a_key_is_found_in_its_database() {
        for key in [&b""[..], b"k", b"\xff\0db", &MARK, b"\xff\0db\xb1\x0e\xd7\x10k"] {
            for database in 0..DATABASES as u8 {
                assert_eq!(database_of(&name_in(database, key)), (database, key));
            }
        }
    }
}
