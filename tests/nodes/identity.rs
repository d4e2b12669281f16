//! Data directories, snapshots, members and clients belong to one application.

use std::path::Path;

use electrode::types::OpNumber;
use electrode_replica::internal::core::Service;
use electrode_replica::{App, At, Client, Durability, Group, Node, OpenError, StorageError, Typed};
use serde::{Deserialize, Serialize};

use super::{Notices, WAIT_LIMIT, start};

macro_rules! counter {
    ($type:ident, $id:literal) => {
        #[derive(Clone, Default, Serialize, Deserialize)]
        struct $type(u64);

        impl App for $type {
            type Command = ();
            type Query = ();
            type Answer = u64;
            const MACHINE_ID: &'static str = $id;

            fn apply(&mut self, (): (), _: At) -> u64 {
                self.0 += 1;
                self.0
            }

            fn read(&self, (): ()) -> u64 {
                self.0
            }
        }
    };
}

counter!(Unnamed, "");
counter!(RenamedUnnamed, "");
counter!(Orders, "orders");
counter!(RenamedOrders, "orders");
counter!(Tickets, "tickets");

/// Starts a member, increments the counter and returns its value. Returns `None` if the directory belongs to
/// another state machine.
fn count<A: App<Command = (), Answer = u64>>(group: &Group, dir: &Path) -> Option<u64> {
    let is_new = !dir.join("replica.json").exists();
    match Node::<A>::builder(group.clone(), 0).data_dir(dir).bootstrap(is_new).timeout(WAIT_LIMIT).start() {
        Err(OpenError::Storage(StorageError::WrongMachine { .. })) => None,
        node => Some(node.unwrap().write(()).wait().unwrap()),
    }
}

#[test]
fn directory_is_bound_to_machine_id_not_type() {
    let temp = tempfile::tempdir().unwrap();
    let (mut group, dir) = (Group::loopback(1).unwrap(), temp.path());
    group.durability = Durability::Disk;
    assert_eq!(count::<Unnamed>(&group, dir), Some(1));
    assert_eq!(count::<RenamedUnnamed>(&group, dir), Some(2));
    assert_eq!(count::<Orders>(&group, dir), Some(3));
    assert_eq!(count::<Tickets>(&group, dir), None);
    assert_eq!(count::<Unnamed>(&group, dir), None);
    assert_eq!(count::<RenamedOrders>(&group, dir), Some(4));

    std::fs::write(dir.join("machine.json"), "{").unwrap();
    assert_eq!(count::<Orders>(&group, dir), Some(5));
    assert_eq!(std::fs::read(dir.join("machine.json.damaged")).unwrap(), b"{");
    assert_eq!(count::<Tickets>(&group, dir), None);
}

#[test]
fn snapshot_is_bound_to_machine_id_not_type() {
    fn restores<Writer: App, Reader: App>() -> bool {
        let bytes = Service::<Typed<Writer>>::new(8).snapshot(OpNumber(1)).encode();
        Service::<Typed<Reader>>::restore(&bytes, 8).is_ok()
    }
    assert!(restores::<Orders, RenamedOrders>());
    assert!(!restores::<Orders, Tickets>());
    assert!(
        restores::<Unnamed, Orders>() && restores::<Orders, Unnamed>(),
        "a rolling upgrade adds the name"
    );
}

#[test]
fn member_of_another_application_is_ignored_by_name() {
    let (group, notices) = (Group::loopback(3).unwrap(), [Notices::default(), Notices::default()]);
    let first = Node::<Orders>::builder(group.clone(), 0).notices(notices[0].callback()).start().unwrap();
    let _second = Node::<Unnamed>::builder(group.clone(), 1).start().unwrap();
    let stranger = Node::<Tickets>::builder(group.clone(), 2).notices(notices[1].callback()).start().unwrap();
    notices[0]
        .expect("ignoring replica 2: it runs the application \"tickets\", and this replica runs \"orders\"");
    notices[1].expect("ignoring replica 0: it runs the application \"orders\"");
    assert!(!first.status().quorum);
    drop(stranger);
}

#[test]
fn client_of_another_application_changes_nothing() {
    let group = Group::loopback(3).unwrap();
    let nodes = start::<Orders>(&group);
    assert_eq!(Client::<RenamedOrders>::connect(&group).unwrap().write(()).wait(), Ok(1));
    assert_eq!(Client::<Unnamed>::connect(&group).unwrap().write(()).wait(), Ok(2));
    let stranger = Client::<Tickets>::connect(&group).unwrap();
    for error in [stranger.write(()).wait().unwrap_err(), stranger.write(()).wait().unwrap_err()] {
        assert!(matches!(error, electrode_replica::WriteError::NotApplied(_)), "{error}");
        assert!(error.to_string().contains("\"orders\", not \"tickets\""), "{error}");
    }
    assert_eq!(nodes[0].read(()).wait(), Ok(2));
}
