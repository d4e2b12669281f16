//! Adding a member never moves a voter, and moving one never adds it.

use electrode_replica::{Change, Durability, Group, Membership, MembershipError};

use super::{TestGroup, eventually};

#[track_caller]
fn assert_refused(result: Result<Change, MembershipError>, text: &str) {
    assert!(matches!(&result, Err(MembershipError::Refused(reason)) if reason.contains(text)), "{result:?}");
}

#[test]
fn only_the_index_of_a_stopped_learner_goes_to_another_host() {
    let mut testbed = TestGroup::new(3, Durability::Disk);
    let (addresses, other) = (testbed.group.replicas.clone(), Group::loopback(1).unwrap().replicas[0]);
    let mut nodes = Vec::from([0, 1, 2].map(|id| testbed.app(id).bootstrap(true).start().unwrap()));
    nodes[0].write("home".into()).wait().unwrap();
    let mut members = Membership::connect(&testbed.group).unwrap();
    assert_refused(members.move_to(3, other), "there is no replica 3");
    assert_refused(members.add_learner(1, other), "replica 1 is a voter");
    eventually(|| members.demote(1));
    assert_refused(members.add_learner(1, other), "replica 1 is running");
    eventually(|| members.promote(1));

    nodes.remove(1).stop().wait().unwrap();
    assert_refused(members.add_learner(1, other), "replica 1 is a voter");
    assert_refused(
        Membership::connect(&testbed.group).unwrap().dry_run(true).add_learner(1, other),
        "is a voter",
    );
    assert_eq!(members.add_learner(1, addresses[1]).unwrap(), Change::Done, "a repetition changes nothing");
    assert_eq!(Vec::from_iter(members.list().unwrap().iter().map(|member| member.address)), addresses);

    eventually(|| members.demote(1));
    assert_eq!(eventually(|| members.add_learner(1, other)), Change::Done);
    testbed.wipe(1);
    testbed.group.set_address(1, other);
    let replacement = testbed.app(1).replaces_lost(true).start().unwrap();
    eventually(|| members.promote(1));
    assert_eq!(replacement.read("home".into()).wait(), Ok(1));
}
