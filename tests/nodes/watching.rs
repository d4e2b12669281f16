//! Watches of nodes and remote clients (L22), with the manual's example.

pub(super) mod example;

use std::path::Path;
use std::time::Duration;

use electrode_replica::internal::config::edit::{self, Step};
use electrode_replica::{
    Api, App, At, BackupSource, Batch, Changes, Client, DiskApp, Durability, Group, Image, Invalidations,
    MachineError, Membership, Node, RawClient, Reason, StateDigest, Watcher,
};
use example::Rooms;

use super::{TestGroup, Visits, WAIT_LIMIT, eventually, start, wait_until};

#[test]
fn manual_shows_this_example() {
    assert!(include_str!("../../docs/library.md").contains(include_str!("watching/example.rs")));
}

fn lobby() -> (String, usize) {
    ("lobby".into(), 0)
}

fn post(client: &Client<Rooms>, messages: &[impl ToString]) {
    messages
        .iter()
        .for_each(|message| _ = client.write(("lobby".into(), message.to_string())).wait().unwrap());
}

/// Waits for the next result that is not an outage.
fn next<R>(watcher: &mut Watcher<R>) -> Result<R, Reason> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let served = async {
        loop {
            match watcher.next().await {
                Err(Reason::NotServed(_) | Reason::TimedOut { .. }) => {}
                result => return result,
            }
        }
    };
    runtime
        .block_on(async { tokio::time::timeout(WAIT_LIMIT, served).await })
        .expect("the watcher stays silent")
}

#[track_caller]
fn expect(watcher: &mut Watcher<Vec<String>>, messages: &[impl ToString]) {
    let mut received = Vec::new();
    while received.len() < messages.len() {
        received.extend(next(watcher).unwrap());
    }
    assert!(
        received == Vec::from_iter(messages.iter().map(ToString::to_string)),
        "{:.300}",
        format!("{received:?}")
    );
}

fn patient_group(durability: Durability) -> TestGroup {
    let mut testbed = TestGroup::new(3, durability);
    testbed.group.timeouts.request_timeout_ms = WAIT_LIMIT.as_millis() as u64;
    testbed
}

fn bootstrap(testbed: &TestGroup) -> (Vec<Node<Rooms>>, Client<Rooms>) {
    let nodes = (0..3).map(|id| testbed.builder(id).bootstrap(true).start().unwrap()).collect();
    (nodes, Client::connect(&testbed.group).unwrap())
}

#[test]
fn watchers_get_each_message_once_across_a_stop_and_a_crash_of_the_leader() {
    for follower_reads in [false, true] {
        let mut testbed = patient_group(Durability::Disk);
        testbed.group.follower_reads = follower_reads;
        let (mut nodes, client) = bootstrap(&testbed);
        let mut remote = Vec::from_iter((0..200).map(|_| client.watch_changes(lobby())));
        let mut all = Vec::new();
        for (round, is_graceful) in [(0, true), (1, false), (2, true)] {
            // One message needs fragments, and there are more than a watcher buffers.
            let messages = Vec::from_iter(
                (0..10).map(|n| format!("{round}.{n} ").repeat(if n == 5 { 2000 } else { 1 })),
            );
            let mut local =
                Vec::from_iter(nodes.iter().map(|node| node.watch_changes(("lobby".into(), all.len()))));
            for message in messages.chunks(1) {
                post(&client, message);
                local.iter_mut().chain(&mut remote[..1]).for_each(|watcher| expect(watcher, message));
            }
            remote[1..].iter_mut().for_each(|watcher| expect(watcher, &messages));
            all.extend(messages);

            let leader = wait_until(&nodes[0], "a leader", |status| status.leader.is_some()).leader.unwrap();
            let node = nodes.remove(leader.into());
            if is_graceful {
                node.stop().wait().unwrap()
            } else {
                drop(node)
            }
            assert!(matches!(next(&mut local[usize::from(leader)]), Err(Reason::Stopped(_))));
            nodes.insert(leader.into(), testbed.builder(leader).start().unwrap());
        }
        expect(&mut client.watch_changes(lobby()), &all);
    }
}

