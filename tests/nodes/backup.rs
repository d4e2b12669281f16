//! Backup, restore and disaster recovery, through the documented API alone.

mod kept;
mod mark;

use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;

use electrode_replica::{
    At, Backup, BackupError, BackupSource, Builder, Durability, Group, Halt, Image, LogState, Membership,
    Node, OpenError, RawNode, RecoveryError, RestoreError, Role, StateMachine, StorageError, Typed,
};

use super::eventually;
use super::{TestGroup, Visits, WAIT_LIMIT, wait_until};

/// A raw state machine with a configurable machine ID. It appends every command to a buffer, and restores from any snapshot.
#[derive(Debug)]
struct Appender(&'static str, Vec<u8>);

fn appender() -> Appender {
    Appender("tape", Vec::new())
}

impl StateMachine for Appender {
    fn apply(&mut self, command: &[u8], _: At, _: &mut Vec<u8>) -> Result<(), Halt> {
        self.1.extend_from_slice(command);
        Ok(())
    }

    fn read(&self, _: &[u8], response: &mut Vec<u8>) {
        response.extend_from_slice(&self.1);
    }

    fn image(&self) -> Image {
        let bytes = self.1.clone();
        Image::new(7, move |out| out.write_all(&bytes))
    }

    fn restore(&mut self, _: u32, image: &mut dyn Read) -> Result<(), RestoreError> {
        Ok(image.read_to_end(&mut self.1).map(drop)?)
    }

    fn machine_id(&self) -> String {
        self.0.into()
    }
}

impl TestGroup {
    fn raw(&self, id: u8) -> Builder<RawNode> {
        RawNode::builder(self.group.clone(), id, appender).data_dir(self.path(id)).timeout(WAIT_LIMIT)
    }

    fn source(&self) -> BackupSource {
        eventually(|| BackupSource::group(&self.group))
    }
}

fn visit(node: &Node<Visits>) -> u64 {
    node.write("home".into()).wait().unwrap()
}

fn wait_for_visits(node: &Node<Visits>, visits: u64) {
    eventually(|| match node.read_local("home".into()).wait() {
        Ok(seen) if seen == visits => Ok(()),
        other => Err((other, node.status())),
    });
}

/// Takes backups after one and after two visits.
fn two_backups() -> (TestGroup, [PathBuf; 2]) {
    let testbed = TestGroup::new(1, Durability::Memory);
    let (node, files) =
        (testbed.app(0).bootstrap(true).start().unwrap(), ["one", "two"].map(|name| testbed.path(name)));
    for file in &files {
        visit(&node);
        testbed.source().save(file).unwrap();
    }
    (testbed, files)
}

fn refusal<N: From<RawNode> + std::fmt::Debug>(builder: Builder<N>) -> BackupError {
    match builder.start() {
        Err(OpenError::Restore(error)) => error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn restore_keeps_sessions_and_resets_membership() {
    let old = TestGroup::new(3, Durability::Memory);
    let (nodes, file) =
        ([0, 1, 2].map(|id| old.app(id).bootstrap(true).start().unwrap()), old.path("backup"));
    let ticket = nodes[0].session().wait().unwrap();
    assert_eq!(nodes[0].write_as(ticket, "home".into()).wait(), Ok(1));
    let mut members = Membership::connect(&old.group).unwrap().timeout(WAIT_LIMIT);
    members.upgrade().unwrap();
    // Remove member 2 permanently.
    eventually(|| members.forget(2));
    let info = eventually(|| nodes[1].admin().backup()).save(&file).unwrap();
    drop(nodes);

    for (size, durability) in [(1, Durability::Process), (5, Durability::Disk)] {
        let new = TestGroup::new(size, durability);
        for is_first in [true, false] {
            let builder = |id| if is_first { new.app(id).restore(&file) } else { new.app(id) };
            let nodes: Vec<_> = (0..size).map(|id| builder(id).start().unwrap()).collect();
            assert_eq!(
                nodes[0].write_as(ticket, "home".into()).wait(),
                Ok(1),
                "a retry is not applied again"
            );
            let visits = if is_first { 2 } else { 3 };
            assert_eq!(visit(&nodes[0]), visits);
            nodes.iter().for_each(|node| wait_for_visits(node, visits));
            wait_until(&nodes[0], "op numbers continue", |status| status.applied > info.op);
            let members = Membership::connect(&new.group).unwrap().list().unwrap();
            let voters = members.iter().filter(|member| member.votes && !member.removed);
            assert_eq!(voters.map(|member| member.address).collect::<Vec<_>>(), new.group.replicas);
        }
    }
}

#[test]
fn learners_replacements_and_restarted_members_need_no_backup() {
    let (_old, [file, _]) = two_backups();
    let mut new = TestGroup::new(4, Durability::Memory);
    // The last member is a learner.
    new.group.observers = 1;
    let learner = new.app(3).bootstrap(true).start().unwrap();
    let [first, second, third] = [0, 1, 2].map(|id| new.app(id).restore(&file).start().unwrap());
    assert_eq!(second.read("home".into()).wait(), Ok(1));
    wait_for_visits(&learner, 1);
    assert_eq!(visit(&first), 2);
    [&first, &second, &third].into_iter().for_each(|node| wait_for_visits(node, 2));
    drop(first);
    let restarted = new.app(0).start().unwrap();
    wait_for_visits(&restarted, 2);
    drop(second);
    new.wipe(1);
    let replacement = new.app(1).replaces_lost(true).start().unwrap();
    wait_for_visits(&replacement, 2);
    assert_eq!(visit(&replacement), 3);
}

#[test]
fn voter_with_wrong_backup_is_rejected() {
    let (_old, [other, file]) = two_backups();
    for (bad_id, has_backup) in [(0, false), (0, true), (2, false), (2, true)] {
        let new = TestGroup::new(3, Durability::Disk);
        let good = [1, 2 - bad_id].map(|id| new.app(id).restore(&file).start().unwrap());
        let bad = if has_backup { new.app(bad_id).restore(&other) } else { new.app(bad_id).bootstrap(true) };
        let bad = bad.start().unwrap();
        wait_until(&bad, "the rejection", |status| status.stopped.is_some());
        let error = bad.join().wait().unwrap_err().to_string();
        assert!(error.contains("the same backup"), "{error}");
        assert!(good.iter().all(|node| node.status().role == Role::Forming));
        if has_backup {
            assert!(matches!(refusal(new.app(bad_id).restore(&file)), BackupError::NotEmpty(_)));
            new.wipe(bad_id);
        }
        assert_eq!(visit(&new.app(bad_id).restore(&file).start().unwrap()), 3);
    }
}

#[test]
fn restore_is_repeatable_until_member_joins() {
    let (_old, [file, _]) = two_backups();
    for durability in [Durability::Memory, Durability::Process, Durability::Disk] {
        let new = TestGroup::new(2, durability);
        drop(new.app(0).restore(&file).start().unwrap());
        assert!(matches!(refusal(new.app(0).bootstrap(true)), BackupError::Unfinished(_)));
        let nodes = [0, 1].map(|id| new.app(id).restore(&file).start().unwrap());
        assert_eq!(visit(&nodes[0]), 2);
        drop(nodes);
        let state = || fs::read(new.path("0/replica.json")).unwrap();
        let before = state();
        assert!(matches!(refusal(new.app(0).restore(&file)), BackupError::NotEmpty(_)));
        assert_eq!(state(), before);
        if durability != Durability::Memory {
            assert_eq!(visit(&[0, 1].map(|id| new.app(id).start().unwrap())[0]), 3);
        }
    }
}

#[test]
fn corrupt_or_foreign_backup_is_rejected() {
    let (_old, [file, bad]) = two_backups();
    let (new, good) = (TestGroup::new(1, Durability::Disk), fs::read(&file).unwrap());
    for at in 0..good.len() {
        fs::write(&bad, &good[..at]).unwrap();
        assert!(matches!(refusal(new.app(0).restore(&bad)), BackupError::Corrupt(_)), "{at}");
        fs::write(&bad, [&good[..at], &[good[at] ^ 4], &good[at + 1..]].concat()).unwrap();
        assert!(Backup::open(&bad).and_then(|backup| backup.load(Typed(Visits::default()))).is_err(), "{at}");
    }
    assert!(matches!(refusal(new.app(0).restore(new.path("missing"))), BackupError::Io { .. }));
    assert!(matches!(refusal(new.app(0).restore(&file).replaces_lost(true)), BackupError::Replacement));
    assert!(!new.path(0).exists());
    assert!(matches!(refusal(new.raw(0).restore(&file)), BackupError::WrongMachine { .. }));
    assert!(matches!(refusal(new.raw(0)), BackupError::Unfinished(_)), "it must not serve an empty state");
    assert_eq!(visit(&new.app(0).restore(&file).start().unwrap()), 2);
}

#[test]
fn raw_machine_backs_up_online_and_offline() {
    let old = TestGroup::new(1, Durability::Disk);
    let (node, file) = (old.raw(0).bootstrap(true).start().unwrap(), old.path("backup"));
    let data: Vec<u8> = (0..50_001_u32).flat_map(u32::to_le_bytes).collect();
    node.write(data.clone()).wait().unwrap();
    let info = old.source().write_to(fs::File::create(&file).unwrap()).unwrap();
    let backup = Backup::open(&file).unwrap();
    assert_eq!((backup.info(), info.version), (info, 7));
    assert!(backup.load(appender()).unwrap().1 == data);
    assert!(matches!(backup.load(Appender("other", Vec::new())), Err(BackupError::WrongMachine { .. })));
    assert!(matches!(backup.load(Typed(Visits::default())), Err(BackupError::WrongMachine { .. })));

    let new = TestGroup::new(3, Durability::Disk);
    // `without_missing` lets the group start although member 2 is absent.
    let nodes = [0, 1].map(|id| new.raw(id).restore(&file).without_missing(true).start().unwrap());
    nodes[1].write(b"end".to_vec()).wait().unwrap();
    let offline = |machine| BackupSource::data_dir(&new.group, 1, new.path(1), None, machine);
    assert!(matches!(offline(appender()), Err(BackupError::Storage(StorageError::Locked { .. }))));
    drop(nodes);
    let foreign = offline(Appender("other", Vec::new()));
    assert!(matches!(foreign, Err(BackupError::Storage(StorageError::WrongMachine { .. }))));
    offline(appender()).unwrap().save_checked(&file, |backup| backup.load(appender())).unwrap();

    let last = RawNode::builder(Group::loopback(1).unwrap(), 0, appender)
        .restore(&file)
        .timeout(WAIT_LIMIT)
        .start()
        .unwrap();
    assert!(last.read(vec![0]).wait().unwrap() == [&data[..], b"end"].concat());
}

#[test]
fn backup_of_a_damaged_log_does_not_replace_a_later_one() {
    let testbed = TestGroup::new(1, Durability::Disk);
    let (node, file) = (testbed.raw(0).bootstrap(true).start().unwrap(), testbed.path("backup"));
    for command in ["first", "second", "third"] {
        node.write(command.into()).wait().unwrap();
    }
    drop(node);
    let save = || BackupSource::data_dir(&testbed.group, 0, testbed.path(0), None, appender())?.save(&file);
    let complete = save().unwrap();
    assert_eq!(save().unwrap(), complete);

    for path in fs::read_dir(testbed.path(0)).unwrap().map(|entry| entry.unwrap().path()) {
        let mut bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(6).take(1 << 16).position(|window| window == b"second") {
            bytes[at] ^= 1;
            fs::write(path, bytes).unwrap();
        }
    }
    assert!(save().unwrap_err().to_string().contains("name another file"));
    assert_eq!(Backup::open(&file).unwrap().info(), complete);

    let mut corrupt = fs::read(&file).unwrap();
    *corrupt.last_mut().unwrap() ^= 1;
    fs::write(&file, corrupt).unwrap();
    assert!(save().unwrap().op < complete.op, "a corrupt backup does not stop the new one");
}

#[test]
fn failed_backup_keeps_previous_file() {
    let (old, [app_backup, _]) = two_backups();
    let (testbed, file) = (TestGroup::new(1, Durability::Memory), old.path("tape"));
    let node = testbed.raw(0).bootstrap(true).start().unwrap();
    node.write(vec![1]).wait().unwrap();
    let info = testbed.source().save(&file).unwrap();
    node.write(vec![2]).wait().unwrap();
    assert!(testbed.source().save_checked(&file, |backup| backup.load(Typed(Visits::default()))).is_err());
    assert_eq!(Backup::open(&file).unwrap().info(), info);
    assert!(!old.path("tape.part").exists());
    assert!(
        testbed.source().save(&app_backup).unwrap_err().to_string().contains("a state machine other than")
    );
    assert!(matches!(testbed.source().write_to(&mut [0; 10][..]), Err(BackupError::Transfer(_))));
}

#[test]
fn donor_restart_interrupts_stream_but_not_save() {
    for is_stream in [true, false] {
        let testbed = TestGroup::new(1, Durability::Disk);
        let node = testbed.raw(0).bootstrap(true).start().unwrap();
        node.write(vec![1; 300_000]).wait().unwrap();
        let (mut nodes, mut restart) = (vec![node], Some(testbed.raw(0)));
        let source = testbed.source().progress(move |bytes, _| {
            if let Some(builder) = restart.take_if(|_| bytes > 70_000) {
                nodes.clear();
                nodes.push(builder.start().unwrap());
                nodes[0].write(vec![2]).wait().unwrap();
            }
        });
        if is_stream {
            assert!(matches!(source.write_to(io::sink()), Err(BackupError::Interrupted)));
        } else {
            source.save(testbed.path("backup")).unwrap();
            assert_eq!(
                Backup::open(testbed.path("backup")).unwrap().load(appender()).unwrap().1.len(),
                300_001
            );
        }
    }
}

#[test]
fn last_survivor_supplies_backup_and_recovers_group() {
    let (_old, [file, _]) = two_backups();
    let testbed = TestGroup::new(3, Durability::Disk);
    let [first, second, survivor] = [0, 1, 2].map(|id| testbed.app(id).restore(&file).start().unwrap());
    let ticket = first.session().wait().unwrap();
    assert_eq!(first.write_as(ticket, "home".into()).wait(), Ok(2));
    wait_for_visits(&survivor, 2);
    drop((first, second));
    (0..2).for_each(|id| testbed.wipe(id));

    assert!(matches!(BackupSource::group(&testbed.group), Err(BackupError::NoLeader)));
    eventually(|| BackupSource::member(&testbed.group, 2)).save(&file).unwrap();
    assert_eq!(Backup::open(&file).unwrap().load(Typed(Visits::default())).unwrap().0.0["home"], 2);

    drop(survivor);
    let nodes = [0, 1, 2].map(|id| testbed.app(id).replaces_lost(id < 2).start().unwrap());
    let mut members = Membership::connect(&testbed.group).unwrap().timeout(WAIT_LIMIT);
    let recovery = eventually::<_, RecoveryError>(|| members.recover(false)).unwrap();
    assert_eq!((recovery.source.0, recovery.logs[0].unwrap().state), (2, LogState::Incomplete));
    assert_eq!(nodes[0].write_as(ticket, "home".into()).wait(), Ok(2));
    assert_eq!(nodes[1].write_as(ticket.next(), "home".into()).wait(), Ok(3));
    nodes.iter().for_each(|node| wait_for_visits(node, 3));
}
