//! Tests of the safety hazards that arise when the kernel acknowledges entries on behalf of raft-rs.
//!
//! Each scenario must pass, and must fail once the matching deliberate bug is enabled. The *gate* lets the
//! kernel log and acknowledge entries; freezing it stops that.

use super::super::planted_bug::{ENABLED_BUG, PlantedBug};
use super::*;

#[track_caller]
fn check(acks: Acks, bug: PlantedBug, symptom: &str, scenario: impl Fn(&mut Group)) {
    let Some(()) = Group::over_ebpf(acks).as_mut().map(&scenario) else { return };
    ENABLED_BUG.set(Some(bug));
    let outcome = catch_unwind(AssertUnwindSafe(|| scenario(&mut Group::over_ebpf(acks).unwrap())));
    ENABLED_BUG.set(None);
    let panic = outcome.expect_err("the planted bug went unnoticed");
    let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
    assert!(text.is_some_and(|text| text.contains(symptom)), "{text:?}");
}

/// Returns a message to member 2 in term 1.
fn message(msg_type: MessageType, from: u64) -> Message {
    codec::message(msg_type, from, 2, 1)
}

#[test]
fn a_stale_tail_keeps_the_gate_frozen_at_the_first_heartbeat() {
    check(Acks::Kernel, PlantedBug::JoinOverStaleTail, "joined over a stale tail", |group| {
        let storage = group.stop(1);
        let stale = (2..=10).map(|index| Entry { index, term: 1, data: "stale".into(), ..Entry::default() });
        storage.wl().append(&stale.collect::<Vec<_>>()).unwrap();
        group.member(2).filter =
            |message| message.to != 1 || message.get_msg_type() != MessageType::MsgAppend;
        group.elect(2, &[2, 3]);
        group.stop(3);
        group.start(1, storage);
        group.run(&[1, 2], |group| group.member(1).node.raft.leader_id == 2);

        group.member(2).node.transport.invite(electrode::types::ReplicaId(0));
        group.run(&[1, 2], |group| {
            group
                .member(1)
                .node
                .transport
                .invitation()
                .or(group.member(1).node.transport.following())
                .is_some()
        });
        assert!(group.member(1).node.transport.following().is_none(), "joined over a stale tail");
        let index = group.member(2).propose("new");
        group.run_briefly(&[1, 2]);
        assert!(group.member(2).log().committed < index);

        group.member(2).filter = |_| true;
        group.converge(2, &[1, 2]);
        assert_eq!(group.member(1).applied, ["new"]);
    });
}

/// Checks that member 2's vote request covers an entry that only its kernel has seen, and that the kernel
/// acknowledges no entries afterwards.
fn campaign_freezes_the_gate(campaign: fn(&mut Node<MemStorage>)) {
    check(Acks::Kernel, PlantedBug::NoFreeze, "omits an acknowledged entry", |group| {
        let storage = group.stop(3);
        let index = group.commit_with_kernel_acks("committed");
        campaign(&mut group.member(2).node);
        let request = group.member(2).node.raft.msgs.last().unwrap();
        assert_eq!(
            (request.get_msg_type(), request.index),
            (MessageType::MsgRequestVote, index),
            "omits an acknowledged entry"
        );
        group.member(1).propose("too late");
        group.run_briefly(&[1]);
        assert_eq!(group.member(1).applied, ["committed"]);

        group.start(3, storage);
        group.run_briefly(&[3]);
        group.converge(2, &[2, 3]);
        assert_eq!(group.member(3).applied, ["committed"]);
    });
}

#[test]
fn timeout_now_freezes_the_gate() {
    campaign_freezes_the_gate(|node| node.step(message(MessageType::MsgTimeoutNow, 1)).unwrap());
}

#[test]
fn an_explicit_campaign_freezes_the_gate() {
    campaign_freezes_the_gate(|node| node.campaign().unwrap());
}

#[test]
fn an_election_timeout_freezes_the_gate() {
    campaign_freezes_the_gate(|node| while !node.tick() {});
}

#[test]
fn a_vote_covers_the_undrained_log() {
    check(Acks::Kernel, PlantedBug::NoFreeze, "voted for a shorter log", |group| {
        let index = group.commit_with_kernel_acks("committed") - 1;
        group
            .member(2)
            .node
            .step(Message { term: 2, log_term: 1, index, ..message(MessageType::MsgRequestVote, 3) })
            .unwrap();
        assert!(group.member(2).node.raft.msgs.last().unwrap().reject, "voted for a shorter log");
    });
}

#[test]
fn a_heartbeat_may_commit_beyond_the_drained_log() {
    check(Acks::Kernel, PlantedBug::NoDrain, "out of range", |group| {
        let commit = group.commit_with_kernel_acks("committed");
        group.member(2).node.step(Message { commit, ..message(MessageType::MsgHeartbeat, 1) }).unwrap();
        assert_eq!(group.member(2).log().committed, commit);
    });
}

#[test]
fn nothing_is_acknowledged_while_a_snapshot_is_requested() {
    check(Acks::Kernel, PlantedBug::NoFreeze, "would discard an acknowledged entry", |group| {
        group.stop(3);
        let index = group.commit_with_kernel_acks("before");
        group.member(2).node.request_snapshot().unwrap();
        assert_eq!(
            group.member(2).node.raft.pending_request_snapshot,
            index,
            "would discard an acknowledged entry"
        );
        group.member(1).propose("during");
        group.run_briefly(&[1]);
        assert_eq!(group.member(1).applied, ["before"]);

        group.converge(1, &[1, 2]);
        assert_eq!(group.member(2).snapshots.len(), 1);
        assert_eq!(group.member(2).applied.last().unwrap(), "during");
    });
}

