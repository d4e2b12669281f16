//! Tests of WAL preallocation: padding at the end of the last segment, and writes of whole blocks.

use std::sync::Arc;

use electrode::types::View;
use electrode_testkit::seeds;
use fastrand::Rng;

use super::model::{HASH, ID, batch, unpadded};
use crate::core::LogState;
use crate::core::log::LogEntry;
use crate::storage::disk::appender::{PREALLOCATE_BYTES, SMALL_GROUP_BYTES};
use crate::storage::disk::segment::{self, PADDING};
use crate::storage::disk::{Stepper, record};
use crate::storage::files::{BLOCK_BYTES, Fault, Files, RealFiles, SimFiles};
use crate::storage::layout;
use crate::storage::whole::open_stepped;
use crate::storage::{Opened, StorageError};

const SEGMENT_BYTES: u64 = 2 * PREALLOCATE_BYTES;

/// An open storage. The tests add each appended entry to `opened.log`, which is thus the expected log.
struct Wal {
    opened: Opened,
    stepper: Stepper,
}

impl Wal {
    fn open(files: impl Files + 'static) -> Result<Self, StorageError> {
        let (mut opened, stepper) = open_stepped(Arc::new(files), ID, HASH, true, SEGMENT_BYTES)?;
        opened.storage.save_state(View(0), View(0))?;
        Ok(Self { opened, stepper })
    }

    /// Writes one group commit, with a batch for each payload length. Returns whether it succeeded.
    fn commit(&mut self, lengths: &[usize]) -> bool {
        for length in lengths {
            let op = self.opened.log.len() as u64 + 1;
            let entry = LogEntry { payload: vec![op as u8; *length].into(), ..batch(op, op, op) };
            self.opened.storage.append(&entry).unwrap();
            self.opened.log.push(entry);
        }
        self.stepper.write()
    }
}

#[test]
fn only_small_groups_preallocate() {
    let files = SimFiles::new();
    let mut wal = Wal::open(files.clone()).unwrap();
    let read = || files.read(&layout::segment_name(1)).unwrap();
    wal.commit(&[SMALL_GROUP_BYTES as usize]);
    assert_eq!(read().len(), unpadded(&read()).len().next_multiple_of(BLOCK_BYTES));
    wal.commit(&[BLOCK_BYTES]);
    let length = read().len();
    assert!((0..PREALLOCATE_BYTES / 1300).all(|_| wal.commit(&[1000])));
    assert_eq!(read().len(), length);
}

#[test]
fn a_full_segment_must_have_no_padding() {
    let files = SimFiles::new();
    let mut wal = Wal::open(files.clone()).unwrap();
    while files.read(&layout::segment_name(2)).is_err() {
        wal.commit(&[10_000]);
    }
    let full = files.read(&layout::segment_name(1)).unwrap();
    assert_eq!(unpadded(&full).len(), full.len());
    files.put(&layout::segment_name(1), [full, vec![PADDING]].concat());
    assert!(matches!(Wal::open(files), Err(StorageError::Damaged { .. })));
}

#[test]
fn padding_does_not_hide_lost_records() {
    const RECORD_BYTES: usize = record::HEADER_BYTES + 100;
    let files = SimFiles::new();
    let mut wal = Wal::open(files.clone()).unwrap();
    let stale_watermark = files.read(layout::WATERMARK_FILE).unwrap();
    assert!(wal.commit(&[100]) && wal.commit(&[100]));
    wal.stepper.sync_background();
    files.lose_power(&mut Rng::with_seed(0));
    let state_with = |record: usize, length: usize, byte: u8| {
        let (files, name) = (files.fork(), layout::segment_name(1));
        let mut bytes = files.read(&name).unwrap();
        let from = segment::HEADER_BYTES + record * RECORD_BYTES;
        bytes[from..].iter_mut().take(length).for_each(|old| *old = byte);
        files.put(&name, bytes);
        Wal::open(files).map(|wal| wal.opened.meta.log_state())
    };
    assert_eq!(state_with(1, RECORD_BYTES, PADDING).unwrap(), LogState::Incomplete);

    files.put(layout::WATERMARK_FILE, stale_watermark);
    assert_eq!(state_with(0, 0, 0).unwrap(), LogState::Intact);
    assert!(matches!(state_with(0, RECORD_BYTES, PADDING), Err(StorageError::Damaged { .. })));
    for (length, byte) in [(usize::MAX, 0), (usize::MAX, 0xff), (record::HEADER_BYTES, PADDING)] {
        assert_eq!(state_with(1, length, byte).unwrap(), LogState::Uncertain, "{byte}");
    }
}

#[test]
fn committed_groups_of_any_size_survive_a_power_loss() {
    survive_faults(SimFiles::new);
}

#[test]
fn append_only_files_get_no_padding_and_survive_a_power_loss() {
    let files = SimFiles::append_only();
    let mut wal = Wal::open(files.clone()).unwrap();
    assert!(wal.commit(&[100]) && wal.commit(&[100]));
    assert_eq!(
        files.read(&layout::segment_name(1)).unwrap().len(),
        segment::HEADER_BYTES + 2 * (record::HEADER_BYTES + 100)
    );
    survive_faults(SimFiles::append_only);
}

fn survive_faults(directory: fn() -> SimFiles) {
    for seed in seeds(100, 2000) {
        let (files, mut rng) = (directory(), Rng::with_seed(seed));
        let mut wal = Wal::open(files.clone()).unwrap();
        for fault in [Fault::Stops, Fault::Fails, Fault::Full, Fault::Stops] {
            files.fault_at(files.operations() + rng.u64(..40), fault);
            let mut committed = wal.opened.log.len();
            while wal.commit(&[rng.usize(..200_000) >> rng.u8(..12), rng.usize(..600)]) {
                committed = wal.opened.log.len();
            }
            files.lose_power(&mut rng);
            let appended = wal.opened.log;
            wal = Wal::open(files.clone()).unwrap();
            assert!(
                wal.opened.log.len() >= committed && appended.starts_with(&wal.opened.log),
                "seed {seed}"
            );
            assert_ne!(wal.opened.meta.log_state(), LogState::Incomplete, "seed {seed}");
        }
    }
}

#[test]
fn real_files_take_groups_of_any_size() {
    let dir = tempfile::tempdir().unwrap();
    let fills_a_block = BLOCK_BYTES - segment::HEADER_BYTES - record::HEADER_BYTES;
    let mut appended = Vec::new();
    for group in [&[fills_a_block][..], &[1], &[100_000], &[1400; 3500], &[9 << 20], &[]] {
        let mut wal = Wal::open(RealFiles::open(dir.path()).unwrap()).unwrap();
        assert!(wal.opened.log == appended && wal.opened.warnings.is_empty());
        wal.commit(group);
        assert!(wal.commit(&[7]));
        appended = wal.opened.log;
    }
}
