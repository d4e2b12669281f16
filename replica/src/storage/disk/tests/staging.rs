//! Tests of incoming snapshots that are written to disk as they arrive.

use electrode::types::{OpNumber, View};
use fastrand::Rng;

use super::model::{batch, open, state_at};
use crate::storage::files::{Fault, Files, SimFiles};

fn snapshot_files(files: &SimFiles) -> usize {
    files
        .list()
        .unwrap()
        .iter()
        .filter(|name| name.starts_with("snapshot-") && !name.contains(".damaged"))
        .count()
}

#[test]
fn an_abandoned_snapshot_leaves_no_file() {
    let files = SimFiles::new();
    let (opened, _) = open(&files).unwrap();
    let mut staged = opened.storage.snapshot_staging().begin();
    staged.write(b"half");
    assert_eq!(snapshot_files(&files), 1);
    drop(staged);
    assert_eq!(snapshot_files(&files), 0);
}

#[test]
fn a_fault_at_any_step_leaves_the_old_log_or_the_new_one() {
    const STEPS: u64 = 20;
    let (op, bytes) = state_at(9, 1);
    let (old, new) = ((None, vec![batch(1, 1, 1)]), (Some((op, bytes.clone())), vec![batch(10, 10, 2)]));
    for fault in [Fault::Stops, Fault::Fails, Fault::Full] {
        for seed in 0..8 * STEPS {
            let (files, step) =
                (if seed < 4 * STEPS { SimFiles::new() } else { SimFiles::append_only() }, seed % STEPS);
            let mut storage = open(&files).unwrap().0.storage;
            storage.append(&old.1[0]).unwrap();
            storage.save_state(View(0), View(0)).unwrap();
            files.fault_at(files.operations() + step, fault);
            let mut staged = storage.snapshot_staging().begin();
            if !(bytes.chunks(100).all(|chunk| staged.write(chunk)) && staged.seal(op)) {
                drop(staged);
                assert_eq!((fault, snapshot_files(&files)), (Fault::Full, 0));
                assert_eq!(storage.poll().unwrap().durable, OpNumber(1));
                continue;
            }
            let installed = storage.install(View(1), OpNumber(0), Some((op, staged.commit())), &new.1);
            assert!(installed.is_ok() || step < STEPS - 1, "every step is covered");
            drop(storage);
            files.lose_power(&mut Rng::with_seed(seed));
            let (opened, _) = open(&files).unwrap();
            let found = (opened.snapshot, opened.log);
            assert!(found == new || (found == old && installed.is_err()), "{fault:?}, seed {seed}");
            assert_eq!(snapshot_files(&files), usize::from(found == new), "{fault:?}, seed {seed}");
        }
    }
}
