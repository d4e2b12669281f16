//! Starting, stopping and restarting nodes.

use std::time::{Duration, Instant};

use electrode_replica::internal::client::session::Session;
use electrode_replica::{Durability, Group, Node, OpenError, RawNode, RequestKind, Role, Stopped, Typed};

use super::{TestGroup, Visits, WAIT_LIMIT, start, wait_until};

#[test]
fn application_panic_stops_only_that_member() {
    let nodes = start::<Visits>(&Group::loopback(3).unwrap());
    let mut watch = nodes[2].watch();
    // `Visits` panics on a page named like the current thread, so only member 2 does.
    assert_eq!(nodes[0].write("electrode-node-2".into()).wait(), Ok(1));
    assert_eq!(nodes[0].write("home".into()).wait(), Ok(1));
    let stopped = wait_until(&nodes[2], "it has panicked", |status| status.stopped.is_some());
    assert_eq!((stopped.role, stopped.quorum, stopped.leader), (Role::Stopped, false, None));
    let cause = nodes[2].clone().stop().wait().unwrap_err();
    assert!(
        matches!(&*cause, Stopped::Panicked { op, message } if *op > 0 && message.contains("a visit to")),
        "{cause}"
    );
    while pollster::block_on(watch.changed()).is_some() {}
    let refused = nodes[2].write("home".into()).wait().unwrap_err();
    assert!(refused.to_string().starts_with("not applied: the node or client has stopped"), "{refused}");
    assert!(refused.to_string().contains("a visit to"), "later calls report the cause: {refused}");
    assert_eq!(format!("{refused:?}"), refused.to_string(), "`main` prints errors with Debug");
    assert_eq!(nodes[1].write("home".into()).wait(), Ok(2), "the others go on");
}

#[test]
fn status_reports_quorum_loss_and_recovery() {
    // In `memory` mode, the group would not survive the restart of two members.
    let testbed = TestGroup::new(3, Durability::Disk);
    let member = |id, bootstrap| testbed.app(id).bootstrap(bootstrap).start().unwrap();
    let first = member(0, true);
    let others = [member(1, true), member(2, true)];
    assert_eq!(first.write("home".into()).wait(), Ok(1));
    let view = wait_until(&first, "it leads", |status| status.quorum && status.leader.is_some()).view;
    drop(others);
    wait_until(&first, "it is alone", |status| !status.quorum);
    let _others = [member(1, false), member(2, false)];
    let recovered = wait_until(&first, "they are back", |status| status.quorum);
    assert!(recovered.view >= view && recovered.leader.is_some());
    assert_eq!(first.write("home".into()).wait(), Ok(2));
}

#[test]
fn disk_group_survives_full_restart() {
    let testbed = TestGroup::new(3, Durability::Disk);
    for round in 0..3 {
        let nodes = [0, 1, 2].map(|id| testbed.app(id).bootstrap(round == 0).start().unwrap());
        for n in 1..=20 {
            assert_eq!(nodes[n % 3].write("home".into()).wait(), Ok((20 * round + n) as u64));
        }
    }
}

#[test]
fn start_errors_name_their_cause() {
    let group = Group::loopback(3).unwrap();
    let builder = |id| Node::<Visits>::builder(group.clone(), id);
    assert!(matches!(builder(3).start(), Err(OpenError::NoSuchMember { id: 3, members: 3 })));
    let empty = tempfile::tempdir().unwrap();
    let lost = builder(0).data_dir(empty.path()).start().unwrap_err();
    assert!(matches!(lost, OpenError::Storage(_)), "{lost}");
    assert!(!lost.to_string().contains("--"), "the library names no flag: {lost}");
    let mut on_disk = group.clone();
    on_disk.durability = Durability::Disk;
    let no_directory = Node::<Visits>::builder(on_disk, 0).start().unwrap_err();
    assert!(matches!(no_directory, OpenError::NoDirectory(Durability::Disk)), "{no_directory}");
    let _running = builder(1).start().unwrap();
    assert!(matches!(builder(1).start(), Err(OpenError::Endpoint(_))), "two members at one address");
    assert!(Group::loopback(0).is_err() && Group::loopback(33).is_err());
}

/// The command panics only on this thread, so the panic also shows that the driver ran inline.
#[test]
fn inline_panic_stops_node_but_not_caller() {
    let node = RawNode::builder(Group::loopback(1).unwrap(), 0, || Typed(Visits::default())).start().unwrap();
    let command = Typed::<Visits>::encode_command(&std::thread::current().name().unwrap().into()).unwrap();
    let (transport, group) = node.local_transport();
    let (mut client, since) = (transport.connect(), Instant::now());
    while node.status().stopped.is_none() {
        assert!(since.elapsed() < WAIT_LIMIT, "the driver never ran inline");
        let mut session = Session::<()>::new(0).with_local_member(0);
        session.begin_as(&group, RequestKind::Write, &command, Instant::now());
        client.send(session.local_message(&group, None).unwrap());
        // If the node's thread is asleep, this runs its driver on the calling thread.
        transport.ring();
        std::thread::sleep(Duration::from_millis(5));
    }
    let stopped = node.join().wait().unwrap_err();
    assert!(matches!(&*stopped, Stopped::Panicked { message, .. } if message.contains("a visit to")));
}