#[test]
fn watcher_of_a_member_without_a_quorum_fails_and_then_continues() {
    let mut testbed = patient_group(Durability::Disk);
    let (mut nodes, client) = bootstrap(&testbed);
    testbed.group.timeouts.request_timeout_ms = 500;
    let impatient = Client::<Rooms>::connect(&testbed.group).unwrap();
    let mut watcher = impatient.watch_changes(lobby());
    post(&client, &["before"]);
    expect(&mut watcher, &["before"]);

    let leader = wait_until(&nodes[0], "a leader", |status| status.leader.is_some()).leader.unwrap();
    nodes.retain(|node| node.status().id == leader);
    assert!(matches!(watcher.wait(), Err(Reason::NotServed(_) | Reason::TimedOut { .. })));
    nodes.push(testbed.builder((leader + 1) % 3).start().unwrap());
    post(&client, &["after"]);
    expect(&mut watcher, &["after"]);
}

#[test]
fn watchers_start_over_after_a_recovery_and_after_a_restore() {
    let testbed = patient_group(Durability::Disk);
    let (mut nodes, client) = bootstrap(&testbed);
    post(&client, &["first"]);
    let mut watchers = [client.watch_changes(lobby()), nodes[0].watch_changes(lobby())];
    watchers.iter_mut().for_each(|watcher| expect(watcher, &["first"]));
    let history =
        wait_until(&nodes[0], "a history", |status| status.history != 0 && status.applied > 0).history;
    eventually(|| nodes[0].read_local(lobby()).wait().ok().filter(|all| all.len() == 1).ok_or("not applied"));

    nodes.drain(1..).for_each(|node| node.stop().wait().unwrap());
    for id in [1, 2] {
        testbed.wipe(id);
        nodes.push(testbed.builder(id).replaces_lost(true).start().unwrap());
    }
    eventually(|| Membership::connect(&testbed.group).unwrap().recover(false)).unwrap();
    for watcher in &mut watchers {
        assert_eq!([next(watcher), next(watcher)], [const { Err(Reason::StartOver) }; 2]);
    }
    assert_ne!(nodes[0].status().history, history);

    let mut watcher = client.watch_changes(lobby());
    expect(&mut watcher, &["first"]);
    let backup = testbed.path("backup");
    BackupSource::group(&testbed.group).unwrap().save(&backup).unwrap();
    drop(nodes);
    (0..3).for_each(|id| testbed.wipe(id));
    let _nodes = [0, 1, 2].map(|id| testbed.builder::<Rooms>(id).restore(&backup).start().unwrap());
    assert_eq!(next(&mut watcher), Err(Reason::StartOver));
}

#[test]
fn watcher_outlives_a_key_rotation() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), Group::loopback(3).unwrap().replicas);
    let [config, members, clients] =
        ["cluster.toml", "keys.toml", "clients.toml"].map(|name| dir.path().join(name));
    Group::init(&config, addresses).unwrap();
    let mut group = Group::load(&config).unwrap();
    let nodes = [0, 1, 2].map(|id| {
        let builder = Node::<Rooms>::builder(group.clone(), id).data_dir(dir.path().join(id.to_string()));
        builder.config_file(&config).bootstrap(true).start().unwrap()
    });
    group.timeouts.request_timeout_ms = WAIT_LIMIT.as_millis() as u64;
    let [writer, observer] = [(); 2].map(|()| Client::<Rooms>::connect(&group).unwrap());
    let mut watcher = observer.watch_changes(lobby());
    for (number, step) in [Step::Add, Step::Send(2), Step::Drop(1)].into_iter().enumerate() {
        edit::apply(&members, step, (number == 0).then_some(true)).unwrap();
        nodes.iter().for_each(|node| _ = node.admin().reload().wait().unwrap());
        edit::write_client_keys(&members, &clients).unwrap();
        post(&writer, &[number]);
        expect(&mut watcher, &[number]);
    }
}

#[test]
fn watchers_log_nothing_even_with_leases() {
    let mut group = Group::loopback(1).unwrap();
    group.read_leases = true;
    let (nodes, client) = (start::<Rooms>(&group), Client::<Rooms>::connect(&group).unwrap());
    post(&client, &["only"]);
    let applied = nodes[0].probes().status(WAIT_LIMIT).unwrap().last_op;
    for _ in 0..20 {
        expect(&mut client.watch_changes(lobby()), &["only"]);
        std::thread::sleep(Duration::from_millis(20));
    }
    assert_eq!(nodes[0].probes().status(WAIT_LIMIT).unwrap().last_op, applied);
}

