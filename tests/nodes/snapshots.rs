//! Tests with faulty applications, whose snapshots cannot be decoded or change after they are taken.

use std::net::IpAddr;
use std::sync::{Arc, RwLock};

use electrode::types::OpNumber;
use electrode_replica::internal::core::Service;
use electrode_replica::internal::wire::batch::BatchEntry;
use electrode_replica::{App, At, Builder, Durability, Group, Node, Typed, testing};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Notices, TestGroup, WAIT_LIMIT};

/// Serde writes the address in its compact form, but expects the textual form inside a tagged enum.
#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "t")]
enum Peer {
    Ip { address: IpAddr },
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Undecodable {
    writes: u64,
    peer: Option<Peer>,
}

impl App for Undecodable {
    type Command = String;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _padding: String, _: At) -> u64 {
        self.peer = Some(Peer::Ip { address: [192, 0, 2, 1].into() });
        self.writes += 1;
        self.writes
    }

    fn read(&self, (): ()) -> u64 {
        self.writes
    }
}

fn start_with_notices<A: App>(builder: Builder<Node<A>>) -> (Node<A>, Notices) {
    let notices = Notices::default();
    (builder.timeout(WAIT_LIMIT).notices(notices.callback()).start().unwrap(), notices)
}

fn log_is_kept(durability: Durability, members: u8) {
    // Enough for a snapshot, which is taken after 64 MiB of log.
    const WRITES: u64 = 68;
    let mut testbed = TestGroup::new(members, durability);
    testbed.group.timeouts.leader_timeout_ms = 10_000;
    let bootstrap = |id| start_with_notices(testbed.builder::<Undecodable>(id).bootstrap(true));
    let nodes: Vec<_> = (0..members).map(bootstrap).collect();
    for write in 1..=WRITES {
        assert_eq!(nodes[0].0.write("x".repeat(1_000_000)).wait(), Ok(write));
    }
    // A slow follower may get the last ops from a view change, and attempts its snapshot with the next op.
    let mut writes = WRITES;
    for (node, notices) in &nodes {
        writes += 1;
        assert_eq!(node.write(String::new()).wait(), Ok(writes));
        notices.expect("cannot create a snapshot: the snapshot cannot be decoded");
    }
    for (node, _) in &nodes {
        assert_eq!(node.read(()).wait(), Ok(writes));
    }
    drop(nodes);
    // The last member returns after a quorum has replayed its logs. It must need no snapshot.
    let restart = |id| start_with_notices(testbed.builder::<Undecodable>(id)).0;
    let quorum: Vec<_> = (0..=members / 2).map(restart).collect();
    quorum.iter().for_each(|node| assert_eq!(node.read(()).wait(), Ok(writes)));
    for node in (members / 2 + 1..members).map(restart) {
        assert_eq!(node.read(()).wait(), Ok(writes));
    }
}

#[test]
fn undecodable_snapshot_prevents_compaction() {
    log_is_kept(Durability::Disk, 1);
}

#[test]
#[ignore = "release tier"]
fn undecodable_snapshot_prevents_compaction_in_group() {
    log_is_kept(Durability::Disk, 3);
    log_is_kept(Durability::Process, 3);
}

#[test]
fn an_undecodable_state_is_reported_in_memory_mode() {
    let (node, notices) = start_with_notices(Node::<Undecodable>::builder(Group::loopback(1).unwrap(), 0));
    for write in 1..=40 {
        assert_eq!(node.write(String::new()).wait(), Ok(write));
    }
    notices.expect("cannot be decoded");
}

#[test]
#[should_panic(expected = "cannot be restored")]
fn determinism_check_decodes_final_state() {
    testing::assert_deterministic::<Undecodable>([String::new()]);
}

/// A counter whose clones wrongly share its value. Once the library detects this, it remembers the type for
/// the whole process, so `TEST` gives each test a distinct type.
#[derive(Clone, Default)]
struct Shared<const TEST: u8>(Arc<RwLock<u64>>);

impl<const TEST: u8> Serialize for Shared<TEST> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_ref().serialize(serializer)
    }
}

impl<'de, const TEST: u8> Deserialize<'de> for Shared<TEST> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        RwLock::deserialize(deserializer).map(|count| Self(Arc::new(count)))
    }
}

impl<const TEST: u8> App for Shared<TEST> {
    type Command = ();
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, (): (), _: At) -> u64 {
        *self.0.write().unwrap() += 1;
        self.read(())
    }

    fn read(&self, (): ()) -> u64 {
        *self.0.read().unwrap()
    }
}

#[test]
#[should_panic(expected = "command 1 changes a clone")]
fn determinism_check_detects_shared_clone() {
    testing::assert_deterministic::<Shared<0>>([(); 10]);
}

#[test]
fn a_snapshot_that_changed_is_refused_and_the_next_one_is_correct() {
    type Counter = Typed<Shared<1>>;
    let mut service = Service::<Counter>::new(8);
    let command = Counter::encode_command(&()).unwrap();
    let mut apply_and_snapshot = |op| {
        service.apply(OpNumber(op), 0, BatchEntry::whole(1, op, &command));
        service.snapshot(OpNumber(op))
    };
    let changed = apply_and_snapshot(1);
    apply_and_snapshot(2);
    let error = changed.try_encode().unwrap_err();
    assert!(error.to_string().contains("changed after it was taken"), "{error}");
    assert!(changed.write(|_| panic!("it is offered for state transfer")).is_err());

    let next = apply_and_snapshot(3);
    apply_and_snapshot(4);
    let (restored, _) = Service::<Counter>::restore(&next.encode(), 8).unwrap();
    assert_eq!(restored.machine().0.read(()), 3);
}

#[test]
fn a_node_reports_a_shared_clone_before_it_needs_a_snapshot() {
    let (node, notices) = start_with_notices(Node::<Shared<2>>::builder(Group::loopback(1).unwrap(), 0));
    for write in 1..=200 {
        assert_eq!(node.write(()).wait(), Ok(write));
    }
    notices.expect("changed after it was taken");
}
