//! Small JSON files that are checksummed and replaced atomically. One wrong digit in a stored view could let
//! a replica vote twice.

use std::ops::RangeInclusive;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::files::{Files, read_if_exists};
use super::{StorageError, ballast};

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Contents<T> {
    schema: u32,
    state: T,
    /// CRC-32C of `state` as compact JSON.
    crc32c: u32,
}

fn checksum(state: &impl Serialize) -> u32 {
    crc32c::crc32c(&serde_json::to_vec(state).expect("metadata serialises"))
}

/// Reads and verifies a file. Returns `None` if it does not exist.
pub(super) fn read<T>(files: &dyn Files, name: &str, schema: u32) -> Result<Option<T>, StorageError>
where
    T: Serialize + DeserializeOwned,
{
    read_one_of(files, name, schema..=schema)
}

/// Like [`read`], but accepts a range of schema versions.
pub(super) fn read_one_of<T>(
    files: &dyn Files,
    name: &str,
    schemas: RangeInclusive<u32>,
) -> Result<Option<T>, StorageError>
where
    T: Serialize + DeserializeOwned,
{
    let Some(bytes) = read_if_exists(files, name)? else { return Ok(None) };
    let damaged = |reason| StorageError::Damaged { path: files.path(name), offset: 0, reason };
    let contents: Contents<T> = serde_json::from_slice(&bytes).map_err(|e| damaged(e.to_string()))?;
    if !schemas.contains(&contents.schema) {
        return Err(damaged(format!("unsupported schema {}, expected {}", contents.schema, schemas.end())));
    }
    if contents.crc32c != checksum(&contents.state) {
        return Err(damaged("checksum mismatch".into()));
    }
    Ok(Some(contents.state))
}

/// Replaces a file atomically and durably.
pub(super) fn write<T: Serialize>(
    files: &dyn Files,
    name: &str,
    schema: u32,
    state: &T,
) -> Result<(), StorageError> {
    let contents = Contents { schema, crc32c: checksum(state), state };
    let bytes = serde_json::to_vec_pretty(&contents).expect("metadata serialises");
    ballast::write_json(files, name, &bytes)
}
