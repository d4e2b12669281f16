//! Fuzzes the opening of a `disk` mode data directory, using `storage::open_stepped` on in-memory files.
//!
//! The input is a flags byte followed by files. Each file has a byte that selects its name, a `u16` length
//! and its contents. Flag 1 recomputes checksums and lengths ([`seal`]), so that mutations pass validation.
//! Flag 2 allows bootstrapping.

mod seal;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, View};
use electrode_replica::StorageError;
use electrode_replica::internal::core::LogEntry;
use electrode_replica::internal::storage;
use electrode_replica::internal::storage::{Files, Opened, STATE_FILE, SimFiles, Stepper};

use super::Target;
use crate::memory::bounded;

pub(super) const TARGET: Target = Target {
    name: "wal",
    run,
    seeds,
    dictionary: &[
        b"ElR1\x01",
        b"ElR1\x02",
        b"ElR1\x03",
        b"ElR1\x04",
        b"elecwal\n",
        b"elecsnap",
        b"\"view\": 9",
        b"\"met\": [1]",
        b"4294967295",
        b"18446744073709551615",
    ],
    bytes_max: 4096,
    kilo_executions: 1000,
};

type Directory = BTreeMap<String, Vec<u8>>;

const ID: ReplicaId = ReplicaId(2);
const HASH: u64 = 0x0123_4567_89ab_cdef;
/// The segment size limit. It is small so that segments roll over often.
const SEGMENT_BYTES_MAX: u64 = 600;
/// Fills the preallocated end of a segment.
const PADDING: u8 = 0xe7;
const SEAL: u8 = 1;
const BOOTSTRAP: u8 = 2;

fn open(files: &SimFiles, bootstrap: bool) -> Result<(Opened, Stepper), StorageError> {
    storage::open_stepped(Arc::new(files.clone()), ID, HASH, bootstrap, SEGMENT_BYTES_MAX)
}

fn batch(first: u64, last: u64) -> LogEntry {
    let payload = Bytes::from(format!("ops {first} to {last}"));
    LogEntry { view: View(first % 3), first: OpNumber(first), last: OpNumber(last), payload }
}

/// Returns valid directories: fresh, with batches, with a snapshot, and after `install` has replaced a log suffix.
fn seeds() -> Vec<Vec<u8>> {
    let (mut seeds, files) = (Vec::new(), SimFiles::new());
    let mut add_seeds = || {
        let directory = contents(&files);
        [BOOTSTRAP, SEAL | BOOTSTRAP, SEAL]
            .iter()
            .for_each(|flags| seeds.push(encode_input(*flags, &directory)));
    };
    let (mut opened, stepper) = open(&files, true).expect("an empty directory");
    add_seeds();
    for op in 1..=5 {
        opened.storage.append(&batch(op, op)).expect("in order");
        stepper.write();
    }
    add_seeds();
    opened.storage.install(View(4), OpNumber(3), None, &[batch(4, 6), batch(7, 7)]).expect("installed");
    add_seeds();
    opened.storage.write_snapshot(storage::snapshot(OpNumber(5), b"state at 5".into())).expect("background");
    while stepper.run_housekeeping() || stepper.write() {}
    add_seeds();
    opened.storage.save_state(View(6), View(4)).expect("saved");
    let snapshot = Some((OpNumber(9), Bytes::from_static(b"state at 9")));
    opened.storage.install(View(6), OpNumber(0), snapshot, &[batch(9, 11)]).expect("installed");
    opened.storage.append(&batch(12, 12)).expect("in order");
    while stepper.run_housekeeping() || stepper.write() {}
    add_seeds();
    seeds.extend(edge_cases(contents(&files)).map(|directory| encode_input(SEAL | BOOTSTRAP, &directory)));
    seeds
}

/// Returns two variants of `directory` whose WAL has a torn tail. The second also has the highest possible incarnation.
fn edge_cases(directory: Directory) -> impl Iterator<Item = Directory> {
    let mut torn = directory;
    let (_, segment) = torn.iter_mut().rfind(|(name, _)| name.starts_with("wal-")).expect("a segment");
    while segment.pop_if(|byte| *byte == PADDING).is_some() {}
    segment.truncate(segment.len() - 3);
    let mut max_incarnation = torn.clone();
    let state = max_incarnation.get_mut(STATE_FILE).expect("a state");
    let text = String::from_utf8_lossy(state);
    let (front, back) = text.split_once("\"incarnation\": ").expect("a number");
    let back = back.trim_start_matches(|digit: char| digit.is_ascii_digit());
    *state = format!("{front}\"incarnation\": {}{back}", u32::MAX).into_bytes();
    [torn, max_incarnation].into_iter()
}

/// Maps a byte to a file name. Storage must ignore the `note-N` files.
fn name(number: u8) -> String {
    let base_name = |number: u8| match number {
        0 => STATE_FILE.to_owned(),
        1 => "past.json".to_owned(),
        2..32 => format!("wal-{:012}", number - 1),
        _ => format!("snapshot-{:012}", number - 31),
    };
    match number {
        0..64 => base_name(number),
        64..128 => format!("{}.new", base_name(number - 64)),
        128 => "watermark".to_owned(),
        129 => "starts.json".to_owned(),
        130 => "history".to_owned(),
        131 => "replay-check".to_owned(),
        _ => format!("note-{number}"),
    }
}

