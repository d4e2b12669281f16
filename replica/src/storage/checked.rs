//! Small JSON files that are believed whole or not at all: written whole, synced, renamed into place, with a checksum. A view
//! with one digit wrong would let the replica vote twice.

use std::ops::RangeInclusive;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::StorageError;
use super::files::{Files, read_if_there, write_whole};

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Contents<T> {
    schema: u32,
    state: T,
    /// CRC-32C of `state` as compact JSON.
    crc32c: u32,
}

fn checksum(state: &impl Serialize) -> u32 {
    crc32c::crc32c(&serde_json::to_vec(state).expect("numbers and words"))
}

/// What is in the file, if there is one.
pub(super) fn read<T>(files: &dyn Files, name: &str, schema: u32) -> Result<Option<T>, StorageError>
where
    T: Serialize + DeserializeOwned,
{
    read_one_of(files, name, schema..=schema)
}

/// The same where there is more than one way to write it.
pub(super) fn read_one_of<T>(
    files: &dyn Files,
    name: &str,
    schemas: RangeInclusive<u32>,
) -> Result<Option<T>, StorageError>
where
    T: Serialize + DeserializeOwned,
{
    let Some(bytes) = read_if_there(files, name)? else { return Ok(None) };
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

/// On disk when it returns.
pub(super) fn write<T: Serialize>(
    files: &dyn Files,
    name: &str,
    schema: u32,
    state: &T,
) -> Result<(), StorageError> {
    let contents = Contents { schema, crc32c: checksum(state), state };
    let bytes = serde_json::to_vec_pretty(&contents).expect("numbers and words");
    write_whole(files, name, &[&bytes]).map(drop)
}