#[test]
fn bad_watcher_gets_its_cause_and_disturbs_no_other() {
    let group = Group::loopback(1).unwrap();
    let (_nodes, client) = (start::<Rooms>(&group), Client::<Rooms>::connect(&group).unwrap());
    let mut good = client.watch_changes(lobby());
    post(&client, &["first"]);
    expect(&mut good, &["first"]);

    let long_query = next(&mut client.watch_changes(("x".repeat(2000), 0)));
    assert!(matches!(long_query, Err(Reason::TooLong { max: 1024, .. })));
    (0..3).for_each(|_| _ = client.write(("large".into(), "x".repeat(1 << 20))).wait().unwrap());
    assert!(matches!(next(&mut client.watch_changes(("large".into(), 0))), Err(Reason::ReadTooLong { .. })));
    assert_eq!(next(&mut client.watch_changes(("large".into(), 2))).unwrap()[0].len(), 1 << 20);
    let raw = RawClient::connect(&group).unwrap();
    assert_eq!(next(&mut raw.watch_changes(b"no query".into())), Err(Reason::WatchRefused));
    post(&client, &["second"]);
    expect(&mut good, &["second"]);

    let without_watches = start::<Visits>(&Group::loopback(1).unwrap());
    assert_eq!(next(&mut without_watches[0].watch_changes("home".into())), Err(Reason::WatchRefused));
}

/// The example as a state machine on disk that stores nothing, so it must not restart. Its room `broken` cannot be read.
#[derive(Default)]
struct RoomsOnDisk(Rooms);

impl Api for RoomsOnDisk {
    type Command = (String, String);
    type Query = (String, usize);
    type Response = Vec<String>;
}

impl DiskApp for RoomsOnDisk {
    const NAME: &'static str = "rooms";

    fn apply(&mut self, command: (String, String), at: At) -> Result<Vec<String>, MachineError> {
        Ok(self.0.apply(command, at))
    }
    fn read(&self, query: (String, usize)) -> Result<Vec<String>, MachineError> {
        Ok(self.0.read(query))
    }
    fn watch(&self, query: (String, usize)) -> Result<Changes<Vec<String>, (String, usize)>, MachineError> {
        if query.0 == "broken" { Err("a bad block".into()) } else { Ok(self.0.watch(query)) }
    }
    fn invalidations(&self, command: &(String, String), invalidations: &mut Invalidations) {
        Rooms::invalidations(command, invalidations);
    }
    fn commit(&mut self, _: Batch<'_>) -> Result<(), MachineError> {
        Ok(())
    }
    fn records(&mut self) -> Result<Vec<(u64, Vec<u8>)>, MachineError> {
        Ok(Vec::new())
    }
    fn sync(&mut self) -> Result<(), MachineError> {
        Ok(())
    }
    fn snapshot(&self) -> Result<Image, MachineError> {
        Err("one member needs no snapshot".into())
    }
    fn restore(_: &Path, _: u32, _: &mut dyn std::io::Read) -> Result<(), MachineError> {
        Err("one member needs no snapshot".into())
    }
    fn state_digest(&self) -> Result<Option<StateDigest>, MachineError> {
        Ok(None)
    }
}

#[test]
fn state_machine_on_disk_serves_watchers() {
    let testbed = TestGroup::new(1, Durability::Disk);
    let builder = Node::on_disk(testbed.group.clone(), 0, |_| Ok(RoomsOnDisk::default()));
    let node = builder.data_dir(testbed.path(0)).timeout(WAIT_LIMIT).bootstrap(true).start().unwrap();
    let mut watcher = node.watch_changes(lobby());
    for message in ["first", "second"] {
        node.write(("lobby".into(), message.into())).wait().unwrap();
        expect(&mut watcher, &[message]);
        assert_eq!(
            next(&mut node.watch_changes(("broken".into(), 0))),
            Err(Reason::ReadFailed("a bad block".into()))
        );
    }
}
