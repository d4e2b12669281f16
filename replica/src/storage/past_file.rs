//! `past.json` and `starts.json`: which lives the directory has had, and in which the others were met last (D7). Releases before it leave it as it
//! is.

use super::files::Files;
use super::{Persisted, StorageError, checked};
use crate::core::identity::{Entropy, Starts};
use crate::core::{Past, is_replacement};

/// Its name.
pub(super) const FILE: &str = "past.json";
pub(super) const STARTS_FILE: &str = "starts.json";

const SCHEMA: u32 = 1;

/// What is there so far.
pub(super) fn read(files: &dyn Files) -> Result<Past, StorageError> {
    let Some(mut past) = checked::read::<Past>(files, FILE, SCHEMA)? else { return Ok(Past::default()) };
    past.starts = checked::read(files, STARTS_FILE, SCHEMA)?.unwrap_or_default();
    Ok(past)
}

/// Adds the life that begins now: on disk when it returns. `before` is the incarnation of the life before, 0 for the first one.
pub(super) fn begin_life(
    files: &dyn Files,
    mut past: Past,
    before: u32,
    now: &Persisted,
    entropy: Entropy,
) -> Result<Past, StorageError> {
    // A replacement that crashed before it wrote this file has not recorded its loss yet (D9).
    let before = if is_replacement(now.born) && past == Past::default() { 0 } else { before };
    if before == 0 && is_replacement(now.born) {
        // Of a start that came to nothing.
        past = Past::default();
        past.lose_log();
    }
    past.begin_life(before, now.incarnation);
    past.starts.begin(entropy);
    write(files, &past)?;
    Ok(past)
}

pub(super) fn write(files: &dyn Files, past: &Past) -> Result<(), StorageError> {
    // In this order: `starts.json` may say that a rollback is dealt with only once `past.json` records it.
    checked::write(files, FILE, SCHEMA, past)?;
    match checked::read::<Starts>(files, STARTS_FILE, SCHEMA) {
        Ok(Some(stored)) if stored == *past.starts => Ok(()),
        _ => checked::write(files, STARTS_FILE, SCHEMA, &past.starts),
    }
}
