//! `past.json`: which lives the directory has had, and in which the others were met last (D7). Releases before it leave it as it
//! is.

use super::files::Files;
use super::{Persisted, StorageError, checked};
use crate::core::{Past, is_replacement};

/// Its name.
pub(super) const FILE: &str = "past.json";

const SCHEMA: u32 = 1;

/// What is there so far.
pub(super) fn read(files: &dyn Files) -> Result<Past, StorageError> {
    Ok(checked::read(files, FILE, SCHEMA)?.unwrap_or_default())
}

/// Adds the life that begins now: on disk when it returns. `before` is the incarnation of the life before, 0 for the first one.
pub(super) fn begin_life(
    files: &dyn Files,
    mut past: Past,
    before: u32,
    now: &Persisted,
) -> Result<Past, StorageError> {
    // A replacement that crashed before it wrote this file has not recorded its loss yet (D9).
    let before = if is_replacement(now.born) && past == Past::default() { 0 } else { before };
    if before == 0 && is_replacement(now.born) {
        // Of a start that came to nothing.
        past = Past::default();
        past.lose_log();
    }
    past.begin_life(before, now.incarnation);
    write(files, &past)?;
    Ok(past)
}

pub(super) fn write(files: &dyn Files, past: &Past) -> Result<(), StorageError> {
    checked::write(files, FILE, SCHEMA, past)
}
