//! Tests of waiting for durability.

use electrode_replica::{Membership, Reason};

use super::*;

fn start_all(testbed: &TestGroup) -> Vec<Node<Visits>> {
    (0..3).map(|id| testbed.app(id).bootstrap(true).start().unwrap()).collect()
}

#[test]
fn sync_needs_a_log_on_disk() {
    for durability in [Durability::Memory, Durability::Process, Durability::Disk] {
        let testbed = TestGroup::new(3, durability);
        let (nodes, client) = (start_all(&testbed), Client::<Visits>::connect(&testbed.group).unwrap());
        nodes[0].write("home".into()).wait().unwrap();
        let writer = nodes[1].writer();
        (0..200).for_each(|_| drop(writer.send("home".into()).wait().unwrap()));
        for call in [writer.sync(), client.sync(), nodes[0].sync(), nodes[2].sync()] {
            match (durability, call.wait()) {
                (Durability::Memory, Err(Reason::SyncUnavailable(cause))) => {
                    assert!(cause.contains("memory"))
                }
                (Durability::Process | Durability::Disk, Ok(())) => assert!(writer.last_op() > 200),
                other => panic!("{other:?}"),
            }
        }
    }
}

#[test]
fn sync_of_a_writer_fails_with_its_write() {
    let testbed = TestGroup::new(3, Durability::Process);
    let nodes = start_all(&testbed);
    let view = eventually(|| {
        nodes[0].write("home".into()).wait().unwrap();
        let status = nodes[0].status();
        nodes[usize::from(status.leader.unwrap_or(0))]
            .admin()
            .transfer_leadership(None)
            .wait()
            .map(|_| status.view)
    });
    let writer = nodes[0].writer().in_view(view);
    drop(writer.send("home".into()).wait().unwrap());
    assert_eq!(
        [writer.sync(), writer.sync()].map(|call| call.wait().err()),
        [const { Some(Reason::EarlierWriteFailed) }; 2]
    );
}

#[test]
fn sync_fails_across_a_recovery_until_it_is_reset() {
    let testbed = TestGroup::new(3, Durability::Process);
    let mut nodes = start_all(&testbed);
    nodes[0].write("home".into()).wait().unwrap();
    let [synced, unsynced, retrying] = [(); 3].map(|()| Client::<Visits>::connect(&testbed.group).unwrap());
    let (writer, ticket) = (unsynced.writer(), synced.session().wait().unwrap());
    synced.write_as(ticket, "home".into()).wait().unwrap();
    synced.sync().wait().unwrap();
    writer.write("home".into()).wait().unwrap();
    assert_eq!(retrying.write_as(ticket, "home".into()).wait(), Ok(2), "the client table responds");

    nodes.drain(1..).for_each(|node| node.stop().wait().unwrap());
    for id in [1, 2] {
        testbed.wipe(id);
        nodes.push(testbed.app(id).replaces_lost(true).start().unwrap());
    }
    eventually(|| Membership::connect(&testbed.group).unwrap().recover(false)).unwrap();

    assert_eq!(synced.sync().wait(), Ok(()));
    unsynced.write("later".into()).wait().unwrap();
    for call in [unsynced.sync(), unsynced.clone().sync(), writer.sync(), retrying.sync(), nodes[0].sync()] {
        assert_eq!(call.wait(), Err(Reason::WritesLost));
    }
    unsynced.reset_sync().wait().unwrap();
    let writer = unsynced.writer();
    writer.write("later".into()).wait().unwrap();
    assert_eq!((unsynced.sync().wait(), writer.sync().wait()), (Ok(()), Ok(())));
}

#[test]
fn sync_with_disk_reports_a_recovery_and_needs_no_quorum() {
    let testbed = TestGroup::new(3, Durability::Disk);
    let mut nodes = start_all(&testbed);
    nodes[0].write("home".into()).wait().unwrap();
    let [synced, unsynced] = [(); 2].map(|()| Client::<Visits>::connect(&testbed.group).unwrap());
    let writer = unsynced.writer();
    synced.write("home".into()).wait().unwrap();
    writer.write("home".into()).wait().unwrap();

    nodes.drain(1..).for_each(|node| node.stop().wait().unwrap());
    assert_eq!(synced.sync().wait(), Ok(()));
    for id in [1, 2] {
        testbed.wipe(id);
        nodes.push(testbed.app(id).replaces_lost(true).start().unwrap());
    }
    eventually(|| Membership::connect(&testbed.group).unwrap().recover(false)).unwrap();

    // A client learns of the recovery from its next write, and a node from its own replica.
    for client in [&synced, &unsynced] {
        client.write("later".into()).wait().unwrap();
    }
    for call in [unsynced.sync(), unsynced.sync(), writer.sync(), nodes[0].sync()] {
        assert_eq!(call.wait(), Err(Reason::WritesLost));
    }
    nodes[0].reset_sync().wait().unwrap();
    nodes[0].write("later".into()).wait().unwrap();
    assert_eq!((synced.sync().wait(), nodes[0].sync().wait()), (Ok(()), Ok(())));
}

#[test]
fn sync_fails_after_the_group_was_created_again() {
    let testbed = TestGroup::new(3, Durability::Process);
    let (nodes, client) = (start_all(&testbed), Client::<Visits>::connect(&testbed.group).unwrap());
    client.write("home".into()).wait().unwrap();
    eventually(|| client.sync().wait());
    client.write("home".into()).wait().unwrap();
    drop(nodes);
    (0..3).for_each(|id| testbed.wipe(id));
    let _nodes = start_all(&testbed);
    eventually(|| match client.sync().wait() {
        Err(Reason::WritesLost) => Ok(()),
        Ok(()) => panic!("it vouches for a lost write"),
        Err(other) => Err(other),
    });
    client.reset_sync().wait().unwrap();
    eventually(|| client.write("home".into()).wait());
    assert_eq!(client.sync().wait(), Ok(()));
}
