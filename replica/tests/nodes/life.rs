//! How members begin, end and come back.

use std::time::{Duration, Instant};

use electrode_replica::client::session::Session;
use electrode_replica::node::config::Durability;
use electrode_replica::{Group, Node, OpenError, RawNode, Role, Stopped, Typed, Verb};

use super::{PATIENCE, Visits, start, wait_until};

#[test]
fn a_panic_of_the_application_ends_that_member_and_nobody_else() {
    let nodes = start::<Visits>(&Group::loopback(3).unwrap());
    let mut watch = nodes[2].watch();
    // The page is the name of the thread of member 2: there, and only there, it panics.
    assert_eq!(nodes[0].write("electrode-node-2".into()).wait(), Ok(1));
    assert_eq!(nodes[0].write("home".into()).wait(), Ok(1));
    let ended = wait_until(&nodes[2], "it has panicked", |status| status.stopped.is_some());
    assert_eq!((ended.role, ended.quorum, ended.leader), (Role::Stopped, false, None));
    let why = nodes[2].clone().stop().wait().unwrap_err();
    assert!(
        matches!(&*why, Stopped::Panicked { op, message } if *op > 0 && message.contains("a visit to")),
        "{why}"
    );
    while pollster::block_on(watch.changed()).is_some() {}
    let refused = nodes[2].write("home".into()).wait().unwrap_err();
    assert!(refused.to_string().starts_with("not applied: the node or client has stopped"), "{refused}");
    assert!(refused.to_string().contains("a visit to"), "it says why, whenever it is asked: {refused}");
    assert_eq!(format!("{refused:?}"), refused.to_string(), "what `main` prints is for people");
    assert_eq!(nodes[1].write("home".into()).wait(), Ok(2), "the others go on");
}

#[test]
fn a_quorum_that_is_lost_and_comes_back_is_told() {
    let mut group = Group::loopback(3).unwrap();
    // Two of three that lose their memory at once would be the end of it.
    group.durability = Durability::Disk;
    let directory = tempfile::tempdir().unwrap();
    let member = |id: u8, first| {
        let node = Node::<Visits>::builder(group.clone(), id).data_dir(directory.path().join(id.to_string()));
        node.bootstrap(first).start().unwrap()
    };
    let first = member(0, true);
    let others = [member(1, true), member(2, true)];
    assert_eq!(first.write("home".into()).wait(), Ok(1));
    let view = wait_until(&first, "it leads", |status| status.quorum && status.leader.is_some()).view;
    drop(others);
    wait_until(&first, "it is alone", |status| !status.quorum);
    let _others = [member(1, false), member(2, false)];
    let back = wait_until(&first, "they are back", |status| status.quorum);
    assert!(back.view >= view && back.leader.is_some());
    assert_eq!(first.write("home".into()).wait(), Ok(2));
}

#[test]
fn a_group_on_disk_comes_back_whole() {
    let directory = tempfile::tempdir().unwrap();
    let mut group = Group::loopback(3).unwrap();
    group.durability = Durability::Disk;
    let all = |first| {
        let one = |id: u8| {
            let dir = directory.path().join(id.to_string());
            Node::<Visits>::builder(group.clone(), id).data_dir(dir).bootstrap(first).start().unwrap()
        };
        [one(0), one(1), one(2)]
    };
    for life in 0..3 {
        let nodes = all(life == 0);
        for n in 1..=20 {
            assert_eq!(nodes[n % 3].write("home".into()).wait(), Ok((20 * life + n) as u64));
        }
    }
}

#[test]
fn what_cannot_start_says_why() {
    let group = Group::loopback(3).unwrap();
    let builder = |id| Node::<Visits>::builder(group.clone(), id);
    assert!(matches!(builder(3).start(), Err(OpenError::NoSuchMember { id: 3, members: 3 })));
    let empty = tempfile::tempdir().unwrap();
    let lost = builder(0).data_dir(empty.path()).start().unwrap_err();
    assert!(matches!(lost, OpenError::Storage(_)), "{lost}");
    assert!(!lost.to_string().contains("--"), "the library names no flag: {lost}");
    let mut on_disk = group.clone();
    on_disk.durability = Durability::Disk;
    let nowhere = Node::<Visits>::builder(on_disk, 0).start().unwrap_err();
    assert!(matches!(nowhere, OpenError::NoDirectory(Durability::Disk)), "{nowhere}");
    let _one = builder(1).start().unwrap();
    assert!(matches!(builder(1).start(), Err(OpenError::Endpoint(_))), "two members at one address");
    assert!(Group::loopback(0).is_err() && Group::loopback(33).is_err());
}

/// The command panics only on this thread, so the panic also shows that the driver ran inline.
#[test]
fn a_panic_in_an_inline_turn_stops_the_node_and_not_the_client() {
    let node = RawNode::builder(Group::loopback(1).unwrap(), 0, || Typed(Visits::default())).start().unwrap();
    let command = Typed::<Visits>::encode_command(&std::thread::current().name().unwrap().into()).unwrap();
    let (transport, group) = node.local_transport();
    let (mut client, since) = (transport.place(), Instant::now());
    while node.status().stopped.is_none() {
        assert!(since.elapsed() < PATIENCE, "the driver never ran inline");
        let mut session = Session::<()>::new(0);
        session.begin_as(&group, Verb::Write, &command, Instant::now());
        session.packets().for_each(|packet| client.send(packet));
        transport.ring();
        std::thread::sleep(Duration::from_millis(5));
    }
    let stopped = node.join().wait().unwrap_err();
    assert!(matches!(&*stopped, Stopped::Panicked { message, .. } if message.contains("a visit to")));
}
