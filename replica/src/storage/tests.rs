//! Tests of the metadata files and the directory lock.

use super::whole::open;
use super::*;
use crate::storage::layout;
use files::RealFiles;

const ID: ReplicaId = ReplicaId(1);
const HASH: u64 = 0xfeed_0000_0000_0009;

fn open_memory(dir: &Path, bootstrap: bool) -> Result<Opened, StorageError> {
    open(dir, Durability::Memory, ID, HASH, bootstrap)
}

/// Replaces `unwrap_err`, because `Opened` has no `Debug`.
fn expect_error(opened: Result<Opened, StorageError>) -> StorageError {
    opened.err().expect("refused")
}

#[test]
fn first_start_requires_bootstrap() {
    let dir = tempfile::tempdir().unwrap();
    let error = expect_error(open_memory(dir.path(), false));
    assert!(matches!(error, StorageError::NoState { id: ID, .. }), "{error}");
    assert!(error.to_string().contains("bootstrap it"), "{error}");
    let opened = open_memory(dir.path(), true).unwrap();
    assert!(opened.is_first_start);
    assert_eq!((opened.persisted.view, opened.persisted.last_normal_view), (View(0), View(0)));
}

#[test]
fn restart_keeps_views_and_increases_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    let mut incarnations = Vec::new();
    for run in 0..5u64 {
        // A repeated --bootstrap is a restart.
        let mut opened = open_memory(dir.path(), run < 3).unwrap();
        assert_eq!(opened.is_first_start, run == 0);
        assert_eq!(opened.persisted.view, View(7 * run));
        assert_eq!(opened.persisted.last_normal_view, View(6 * run));
        incarnations.push(opened.persisted.incarnation);
        opened.storage.save_state(View(7 * (run + 1)), View(6 * (run + 1))).unwrap();
    }
    assert!(incarnations.is_sorted_by(|a, b| a < b), "{incarnations:?}");
}

/// D6: storage IDs let both a replica and its peers detect a lost directory.
#[test]
fn storage_ids_survive_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut opened = open_memory(dir.path(), true).unwrap();
    let storage_id = opened.persisted.storage_id;
    assert_eq!(storage_id, opened.persisted.incarnation);
    opened.storage.save(super::Save::Member(ReplicaId(2), 7)).unwrap();
    drop(opened);
    let mut opened = open_memory(dir.path(), false).unwrap();
    assert!(opened.is_first_start, "no view was saved yet");
    opened.storage.save(super::Save::Member(ReplicaId(0), 5)).unwrap();
    opened.storage.save_state(View(1), View(0)).unwrap();
    drop(opened);
    let opened = open_memory(dir.path(), false).unwrap();
    assert!(!opened.is_first_start && opened.persisted.incarnation > storage_id);
    assert_eq!((opened.persisted.storage_id, opened.persisted.peer_storage_ids), (storage_id, vec![5, 0, 7]));
}

#[test]
fn foreign_directory_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    open_memory(dir.path(), true).unwrap();
    let open = |mode, id, hash| open(dir.path(), mode, id, hash, true);
    let error = expect_error(open(Durability::Memory, ReplicaId(2), HASH));
    assert!(matches!(error, StorageError::WrongReplica { found: ID, .. }), "{error}");
    let error = expect_error(open(Durability::Memory, ID, HASH + 1));
    assert!(matches!(error, StorageError::WrongConfig { found: HASH, .. }), "{error}");
    open_memory(dir.path(), false).unwrap();
}

#[test]
fn damaged_state_file_is_rejected_and_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    open_memory(dir.path(), true).unwrap().storage.save_state(View(31), View(30)).unwrap();
    let path = dir.path().join("replica.json");
    let good = std::fs::read(&path).unwrap();
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 1;
        std::fs::write(&path, &bad).unwrap();
        match open_memory(dir.path(), true) {
            Err(error) => {
                assert!(!error.to_string().is_empty());
                assert_eq!(std::fs::read(&path).unwrap(), bad, "byte {at}");
            }
            // The flip may only have changed white space.
            Ok(opened) => assert_eq!(opened.persisted.view, View(31), "byte {at}"),
        }
    }
    for end in 0..good.len() {
        std::fs::write(&path, &good[..end]).unwrap();
        let error = expect_error(open_memory(dir.path(), true));
        assert!(matches!(error, StorageError::Damaged { .. }), "cut at {end}: {error}");
    }
}

#[test]
fn the_directory_is_locked_while_it_is_open() {
    let dir = tempfile::tempdir().unwrap();
    let opened = open_memory(dir.path(), true).unwrap();
    let error = expect_error(open_memory(dir.path(), true));
    assert!(matches!(error, StorageError::Locked { .. }), "{error}");
    drop(opened);
    drop(RealFiles::open(dir.path()).unwrap());
}

#[test]
fn interrupted_replacement_still_recovers() {
    for mode in [Durability::Memory, Durability::Disk] {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path(), mode, ID, HASH, IfEmpty::Lost).unwrap());
        std::fs::remove_file(dir.path().join(layout::META_FILE)).unwrap();
        // Restart normally (`Wrong` rejects an empty directory). The stored metadata must still require a recovery.
        assert!(open(dir.path(), mode, ID, HASH, IfEmpty::Wrong).unwrap().meta.needs_recovery(), "{mode}");
    }
}