#[test]
fn acknowledged_entries_survive_a_crash_before_they_are_persisted() {
    check(Acks::Kernel, PlantedBug::LogNotPinned, "lost acknowledged entries", |group| {
        let (stale_storage, large) = (group.stop(3), "x".repeat(20_000));
        group.commit_with_kernel_acks("drained");
        group.member(2).poll();
        let index = group.commit_with_kernel_acks(&*large);
        group.crash(1);
        // The entries also survive a second crash during recovery, and a change of the `acks` setting.
        for acks in [Acks::Kernel, Acks::AfterSync] {
            let storage = group.crash(2);
            group.acks = acks;
            group.start(2, storage);
            assert_eq!(group.member(2).log().last_index(), index, "lost acknowledged entries");
        }
        group.start(3, stale_storage);
        group.elect(2, &[2, 3]);
        assert_eq!(group.member(3).applied, ["drained", &large]);
    });
}

#[test]
fn by_default_an_ack_waits_for_the_sync() {
    check(Acks::default(), PlantedBug::AckBeforeSync, "committed before the sync", |group| {
        let index = group.member(1).propose("entry");
        group.run(&[1], |group| {
            group.member(2).poll();
            group.member(2).log().last_index() == index
        });
        let mut ready = group.member(2).node.ready();
        let number = ready.number();
        group.member(2).persist(&mut ready);
        group.member(2).node.advance_append_async(ready);
        group.member(2).poll();
        group.run_briefly(&[1]);
        assert!(group.member(1).applied.is_empty(), "committed before the sync");
        group.member(2).node.on_persist_ready(number);
        group.run(&[1], |group| group.member(1).applied == ["entry"]);
    });
}

#[test]
fn after_a_host_crash_a_member_votes_only_once_it_has_caught_up() {
    check(Acks::Kernel, PlantedBug::VoteWhileRecovering, "elected without a committed entry", |group| {
        let stale_storage = group.stop(3);
        group.commit_with_kernel_acks("committed");
        let storage = group.crash(2);
        group.reboot(2);
        group.start(2, storage);
        // A clean restart does not end the recovery.
        let storage = group.stop(2);
        group.start(2, storage);
        group.start(3, stale_storage);
        group.member(3).node.campaign().unwrap();
        group.run_briefly(&[2, 3]);
        assert_eq!(
            group.member(3).node.raft.state,
            StateRole::Candidate,
            "elected without a committed entry"
        );
        assert!(group.member(2).node.campaign().is_err() && !(0..100).any(|_| group.member(2).node.tick()));

        // Member 1 is still the leader, and its match index for member 2 still includes the lost entry.
        let stale_storage = group.stop(3);
        group.converge(1, &[1, 2]);
        assert!(!group.member(2).node.is_recovering());
        group.start(3, stale_storage);
        group.run_briefly(&[2, 3]);
        group.member(2).node.campaign().unwrap();
        group.elect(2, &[2, 3]);
        assert_eq!(group.member(3).applied, ["committed"]);
    });
}

#[test]
fn a_joint_configuration_needs_both_majorities() {
    use ConfChangeType::{AddNode, RemoveNode};
    check(Acks::Kernel, PlantedBug::CommitByThreshold, "committed by one majority", |group| {
        group.add_addresses();
        [4, 5].into_iter().for_each(|id| group.start(id, new_storage()));
        group.propose_change(&[(AddNode, 4), (AddNode, 5), (RemoveNode, 2), (RemoveNode, 3)]);
        for (absent, present) in [([2, 3], [1, 4, 5]), ([4, 5], [1, 2, 3])] {
            group.converge(1, &[1, 2, 3, 4, 5]);
            absent.iter().for_each(|id| group.member(*id).node.transport.leave().unwrap());
            let index = group.member(1).propose("joint");
            group.run_briefly(&present);
            assert!(group.member(1).log().committed < index, "committed by one majority");
            group.run(&[1, absent[0]], |group| group.member(1).log().committed == index);
        }
        group.converge(1, &[1, 2, 3, 4, 5]);
        group.propose_change(&[]);
        group.converge(1, &[1, 4, 5]);
        group.run(&[2], |group| !group.member(2).node.raft.promotable());
        [2, 3, 4].into_iter().for_each(|id| _ = group.stop(id));
        assert_eq!(group.commit_with_kernel_acks("new voters"), group.member(1).log().committed);
    });
}

#[test]
fn stalled_followers_do_not_renew_the_lease() {
    check(Acks::Kernel, PlantedBug::AckCountsAsActivity, "kept its lease", |group| {
        group.member(1).node.configure(|raft| raft.set_check_quorum(true));
        // Responses to earlier heartbeats may still arrive in the first period.
        for _ in 0..3 * group.member(1).node.raft.election_timeout() {
            if group.member(1).node.raft.state == StateRole::Leader {
                group.commit_with_kernel_acks("entry");
                group.member(1).node.tick();
            }
        }
        assert!(group.member(1).node.raft.state == StateRole::Follower, "the leader kept its lease");
    });
}
