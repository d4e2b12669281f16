//! The detailed status, and the snapshots that an application requests or configures.

use electrode_replica::{
    App, At, DetailedStatus, Durability, Group, MemberRole, Membership, Node, SnapshotError,
};

use super::{TestGroup, Visits, WAIT_LIMIT, eventually, start};

#[track_caller]
fn await_status(node: &Node<Visits>, predicate: impl Fn(&DetailedStatus) -> bool) -> DetailedStatus {
    eventually(|| {
        let status = node.probes().status(WAIT_LIMIT).unwrap();
        if predicate(&status) { Ok(status) } else { Err(format!("{status:?}")) }
    })
}

#[test]
fn leader_shows_the_roles_and_the_progress_of_the_members() {
    let mut group = Group::loopback(3).unwrap();
    (group.timeouts.leader_timeout_ms, group.timeouts.request_timeout_ms) = (2000, 60_000);
    let mut nodes = start::<Visits>(&group);
    let (mut members, spare) = (Membership::connect(&group).unwrap(), Group::loopback(2).unwrap().replicas);
    nodes[0].write("home".into()).wait().unwrap();
    eventually(|| members.add_learner(3, spare[0]));
    eventually(|| members.add_learner(4, spare[1]));
    eventually(|| members.forget(4));
    let follower = await_status(&nodes[2], |status| {
        status.members.get(4).is_some_and(|it| it.role == MemberRole::Removed)
    });
    assert!(follower.members.iter().all(|member| member.acknowledged.is_none()));
    let leader = nodes.remove(follower.leader.unwrap().into());
    let stopped = usize::from(nodes.pop().unwrap().status().id);
    leader.write("home".into()).wait().unwrap();

    let status = await_status(&leader, |status| status.applied == status.last_op);
    let roles = Vec::from_iter(status.members.iter().map(|member| member.role));
    assert_eq!(
        roles,
        [[MemberRole::Voter; 3].as_slice(), &[MemberRole::Learner, MemberRole::Removed]].concat()
    );
    assert_eq!(
        Vec::from_iter(status.members.iter().map(|member| member.address)),
        [group.replicas, spare].concat()
    );
    assert_eq!((status.leader, status.commit), (Some(status.id), status.last_op));
    assert_eq!(status.members[usize::from(nodes[0].status().id)].acknowledged, Some(status.last_op));
    assert!(status.members[stopped].acknowledged.unwrap() < status.last_op);
    assert_eq!((status.diverged, status.snapshot), (None, None));
    assert_eq!(leader.admin().take_snapshot().wait(), Err(SnapshotError::NoLog));
}

#[test]
fn requested_snapshot_is_reported_and_survives_a_restart() {
    let testbed = TestGroup::new(3, Durability::Disk);
    let nodes = [0, 1, 2].map(|id| testbed.app(id).bootstrap(true).start().unwrap());
    let (page, writer) = ("long".repeat(1000), nodes[0].writer());
    writer.write(page.clone()).wait().unwrap();
    for node in &nodes {
        node.wait_applied(writer.last_op()).wait().unwrap();
        let op = node.admin().take_snapshot().wait().unwrap();
        let status = await_status(node, |_| true);
        let snapshot = status.snapshot.unwrap();
        assert!(op >= writer.last_op() && (4000..5000).contains(&snapshot.bytes), "{snapshot:?}");
        assert_eq!((snapshot.op, status.snapshots_stored), (op, 1));
        let metrics = node.probes().metrics(WAIT_LIMIT).unwrap();
        let size = format!("snapshot_bytes {}.0", snapshot.bytes);
        for line in ["snapshots_total 1.0", &size, "snapshot_age_seconds ", "snapshot_duration_seconds "] {
            assert!(metrics.contains(&format!("\nelectrode_{line}")), "{line}: {metrics}");
        }
    }
    let (admin, before) = (nodes[0].admin().clone(), await_status(&nodes[0], |_| true).snapshot.unwrap());
    nodes[0].write("home".into()).wait().unwrap();
    drop(nodes);
    assert_eq!(admin.take_snapshot().wait(), Err(SnapshotError::Stopped));

    let first = testbed.app(0).start().unwrap();
    let status =
        await_status(&first, |status| status.snapshot.is_some_and(|snapshot| snapshot.age.is_some()));
    let after = status.snapshot.unwrap();
    assert_eq!(
        (after.op, after.bytes, after.duration, status.snapshots_stored),
        (before.op, before.bytes, None, 0)
    );
    assert_eq!(first.admin().take_snapshot().wait(), Err(SnapshotError::NotLoaded));
    let _second = testbed.app(1).start().unwrap();
    assert_eq!([page, "home".into()].map(|page| first.read(page).wait()), [Ok(1), Ok(1)]);
}

#[test]
fn configured_log_size_triggers_snapshots_even_of_a_larger_state() {
    let mut testbed = TestGroup::new(1, Durability::Disk);
    let path = testbed.path("cluster.toml");
    testbed.group.save(&path).unwrap();
    let node = testbed.app(0).bootstrap(true).config_file(&path).start().unwrap();
    node.write("x".repeat(1_000_000)).wait().unwrap();
    assert_eq!(await_status(&node, |_| true).snapshot, None);
    let mut op = node.admin().take_snapshot().wait().unwrap();

    testbed.group.snapshot_log_bytes = Some(100_000);
    testbed.group.save(&path).unwrap();
    assert_eq!(node.admin().reload().wait().unwrap(), ["snapshot_log_bytes = 100000"]);
    for count in 2..4 {
        (0..110).for_each(|_| _ = node.write("y".repeat(1000)).wait().unwrap());
        let status = await_status(&node, |status| status.snapshot.unwrap().op > op);
        assert_eq!(status.snapshots_stored, count);
        op = status.snapshot.unwrap().op;
    }

    std::fs::write(&path, testbed.group.to_toml().replace("= 100000", "= 64")).unwrap();
    let error = node.admin().reload().wait().unwrap_err().to_string();
    assert!(error.contains("snapshot_log_bytes = 64: must be at least 65536"), "{error}");
}

/// Reports the size that its last command has named.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Claimed(u64);

impl App for Claimed {
    type Command = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, bytes: u64, _: At) {
        self.0 = bytes;
    }

    fn read(&self, (): ()) {}

    fn state_bytes(&self) -> Option<u64> {
        Some(self.0)
    }

    fn grows(_: &u64) -> bool {
        false
    }
}

#[test]
fn neither_a_request_nor_the_setting_starts_a_snapshot_without_room() {
    let mut testbed = TestGroup::new(1, Durability::Disk);
    testbed.group.snapshot_log_bytes = Some(64 << 10);
    let node = testbed.builder::<Claimed>(0).bootstrap(true).start().unwrap();
    node.write(1 << 60).wait().unwrap();
    assert_eq!(node.admin().take_snapshot().wait(), Err(SnapshotError::NoSpace));
    let writer = node.writer();
    (0..5000).for_each(|_| drop(writer.send(1 << 60).wait().unwrap()));
    writer.write(1 << 60).wait().unwrap();
    assert_eq!(node.probes().status(WAIT_LIMIT).unwrap().snapshot, None);
    node.write(1).wait().unwrap();
    assert_eq!(node.admin().take_snapshot().wait(), Ok(node.status().applied));
}
