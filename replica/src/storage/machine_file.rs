//! `machine.json`: the state machine that a data directory belongs to.
//!
//! Earlier releases neither write nor read this file. A directory without it is identified by its contents: the machine must
//! recognize the commands in the log, and restore the snapshot. Only then is the file written.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::StorageError;
use super::files::UNFINISHED;
use crate::core::large::Partial;
use crate::core::log::LogEntry;
use crate::machine::StateMachine;
use crate::machine_id;
use crate::wire::batch;

const FILE: &str = "machine.json";
/// The number of commands that are sampled to decide whether a log belongs to a state machine.
const SAMPLE_COMMANDS: usize = 1000;

/// The contents of `machine.json`. It has no checksum, so that an operator can correct the name.
#[derive(Serialize, Deserialize)]
struct Contents {
    machine: String,
}

/// Checks that the directory `dir`, which holds `log`, belongs to `machine`. Writes nothing.
pub fn check_machine(dir: &Path, machine: &impl StateMachine, log: &[LogEntry]) -> Result<(), StorageError> {
    let expected = machine.machine_id();
    let evidence = match read(dir)? {
        Some(recorded) if recorded == expected => return Ok(()),
        Some(recorded) if !machine_id::is_unnamed_predecessor(&recorded, &expected) => {
            format!("{FILE} names `{recorded}`")
        }
        _ if recognizes(machine, log) => return Ok(()),
        _ => "the commands in its log have a different format".into(),
    };
    Err(StorageError::WrongMachine { path: dir.to_owned(), expected, evidence })
}

/// Records the machine durably, unless it is recorded already. The caller holds the directory's lock.
pub(crate) fn record(dir: &Path, machine: String) -> io::Result<()> {
    if read(dir).is_ok_and(|recorded| recorded.as_ref() == Some(&machine)) {
        return Ok(());
    }
    if dir.join(FILE).exists() && matches!(read(dir), Ok(None)) {
        fs::rename(dir.join(FILE), dir.join(format!("{FILE}.damaged")))?;
    }
    let unfinished = dir.join(format!("{FILE}{UNFINISHED}"));
    let mut file = electrode::sys::files::create(&unfinished)?;
    file.write_all(&serde_json::to_vec_pretty(&Contents { machine })?)?;
    file.sync_all()?;
    fs::rename(unfinished, dir.join(FILE))?;
    File::open(dir)?.sync_all()
}

fn read(dir: &Path) -> Result<Option<String>, StorageError> {
    let path = dir.join(FILE);
    match fs::read(&path) {
        // Treat a damaged file as missing, so that it blocks neither a start nor a backup. The log and
        // snapshot still identify the machine.
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok().map(|Contents { machine }| machine)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StorageError::io("reading", path)(error)),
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