fn decode_input(input: &[u8]) -> Option<(u8, Directory)> {
    let (&flags, mut rest) = input.split_first()?;
    let mut directory = Directory::new();
    while let [number, low, high, tail @ ..] = rest {
        let bytes = usize::from(u16::from_le_bytes([*low, *high])).min(tail.len());
        let (file, tail) = tail.split_at(bytes);
        directory.insert(name(*number), file.to_vec());
        rest = tail;
    }
    Some((flags, directory))
}

fn encode_input(flags: u8, directory: &Directory) -> Vec<u8> {
    let mut bytes = vec![flags];
    for (file, content) in directory {
        let number = (0..=255).find(|number| name(*number) == *file).expect("a known file name");
        bytes.push(number);
        bytes.extend_from_slice(&u16::try_from(content.len()).expect("small files").to_le_bytes());
        bytes.extend_from_slice(content);
    }
    bytes
}

fn contents(files: &SimFiles) -> Directory {
    let names = files.list().expect("in memory");
    names.into_iter().map(|name| (name.clone(), files.read(&name).expect("listed"))).collect()
}

fn run(input: &[u8]) {
    let Some((flags, mut directory)) = decode_input(input) else { return };
    if flags & SEAL != 0 {
        seal::directory(&mut directory);
    }
    let files = SimFiles::new();
    directory.iter().for_each(|(name, bytes)| files.put(name, bytes.clone()));
    let bytes: usize = directory.values().map(Vec::len).sum();

    // The allocation limit is large because each file is read, retained and partly rewritten, and a 52-byte
    // record becomes a whole log entry.
    let opened = bounded(64 * bytes + 256 * 1024, || open(&files, flags & BOOTSTRAP != 0));
    let (mut opened, stepper) = match opened {
        Ok(opened) => opened,
        Err(_) => return assert_eq!(contents(&files), directory, "a rejected directory is unchanged"),
    };
    check(&opened);
    let (snapshot, log, state) = (opened.snapshot.clone(), opened.log.clone(), opened.persisted.clone());
    let end = log.last().map(|batch| batch.last).or(snapshot.as_ref().map(|s| s.0)).unwrap_or(OpNumber(0));

    // A recovered log accepts appends and survives another restart.
    let next = batch(end.0.wrapping_add(1), end.0.wrapping_add(1));
    let appended = end.0 != u64::MAX && opened.storage.append(&next).is_ok();
    stepper.write();
    assert!(opened.storage.poll().is_ok(), "in memory nothing fails");
    drop((opened, stepper));
    let (reopened, _) =
        open(&files, false).unwrap_or_else(|e| panic!("the repaired directory is rejected: {e}"));
    check(&reopened);
    assert!(reopened.warnings.is_empty(), "repair is idempotent: {:?}", reopened.warnings);
    assert_eq!(reopened.snapshot, snapshot);
    let expected: Vec<LogEntry> = log.into_iter().chain(appended.then_some(next)).collect();
    assert_eq!(reopened.log, expected);
    assert_eq!(
        (reopened.persisted.view, &reopened.persisted.peer_storage_ids),
        (state.view, &state.peer_storage_ids)
    );
    assert_eq!(reopened.persisted.last_normal_view, state.last_normal_view);
    assert_ne!(reopened.persisted.incarnation, state.incarnation, "each start has a new incarnation");
}

/// Checks the invariants that the replica relies on.
fn check(opened: &Opened) {
    let base = opened.snapshot.as_ref().map_or(OpNumber(0), |(op, _)| *op);
    let mut end = base;
    for (index, batch) in opened.log.iter().enumerate() {
        // The first batch may overlap the snapshot.
        let follows = batch.first.0 == end.0 + 1 || index == 0 && batch.first <= end;
        assert!(follows && end < batch.last, "ops {} to {} after {end}", batch.first, batch.last);
        end = batch.last;
    }
    let state = &opened.persisted;
    assert_eq!((state.id, state.config_hash), (ID, HASH));
    assert_ne!(state.incarnation, 0);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a layout change stops mutations from passing the checksums.
    #[test]
    fn sealing_leaves_valid_files_unchanged() {
        let seeds = seeds();
        assert!(seeds.iter().all(|seed| seed.len() <= TARGET.bytes_max));
        for seed in seeds.into_iter().take(15) {
            let (flags, directory) = decode_input(&seed).unwrap();
            assert_eq!(encode_input(flags, &directory), seed);
            let mut sealed = directory.clone();
            seal::directory(&mut sealed);
            assert_eq!(sealed, directory);
        }
    }

    #[test]
    fn sealed_mutation_is_accepted() {
        let (_, mut directory) = decode_input(&seeds()[3]).unwrap();
        let segment = directory.get_mut(&name(2)).unwrap();
        let at = segment.windows(5).position(|bytes| bytes == b"ops 1").expect("the first batch");
        segment[at] = b'O';
        let files = |directory: &Directory| {
            let files = SimFiles::new();
            directory.iter().for_each(|(name, bytes)| files.put(name, bytes.clone()));
            files
        };
        assert!(open(&files(&directory), true).is_err());
        seal::directory(&mut directory);
        assert_eq!(open(&files(&directory), true).unwrap().0.log[0].payload, "Ops 1 to 1");
    }
}
