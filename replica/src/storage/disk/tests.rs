//! Tests of the WAL. Most use [`crate::storage::files::SimFiles`], and a stepper that runs the background work on demand.
//! `tests/cluster/storage.rs` tests real kills and full disks.

mod background;
mod crash;
mod damage;
mod deletion;
mod faults;
mod model;
mod power;
mod preallocation;
mod recycling;
mod space;
mod staging;

use electrode::types::{OpNumber, View};

use crate::core::log::LogEntry;
use crate::storage::files::{Files, SimFiles};
use crate::storage::layout;

/// U6: `install` replaces the log's suffix for a new view. That view must survive a restart even without a
/// later `save_state`, and even after its WAL record is deleted.
#[test]
fn install_persists_its_view() {
    let files = SimFiles::new();
    let (mut opened, _) = model::open(&files).unwrap();
    opened.storage.save_state(View(3), View(2)).unwrap();
    opened.storage.install(View(7), OpNumber(0), None, &[]).unwrap();
    drop(opened);
    let (mut opened, stepper) = model::open(&files).unwrap();
    assert_eq!((opened.persisted.view, opened.persisted.last_normal_view), (View(7), View(7)));
    for op in 1..=100 {
        opened.storage.append(&model::batch(op, op, op)).unwrap();
        stepper.write();
    }
    opened.storage.write_snapshot(model::snapshot_at(99, 1)).unwrap();
    while stepper.run_housekeeping() || stepper.write() {}
    assert!(!files.list().unwrap().contains(&layout::segment_name(1)), "the record is still there");
    drop(opened);
    let (opened, _) = model::open(&files).unwrap();
    assert_eq!((opened.persisted.view, opened.persisted.last_normal_view), (View(7), View(7)));
}

#[test]
fn a_snapshot_is_premature_until_the_log_outgrows_the_last_one() {
    let files = SimFiles::new();
    let entry = |op| LogEntry { payload: vec![1; 10_000].into(), ..model::batch(op, op, op) };
    let (mut opened, stepper) = model::open(&files).unwrap();
    assert!(!opened.storage.poll().unwrap().is_snapshot_premature);
    (1..=9).for_each(|op| opened.storage.append(&entry(op)).unwrap());
    opened.storage.write_snapshot(crate::storage::whole::snapshot(OpNumber(8), vec![2; 25_000])).unwrap();
    while stepper.run_housekeeping() || stepper.write() {}
    assert!(opened.storage.poll().unwrap().is_snapshot_premature);

    // Neither a restart nor a view change resets the count of log bytes since the snapshot.
    drop(opened);
    let (mut opened, stepper) = model::open(&files).unwrap();
    assert!(opened.storage.poll().unwrap().is_snapshot_premature);
    opened.storage.install(View(1), OpNumber(9), None, &[entry(10)]).unwrap();
    assert!(opened.storage.poll().unwrap().is_snapshot_premature);
    opened.storage.append(&entry(11)).unwrap();
    stepper.write();
    assert!(!opened.storage.poll().unwrap().is_snapshot_premature);
}
