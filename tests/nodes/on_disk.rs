//! State machines on disk (D15): restarts, power loss, state transfer and backups.

use std::fs;
use std::path::PathBuf;

use electrode_replica::{
    At, Backup, BackupSource, Batch, Builder, DiskStateMachine, Durability, Group, Image, MachineError,
    OnDisk, OpenError, RawNode, StateDigest,
};

use super::{TestGroup, WAIT_LIMIT, eventually};

#[path = "../../replica/src/machine/on_disk/file_counter.rs"]
mod file_counter;
use file_counter::FileCounter;

impl TestGroup {
    fn on_disk(&self, id: u8) -> Builder<RawNode> {
        RawNode::on_disk(self.group.clone(), id, FileCounter::open)
            .data_dir(self.path(id))
            .timeout(WAIT_LIMIT)
    }

    fn start_on_disk(&self, bootstrap: bool) -> Vec<RawNode> {
        (0..self.group.replicas.len() as u8)
            .map(|id| self.on_disk(id).bootstrap(bootstrap).start().unwrap())
            .collect()
    }

    /// Waits until the member's data directory has exactly one entry with this prefix, and it is not temporary. Returns its path.
    fn sole_entry(&self, id: u8, prefix: &str) -> PathBuf {
        eventually(|| {
            let names = fs::read_dir(self.path(id))
                .unwrap()
                .map(|entry| entry.unwrap().file_name().into_string().unwrap());
            match &names.filter(|name| name.starts_with(prefix)).collect::<Vec<_>>()[..] {
                [name] if !name.ends_with(".new") => Ok(self.path(id).join(name)),
                names => Err(names.to_vec()),
            }
        })
    }

    fn temporary(&self) -> OnDisk {
        OnDisk::temporary(self.path("scratch"), FileCounter::open).unwrap()
    }

    /// Applies 20 writes. The first ten are large enough to cause a checkpoint.
    fn fill(&self, node: &RawNode) {
        (0..10).for_each(|_| _ = node.write(vec![0; 1 << 20]).wait().unwrap());
        self.sole_entry(0, "snapshot-");
        (11..=20).for_each(|count| assert_eq!(add(node), count));
    }
}

fn add(node: &RawNode) -> u64 {
    u64::from_le_bytes(node.write(b"add".into()).wait().unwrap().try_into().unwrap())
}

/// Waits until the counter reaches `count`. Returns how many commands the machine has applied since it was opened.
fn wait_for_count(node: &RawNode, count: u64) -> u64 {
    let (found, applied) = node
        .wait_until(move |machine: &FileCounter| {
            (machine.count() >= count).then(|| (machine.count(), machine.applied))
        })
        .wait()
        .unwrap();
    assert_eq!(found, count);
    applied
}

#[test]
fn restart_replays_only_missing_ops_and_answers_retries() {
    [Durability::Disk, Durability::Process].into_iter().for_each(check_restarts);
}

fn check_restarts(durability: Durability) {
    let testbed = TestGroup::new(1, durability);
    let node = testbed.start_on_disk(true).remove(0);
    testbed.fill(&node);
    let ticket = node.session(b"add".into()).wait().unwrap();
    let response = node.write_as(ticket, b"add".into()).wait();
    assert_eq!(node.inspect(|machine: &FileCounter| machine.snapshots.get()).wait(), Ok(0));
    drop(node);
    let dir = testbed.sole_entry(0, "state-");
    for loses_power in [false, true] {
        if loses_power {
            fs::copy(dir.join("synced"), dir.join("current")).unwrap();
        }
        let missing = 22 - FileCounter::open(&dir).unwrap().count();
        let node = testbed.start_on_disk(false).remove(0);
        assert_eq!(node.write_as(ticket, b"add".into()).wait(), response);
        assert_eq!((wait_for_count(&node, 22), missing > 0), (missing, loses_power));
    }

    let refusal = || testbed.on_disk(0).start().unwrap_err().to_string();
    fs::write(dir.join("current"), "?").unwrap();
    assert!(refusal().contains("cannot open the state machine"), "{}", refusal());
    fs::remove_file(dir.join("current")).unwrap();
    assert!(refusal().contains("although they were synced"), "{}", refusal());
    fs::remove_dir_all(dir).unwrap();
    assert!(refusal().contains("is missing"), "{}", refusal());
}

#[test]
fn first_repair_keeps_the_directory_that_it_replaces() {
    let testbed = TestGroup::new(3, Durability::Disk);
    let mut nodes = testbed.start_on_disk(true);
    for (count, wrong) in [(1, 41), (3, 43)] {
        assert_eq!(add(&nodes[0]), count);
        wait_for_count(&nodes[2], count);
        nodes.pop().unwrap().stop().wait().unwrap();
        let in_use = fs::read_dir(testbed.path(2)).unwrap().map(|entry| entry.unwrap().path());
        for file in in_use.filter(|dir| dir.extension().is_none()).map(|dir| dir.join("current")) {
            let Ok(text) = fs::read_to_string(&file) else { continue };
            fs::write(file, text.replace(&format!("\"count\":{count}"), &format!("\"count\":{wrong}")))
                .unwrap();
        }
        nodes.push(testbed.on_disk(2).start().unwrap());
        eventually(|| nodes[2].read_local(b"get".into()).wait());
        super::elect(&nodes, 0);
        assert_eq!(add(&nodes[0]), count + 1);
        nodes[2]
            .wait_until(move |machine: &FileCounter| (machine.count() == count + 1).then_some(()))
            .wait()
            .unwrap();
    }
    let kept = testbed.path(2).join("state-0000000000000000.replaced");
    assert_eq!(FileCounter::open(&kept).unwrap().count(), 42);
    nodes.pop().unwrap().stop().wait().unwrap();
    wait_for_count(&testbed.on_disk(2).start().unwrap(), 4);
}

