//! A state with any map keys survives a snapshot, a backup and a state transfer, also if release 0.2.0 has stored it.

mod machines;

use std::fs;
use std::path::{Path, PathBuf};

use electrode_replica::{Backup, Durability, RawNode, Typed, unpack};

use self::machines::{Maps, RawMaps, recorded_group};
use super::{TestGroup, WAIT_LIMIT, eventually};

/// Returns the state after the commands from 1 to `last`.
fn maps(last: u8) -> Maps {
    let mut maps = Maps::default();
    (1..=last).for_each(|n| maps.insert(n));
    maps
}

fn recorded(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("old_data/map_keys").join(name)
}

#[test]
fn state_survives_a_snapshot_a_backup_and_a_replacement() {
    let testbed = TestGroup::new(3, Durability::Disk);
    let (member, file) = (|id| testbed.builder::<Maps>(id), testbed.path("backup"));
    let [first, second, third] = [0, 1, 2].map(|id| member(id).bootstrap(true).start().unwrap());
    (1..=3).for_each(|n| _ = first.write(n).wait().unwrap());
    for node in [&first, &second] {
        assert_eq!(node.read(()).wait(), Ok(Some(maps(3))));
        node.admin().take_snapshot().wait().unwrap();
    }
    eventually(|| first.admin().backup()).save(&file).unwrap();
    assert_eq!(Backup::open(&file).unwrap().load(Typed(Maps::default())).unwrap().0, maps(3));

    drop((first, second, third));
    testbed.wipe(2);
    for node in &[0, 1, 2].map(|id| member(id).replaces_lost(id == 2).start().unwrap()) {
        eventually(|| {
            node.inspect(|state| *state == maps(3))
                .wait()
                .ok()
                .filter(|is_equal| *is_equal)
                .ok_or("it differs")
        });
    }
}

#[test]
fn backup_of_0_2_0_starts_a_group() {
    let testbed = TestGroup::new(1, Durability::Disk);
    let node = testbed.builder::<Maps>(0).restore(recorded("app.backup")).start().unwrap();
    assert_eq!(node.read(()).wait(), Ok(Some(maps(3))));
}

#[test]
fn snapshot_of_0_2_0_loads() {
    let dir = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(recorded("raw")).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), dir.path().join(entry.file_name())).unwrap();
    }
    let builder = RawNode::builder(recorded_group(), 0, RawMaps::default).data_dir(dir.path());
    let state = builder.timeout(WAIT_LIMIT).start().unwrap().read(vec![0]).wait().unwrap();
    assert_eq!(unpack(&mut &state[..]), Ok(maps(4)));
}
