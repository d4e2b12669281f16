//! Tests of the space that the log holds in advance (D28).

use std::sync::Arc;

use electrode::types::{OpNumber, View};
use electrode_testkit::seeds;
use fastrand::Rng;

use super::model::{HASH, ID, batch};
use crate::core::log::LogEntry;
use crate::core::{LogClaim, LogState};
use crate::storage::disk::{LogSpace, Options, POOL_UNITS, SEGMENT_UNITS, Stepper};
use crate::storage::files::{Fault, Files, SimFiles, UNFINISHED};
use crate::storage::layout;
use crate::storage::{Durability, Opened, Request, StorageError, ballast, whole};

struct Wal {
    /// The tests add each appended entry to `opened.log`, which is thus the expected log.
    opened: Opened,
    stepper: Stepper,
    space: LogSpace,
}

impl Wal {
    fn open(files: &SimFiles, mode: Durability) -> Result<Self, StorageError> {
        let options = Options {
            stepped: true,
            segment_bytes_max: SEGMENT_UNITS * files.space_unit_bytes(),
            acks_after_sync: true,
            ..Options::new(mode)
        };
        let (mut opened, stepper) = whole::open_with(Arc::new(files.clone()), ID, HASH, true, options)?;
        opened.storage.save_state(View(0), View(0))?;
        let space = opened.storage.log_space().unwrap();
        ballast::create(files);
        space.hold(0);
        Ok(Self { opened, stepper: stepper.unwrap(), space })
    }

    fn entries(&self, lengths: &[usize]) -> Vec<LogEntry> {
        let entry = |(op, length)| LogEntry { payload: vec![op as u8; length].into(), ..batch(op, op, op) };
        (self.opened.log.len() as u64 + 1..).zip(lengths.iter().copied()).map(entry).collect()
    }

    fn commit(&mut self, lengths: &[usize]) -> Result<(), StorageError> {
        for entry in self.entries(lengths) {
            self.opened.storage.append(&entry)?;
            self.opened.log.push(entry);
        }
        self.stepper.write();
        self.stepper.sync_background();
        self.opened.storage.poll().map(drop)
    }

    /// Does what a view change does.
    fn install(&mut self, lengths: &[usize]) -> Result<(), StorageError> {
        let (keep, entries) = (OpNumber(self.opened.log.len() as u64), self.entries(lengths));
        self.opened.log.extend(entries.clone());
        self.opened.storage.install(View(keep.0), keep, None, &entries)?;
        self.opened.storage.save_state(View(keep.0), View(keep.0))
    }
}

fn free_segments(files: &SimFiles) -> Vec<String> {
    let mut names = files.list().unwrap();
    names.retain(|name| name.strip_suffix(UNFINISHED).and_then(layout::segment_number).is_some());
    names
}

#[test]
fn log_on_a_full_volume_takes_what_it_holds_and_survives_a_crash() {
    for (seed, mode) in seeds(400, 10_000).zip([Durability::Disk, Durability::Process].into_iter().cycle()) {
        let (files, mut rng) = (SimFiles::new(), Rng::with_seed(seed));
        let mut wal = Wal::open(&files, mode).unwrap();
        (0..rng.u8(..40)).for_each(|_| wal.commit(&[rng.usize(..600)]).unwrap());
        files.overfill();
        let crashes = rng.bool();
        if crashes {
            files.fault_at(files.operations() + rng.u64(..400), Fault::Stops);
        }
        let (mut committed, mut bytes) = (wal.opened.log.len(), 0);
        let mut write = || {
            // The writes in flight follow the last check.
            let mut in_flight = 3;
            while in_flight > 0 {
                let lengths = [rng.usize(..300), rng.usize(..300)];
                if rng.u8(..4) == 0 { wal.install(&lengths) } else { wal.commit(&lengths) }?;
                (committed, bytes) = (wal.opened.log.len(), bytes + lengths.iter().sum::<usize>());
                in_flight -= u8::from(wal.space.is_full());
            }
            Ok::<(), StorageError>(())
        };
        let result = write();
        assert!(crashes || result.is_ok() && bytes > 8000, "seed {seed}: {result:?} after {bytes} bytes");
        files.lose_power(&mut rng);
        files.set_free_bytes(None);
        let found = Wal::open(&files, mode).unwrap().opened;
        assert!(found.log.len() >= committed && wal.opened.log.starts_with(&found.log), "seed {seed}");
        assert!(mode == Durability::Process || found.meta.log_state() != LogState::Incomplete);
    }
}

#[test]
fn full_log_resumes_once_it_can_allocate() {
    let files = SimFiles::new();
    let mut wal = Wal::open(&files, Durability::Disk).unwrap();
    files.overfill();
    while !wal.space.is_full() {
        wal.commit(&[500]).unwrap();
    }
    wal.space.check();
    assert!(wal.space.is_full() && wal.space.surplus_bytes() < 0);
    files.set_free_bytes(None);
    wal.space.check();
    assert!(!wal.space.is_low() && !wal.space.is_full() && wal.space.surplus_bytes() == 0);
}

#[test]
fn deleted_free_segments_do_not_count() {
    let files = SimFiles::new();
    let wal = Wal::open(&files, Durability::Disk).unwrap();
    files.overfill();
    free_segments(&files).iter().for_each(|name| files.take(name));
    wal.space.check();
    assert!(wal.space.is_full());
}

#[test]
fn long_fetched_log_is_installed_in_the_space_that_was_claimed() {
    let (files, lengths) = (SimFiles::new(), [1000; 50]);
    let mut wal = Wal::open(&files, Durability::Disk).unwrap();
    files.set_free_bytes(Some(40_000));
    assert!(!wal.space.claim(54_000));
    files.set_free_bytes(Some(70_000));
    assert!(wal.space.claim(54_000));
    files.overfill();
    wal.opened.storage.submit(Request::SpaceLow(true)).unwrap();
    wal.stepper.run_housekeeping();
    wal.install(&lengths).unwrap();
    files.kill();
    files.set_free_bytes(None);
    assert_eq!(Wal::open(&files, Durability::Disk).unwrap().opened.log, wal.opened.log);
}

#[test]
fn free_space_stands_in_where_nothing_can_be_allocated() {
    let files = SimFiles::append_only();
    files.set_free_bytes(Some(3 * POOL_UNITS * files.space_unit_bytes()));
    let mut wal = Wal::open(&files, Durability::Disk).unwrap();
    assert!(!wal.space.is_low() && free_segments(&files).is_empty());
    while !wal.space.is_full() {
        wal.commit(&[500]).unwrap();
    }
    wal.install(&[500]).unwrap();
    files.set_free_bytes(None);
    wal.space.check();
    assert!(!wal.space.is_low());
}

#[test]
fn metadata_that_does_not_fit_can_be_written_later() {
    let files = SimFiles::new();
    let mut wal = Wal::open(&files, Durability::Disk).unwrap();
    files.overfill();
    files.take(layout::BALLAST_FILE);
    assert!(wal.opened.storage.save_state(View(1), View(0)).unwrap_err().is_out_of_space());
    wal.commit(&[500]).unwrap();
    files.set_free_bytes(None);
    wal.opened.storage.save_state(View(1), View(0)).unwrap();
}