#[test]
fn a_replacement_keeps_one_directory_and_restarts_from_it() {
    // A restored group has no log of its first ops, so a replacement needs a snapshot.
    let old = TestGroup::new(1, Durability::Memory);
    let node = old.start_on_disk(true).remove(0);
    (1..20).for_each(|_| _ = add(&node));
    eventually(|| node.admin().backup()).save(old.path("backup")).unwrap();
    for durability in [Durability::Disk, Durability::Process, Durability::Memory] {
        let testbed = TestGroup::new(3, durability);
        let mut nodes =
            Vec::from([0, 1, 2].map(|id| testbed.on_disk(id).restore(old.path("backup")).start().unwrap()));
        let count = add(&nodes[0]);
        nodes.iter().for_each(|node| assert_eq!(wait_for_count(node, count), 1));
        nodes.pop();
        testbed.wipe(2);
        for count in [21, 22] {
            fs::create_dir_all(testbed.path("2/state-0000000000000007.new")).unwrap();
            let node = testbed.on_disk(2).replaces_lost(count == 21).start().unwrap();
            assert_eq!(add(&node), count);
            assert!(wait_for_count(&node, count) <= count - 20);
            testbed.sole_entry(2, "state-");
        }
    }
}

#[test]
fn backups_of_a_group_and_of_a_directory_restore() {
    let old = TestGroup::new(1, Durability::Disk);
    let node = old.start_on_disk(true).remove(0);
    old.fill(&node);
    eventually(|| node.admin().backup()).save(old.path("live")).unwrap();
    drop(node);
    let source = BackupSource::data_dir(&old.group, 0, old.path(0), None, old.temporary());
    source.unwrap().save(old.path("stopped")).unwrap();
    for file in ["live", "stopped"].map(|name| old.path(name)) {
        let loaded = Backup::open(&file).unwrap().load(old.temporary()).unwrap();
        assert_eq!(loaded.get().map(FileCounter::count), Some(20));
        let new = TestGroup::new(2, Durability::Disk);
        let restore = |id| new.on_disk(id).restore(&file).start().unwrap();
        // An interrupted restore can be repeated.
        drop(restore(0));
        assert_eq!(add(&[0, 1].map(restore)[0]), 21);
        assert_eq!(add(&new.start_on_disk(false)[0]), 22);
    }
    assert_eq!(fs::read_dir(old.path("scratch")).unwrap().count(), 0);
}

#[test]
fn a_failed_commit_stops_the_member_and_loses_nothing() {
    let testbed = TestGroup::new(1, Durability::Disk);
    let node = testbed.start_on_disk(true).remove(0);
    let blocker = testbed.sole_entry(0, "state-").join("current");
    fs::create_dir(&blocker).unwrap();
    let _outcome = node.write(b"add".into()).wait();
    let cause = node.join().wait().unwrap_err().to_string();
    assert!(cause.contains("Is a directory"), "{cause}");
    fs::remove_dir(blocker).unwrap();
    assert_eq!(add(&testbed.start_on_disk(false)[0]), 2);
}

#[test]
fn a_data_directory_is_required() {
    let builder = RawNode::on_disk(Group::loopback(1).unwrap(), 0, FileCounter::open);
    assert!(matches!(builder.bootstrap(true).start(), Err(OpenError::OnDiskSettings)));
}

#[cfg(feature = "simulation")]
#[test]
fn a_temporary_machine_runs_in_the_simulator() {
    use electrode_replica::testing::{Request, Simulation};
    let testbed = TestGroup::new(1, Durability::Memory);
    let generate = |rng: &mut fastrand::Rng| match rng.u8(0..3) {
        0 => Request::Read(b"count".to_vec()),
        1 => Request::Write(b"later".to_vec()),
        _ => Request::Write(b"add".to_vec()),
    };
    let simulation = Simulation::raw(move || testbed.temporary(), generate);
    simulation.duration(std::time::Duration::from_millis(400)).run(0..electrode_testkit::by_tier(2, 10));
}

#[test]
fn durability_memory_keeps_the_files() {
    let testbed = TestGroup::new(1, Durability::Memory);
    let node = testbed.on_disk(0).bootstrap(true).start().unwrap();
    assert_eq!(add(&node), 1);
    node.stop().wait().unwrap();
    let dir = testbed.sole_entry(0, "state-");
    // A single member has no peer to fetch its state from, so an attempted restart must not delete the files.
    drop(testbed.on_disk(0).start());
    assert_eq!(FileCounter::open(&dir).unwrap().count(), 1);
}
