//! `machine.json`: the state machine that a data directory belongs to.
//!
//! Earlier releases neither write nor read this file. A directory without it is identified by its contents: the machine must
//! recognize the commands in the log, and restore the snapshot. Only then is the file written.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::StorageError;
use super::files::{Files, write_atomic};
use crate::core::large::Partial;
use crate::core::log::LogEntry;
use crate::machine::StateMachine;
use crate::machine_id;
use crate::storage::layout::MACHINE_FILE;
use crate::wire::batch;

/// The number of commands that are sampled to decide whether a log belongs to a state machine.
pub(crate) const SAMPLE_COMMANDS: usize = 1000;

/// The contents of `machine.json`. It has no checksum, so that an operator can correct the name.
#[derive(Serialize, Deserialize)]
struct Contents {
    machine: String,
}

/// Checks that the directory `dir`, which holds `log`, belongs to `machine`. Writes nothing.
pub(crate) fn check_machine(
    dir: &Path,
    machine: &impl StateMachine,
    log: &[LogEntry],
) -> Result<(), StorageError> {
    check_recorded(dir, parse(dir, std::fs::read(dir.join(MACHINE_FILE)))?, machine, log)
}

/// Like [`check_machine`], for a directory that is open.
pub(crate) fn check(
    files: &dyn Files,
    machine: &impl StateMachine,
    log: &[LogEntry],
) -> Result<(), StorageError> {
    let dir: PathBuf = files.path("").components().collect();
    check_recorded(&dir, parse(&dir, files.read(MACHINE_FILE))?, machine, log)
}

fn check_recorded(
    dir: &Path,
    recorded: Option<String>,
    machine: &impl StateMachine,
    log: &[LogEntry],
) -> Result<(), StorageError> {
    let expected = machine.machine_id();
    let evidence = match recorded {
        Some(recorded) if recorded == expected => return Ok(()),
        Some(recorded) if !machine_id::is_unnamed_predecessor(&recorded, &expected) => {
            format!("{MACHINE_FILE} names `{recorded}`")
        }
        _ if recognizes(machine, log) => return Ok(()),
        _ => "the commands in its log have a different format".into(),
    };
    Err(StorageError::WrongMachine { path: dir.to_owned(), expected, evidence })
}

/// Records the machine durably, unless it is recorded already.
pub(crate) fn record(files: &dyn Files, machine: String) -> Result<(), StorageError> {
    let bytes = files.read(MACHINE_FILE);
    let exists = bytes.is_ok();
    match parse(&files.path(""), bytes) {
        Ok(Some(recorded)) if recorded == machine => return Ok(()),
        Ok(None) if exists => files
            .rename(MACHINE_FILE, &format!("{MACHINE_FILE}.damaged"))
            .map_err(StorageError::io("renaming", files.path(MACHINE_FILE)))?,
        _ => {}
    }
    let bytes = serde_json::to_vec_pretty(&Contents { machine }).expect("a string serialises");
    write_atomic(files, MACHINE_FILE, &[&bytes]).map(drop)
}

fn parse(dir: &Path, contents: io::Result<Vec<u8>>) -> Result<Option<String>, StorageError> {
    match contents {
        // Treat a damaged file as missing, so that it blocks neither a start nor a backup. The log and
        // snapshot still identify the machine.
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok().map(|Contents { machine }| machine)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StorageError::io("reading", dir.join(MACHINE_FILE))(error)),
    }
}

/// Returns whether `machine` recognizes at least half of the sampled commands. A foreign command can parse by
/// chance, and one of a later release may not parse.
fn recognizes(machine: &impl StateMachine, log: &[LogEntry]) -> bool {
    let batches = log.iter().filter_map(|entry| batch::open(&entry.payload).ok());
    let mut reassembler = Partial::default();
    let scores = batches.flat_map(|(_, entries)| entries.map_while(Result::ok)).filter_map(|entry| {
        let command = reassembler.join(&entry).filter(|command| entry.client != 0 && !command.is_empty())?;
        Some(if machine.recognizes_command(command) { 1 } else { -1 })
    });
    scores.take(SAMPLE_COMMANDS).sum::<i32>() >= 0
}
