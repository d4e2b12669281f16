//! Tests of the background threads: notification, ordering, backpressure and shutdown.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};

use electrode::types::{OpNumber, View};
use rustix::event::{PollFd, PollFlags};

use super::model::{HASH, ID, batch, snapshot_at, snapshot_of};
use crate::storage::Durability;
use crate::storage::files::{FileWriter, Files, SimFiles};
use crate::storage::whole::open_files;
use crate::storage::{Completion, Opened, Request, Save, Status, Storage, StorageError};

fn open(files: impl Files + 'static) -> Opened {
    open_files(Arc::new(files), Durability::Disk, ID, HASH, true).unwrap()
}

fn wait_for_progress(storage: &mut dyn Storage) -> Result<Status, StorageError> {
    let fd = storage.fd().expect("a descriptor");
    rustix::event::poll(&mut [PollFd::new(&fd, PollFlags::IN)], None).unwrap();
    storage.poll()
}

#[test]
fn descriptor_signals_durable_batches() {
    let mut opened = open(SimFiles::new());
    let storage = &mut *opened.storage;
    for op in 1..=50 {
        storage.append(&batch(op, op, op)).unwrap();
        while wait_for_progress(storage).unwrap().durable < OpNumber(op) {}
    }
    let fd = storage.fd().unwrap();
    let mut polled = [PollFd::new(&fd, PollFlags::IN)];
    let zero = rustix::event::Timespec { tv_sec: 0, tv_nsec: 0 };
    assert_eq!(rustix::event::poll(&mut polled, Some(&zero)).unwrap(), 0, "not readable without progress");
    storage.write_snapshot(snapshot_at(30, 1)).unwrap();
    while wait_for_progress(storage).unwrap().snapshot.0 < 30 {}
}

#[test]
fn save_state_flushes_queued_batches() {
    let files = SimFiles::new();
    let mut opened = open(files.clone());
    for op in 1..=200 {
        opened.storage.append(&batch(op, op, op)).unwrap();
    }
    opened.storage.save_state(View(2), View(2)).unwrap();
    assert_eq!(opened.storage.poll().unwrap().durable, OpNumber(200));
    opened.storage.install(View(0), OpNumber(100), None, &[batch(101, 101, 7)]).unwrap();
    assert_eq!(opened.storage.poll().unwrap().durable, OpNumber(101));
    let error = opened.storage.append(&batch(103, 103, 7)).unwrap_err();
    assert!(matches!(error, StorageError::NotContiguous { end: OpNumber(101), .. }), "{error}");
    let error = opened.storage.install(View(0), OpNumber(50), None, &[batch(52, 52, 7)]).unwrap_err();
    assert!(matches!(error, StorageError::NotContiguous { end: OpNumber(50), .. }), "{error}");
    opened.storage.append(&batch(102, 102, 7)).expect("a refusal changes nothing");
    drop(opened);
    assert_eq!(open(files).log.len(), 102, "a drop flushes the queue");
}

/// A directory whose syncs can be blocked and whose writes can be made to panic.
#[derive(Clone, Default)]
struct SlowFiles {
    files: SimFiles,
    blocked: Arc<(Mutex<bool>, Condvar)>,
    panics: Arc<AtomicBool>,
}

struct SlowWriter(Box<dyn FileWriter>, SlowFiles);

impl SlowFiles {
    fn block_syncs(&self, is_blocked: bool) {
        *self.blocked.0.lock().unwrap() = is_blocked;
        self.blocked.1.notify_all();
    }
}

impl FileWriter for SlowWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        assert!(!self.1.panics.load(Ordering::Relaxed), "injected panic");
        self.0.write(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        drop(
            self.1.blocked.1.wait_while(self.1.blocked.0.lock().unwrap(), |is_blocked| *is_blocked).unwrap(),
        );
        self.0.sync()
    }
}

impl Files for SlowFiles {
    fn list(&self) -> io::Result<Vec<String>> {
        self.files.list()
    }
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.files.read(name)
    }
    fn create(&self, name: &str) -> io::Result<Box<dyn FileWriter>> {
        Ok(Box::new(SlowWriter(self.files.create(name)?, self.clone())))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.files.rename(from, to)
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        self.files.remove(name)
    }
    fn sync_dir(&self) -> io::Result<()> {
        self.files.sync_dir()
    }
    fn path(&self, name: &str) -> std::path::PathBuf {
        self.files.path(name)
    }
}

#[test]
fn no_request_waits_for_a_stalled_disk() {
    let files = SlowFiles::default();
    let mut opened = open(files.clone());
    let storage = &mut *opened.storage;
    files.block_syncs(true);
    storage.append(&batch(1, 1, 1)).unwrap();
    storage.submit(Request::Save(Save::Views { view: View(2), last_normal_view: View(1) })).unwrap();
    storage.append(&batch(2, 2, 2)).unwrap();
    assert_eq!(storage.poll().unwrap().durable, OpNumber(0));
    assert!(storage.next_completion().is_none());
    files.block_syncs(false);
    let completion =
        std::iter::repeat_with(|| wait_for_progress(storage).map(|_| storage.next_completion()).unwrap());
    assert!(matches!(completion.flatten().next(), Some(Completion::Saved(Ok(())))));
    assert!(storage.poll().unwrap().durable >= OpNumber(1), "the save follows the earlier batch");
    drop(opened);
    assert_eq!(open(files).persisted.view, View(2));
}

#[test]
fn queued_batches_share_one_fsync() {
    let files = SlowFiles::default();
    let mut opened = open(files.clone());
    files.block_syncs(true);
    for op in 1..=1000 {
        opened.storage.append(&batch(op, op, op)).unwrap();
    }
    let before = files.files.operations();
    files.block_syncs(false);
    while wait_for_progress(&mut *opened.storage).unwrap().durable < OpNumber(1000) {}
    // Expect at most two group commits, with one write and one sync each.
    let operations = files.files.operations() - before;
    assert!(operations <= 4, "{operations} operations for 1000 batches");
}

#[test]
fn writer_panic_fails_storage() {
    let files = SlowFiles::default();
    let mut opened = open(files.clone());
    files.panics.store(true, Ordering::Relaxed);
    opened.storage.append(&batch(1, 1, 1)).unwrap();
    assert!(wait_for_progress(&mut *opened.storage).is_err());
    assert!(opened.storage.install(View(0), OpNumber(0), None, &[]).is_err(), "later calls do not block");
}

#[test]
fn shutdown_cancels_snapshot() {
    let mut opened = open(SimFiles::new());
    opened.storage.append(&batch(1, 1, 1)).unwrap();
    let (started, has_started) = std::sync::mpsc::channel();
    let endless = snapshot_of(1, move |out| {
        let _ = started.send(());
        loop {
            out.write_all(&[0; 1000])?;
        }
    });
    opened.storage.write_snapshot(endless).unwrap();
    has_started.recv().unwrap();
    opened.storage.end();
}
