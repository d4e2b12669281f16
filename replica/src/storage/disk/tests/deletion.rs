//! Somebody deletes or replaces all files while the storage is in the middle of a change to its directory (D27).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};

use electrode::types::{OpNumber, View};
use fastrand::Rng;

use super::model::{HASH, ID, LogModel, SEGMENT_BYTES, batch, open, snapshot_at, state_at};
use crate::core::LogState;
use crate::core::plant::PlantedBugs;
use crate::storage::files::{Access, FileReader, FileWriter, Files, SimFiles};
use crate::storage::whole::open_stepped;
use crate::storage::{RestoringFiles, StorageError};

const OTHER: &[u8] = b"another file";

/// A directory that loses all its files just before one of its changes.
struct Emptied {
    files: SimFiles,
    changes_left: AtomicI64,
    /// Whether other files take their names.
    replaces: bool,
    replaced: AtomicUsize,
}

impl Emptied {
    fn before_change(&self) -> &SimFiles {
        if self.changes_left.fetch_sub(1, Ordering::Relaxed) == 0 {
            for name in self.files.list().unwrap() {
                self.files.take(&name);
                if self.replaces && !name.ends_with(".new") {
                    self.files.put(&name, OTHER.into());
                    self.replaced.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        &self.files
    }
}

impl Files for Emptied {
    fn list(&self) -> io::Result<Vec<String>> {
        self.files.list()
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.files.read(name)
    }

    fn open_reader(&self, name: &str) -> io::Result<Arc<dyn FileReader>> {
        self.files.open_reader(name)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.files.path(name)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn FileWriter>> {
        self.before_change().create(name)
    }

    fn reopen(&self, name: &str, access: Access) -> io::Result<Box<dyn FileWriter>> {
        self.before_change().reopen(name, access)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.before_change().rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.before_change().remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.before_change().sync_dir()
    }

    fn sync_file(&self, name: &str) -> io::Result<()> {
        self.before_change().sync_file(name)
    }
}

/// Rotates and recycles segments, takes snapshots and changes views. Deletes all files before the change with this
/// number, and checks that a power cut after the next probe loses nothing. Returns whether that change was reached.
fn run_with_deletion(change: i64, replaces: bool) -> Result<bool, StorageError> {
    let directory = Arc::new(Emptied {
        files: SimFiles::new(),
        changes_left: i64::MAX.into(),
        replaces,
        replaced: 0.into(),
    });
    let files = Arc::new(RestoringFiles::new(directory.clone(), PlantedBugs::NONE)?);
    let (mut opened, stepper) = open_stepped(files.clone(), ID, HASH, true, SEGMENT_BYTES)?;
    directory.changes_left.store(change, Ordering::Relaxed);
    let (storage, mut model, mut snapshots) = (&mut opened.storage, LogModel::default(), Vec::new());
    for view in 1..=3 {
        for op in model.end() + 1..=model.end() + 20 {
            storage.append(&batch(op, op, op))?;
            model.append(batch(op, op, op));
            stepper.write();
        }
        let end = model.end();
        snapshots.push(state_at(end - 2, view));
        storage.write_snapshot(snapshot_at(end - 2, view))?;
        while stepper.run_housekeeping() || stepper.write() {}
        stepper.sync_background();
        storage.save_state(View(view), View(view - 1))?;
        let (snapshot, entries) =
            ((view == 2).then(|| state_at(end - 1, 0)), [batch(end, end + 1, 1000 + view)]);
        storage.install(View(view), OpNumber(end - 1), snapshot.clone(), &entries)?;
        model.install(end - 1, snapshot, &entries);
    }
    let is_reached = directory.changes_left.swap(i64::MAX, Ordering::Relaxed) < 0;
    assert_eq!(files.probe().failure, None, "change {change}");
    assert_eq!(storage.poll()?.durable.0, model.end(), "change {change}");

    let after_power_cut = directory.files.fork();
    after_power_cut.lose_power(&mut Rng::with_seed(change as u64));
    let (found, _) = open(&after_power_cut)?;
    assert!(model.matches(&found, &snapshots), "change {change}");
    assert_eq!(found.persisted.view, View(3), "change {change}");
    assert_ne!(found.meta.log_state(), LogState::Incomplete, "change {change}");
    let names = after_power_cut.list().unwrap();
    let kept = names.iter().filter(|name| after_power_cut.read(name).unwrap() == OTHER).count();
    // No check can save the one file that appears in the very moment in which its name is changed.
    assert!(kept + 1 >= directory.replaced.load(Ordering::Relaxed), "change {change}: {names:?}");
    Ok(is_reached)
}

#[test]
fn deletion_or_replacement_before_any_change_of_the_directory_loses_nothing() {
    for replaces in [false, true] {
        let mut change = 0;
        while run_with_deletion(change, replaces).unwrap_or_else(|error| panic!("change {change}: {error}")) {
            change += 1;
        }
        assert!(change > 50, "the run has only {change} changes");
    }
}

#[test]
fn retired_segments_that_return_are_set_aside() {
    for more_ops in 1..40 {
        let files = SimFiles::new();
        let (mut opened, stepper) = open(&files).unwrap();
        let mut append = |op| opened.storage.append(&batch(op, op, op)).map(|()| stepper.write()).unwrap();
        (1..=9).for_each(|op| _ = append(op));
        let (copy, end) = (files.fork(), 9 + more_ops);
        (10..=end).for_each(|op| _ = append(op));
        opened.storage.write_snapshot(snapshot_at(end, 1)).unwrap();
        while stepper.run_housekeeping() || stepper.write() {}
        opened.storage.save_state(View(1), View(1)).unwrap();
        drop(opened);
        files.kill();

        for name in copy.list().unwrap().iter().filter(|name| files.read(name).is_err()) {
            files.put(name, copy.read(name).unwrap());
        }
        let (found, _) = open(&files.fork()).unwrap();
        assert_eq!((found.meta.log_state(), found.snapshot), (LogState::Intact, Some(state_at(end, 1))));
        if !found.warnings.is_empty() {
            files.put("watermark", copy.read("watermark").unwrap());
            assert!(
                open(&files).is_err(),
                "with the metadata of the copy, the newer segments are the strangers"
            );
        }
    }
}
