//! Tests of network faults and membership changes that must end no worse than over TCP.

use electrode::auth::{Key, Keys};
use electrode::types::ReplicaId;

use super::*;

const SHORT_TIMEOUT: Duration = Duration::from_millis(80);

fn progress(group: &mut Group, id: u64) -> &raft::Progress {
    group.member(1).node.raft.prs().get(id).unwrap()
}

#[test]
fn entries_pass_a_path_mtu_black_hole() {
    for mut group in [Acks::AfterSync, Acks::Kernel].into_iter().filter_map(Group::over_ebpf) {
        [2, 3].into_iter().for_each(|id| group.shell(id, "ip link set dev $DEV mtu 1400"));
        for size in [1300, 100_000] {
            group.member(1).propose(vec![1; size]);
            group.converge(1, ALL);
        }
        assert!(group.has_warned("path MTU black hole"));

        let logged = |group: &mut Group| {
            let stats = group.member(2).node.endpoint().stats().unwrap();
            if group.acks == Acks::Kernel { stats.logged_by_kernel } else { stats.logged_by_user }
        };
        let before = logged(&mut group);
        group.member(1).propose(vec![2; 1300]);
        group.converge(1, ALL);
        assert!(logged(&mut group) > before, "smaller Prepares take the fast path");
    }
}

/// The kernel counts acks before the firewall, and the leader has no `check_quorum`.
#[test]
fn a_loaded_leader_behind_an_input_firewall_is_replaced() {
    let Some(mut group) = Group::over_ebpf(Acks::Kernel) else { return };
    group.restart_with(|config| config.peer_timeout = SHORT_TIMEOUT);
    group.shell(
        1,
        "nft 'add table inet t; add chain inet t c { type filter hook input priority 0; policy drop; }'",
    );
    group.run(ALL, |group| {
        group.member(1).propose("load");
        group.member(1).node.tick();
        !group.member(1).node.transport.is_reachable(ReplicaId(1))
    });
    assert!(group.has_warned("does not respond"));
    group.run_briefly(ALL);
    // The leader's heartbeats no longer arrive.
    let before = group.member(2).node.raft.election_elapsed;
    group.member(2).node.tick();
    group.run_briefly(ALL);
    assert_eq!(group.member(2).node.raft.election_elapsed, before + 1);

    let successor = [2, 3].into_iter().max_by_key(|id| group.members[id].log().last_index()).unwrap();
    group.elect(successor, &[2, 3]);
    group.shell(1, "nft delete table inet t");
    group.converge(successor, ALL);
}

#[test]
fn an_output_firewall_is_named() {
    let Some(mut group) = Group::over_ebpf(Acks::AfterSync) else { return };
    group.shell(
        1,
        "nft 'add table inet t; add chain inet t c { type filter hook output priority 0; policy drop; }'",
    );
    group.run(ALL, |group| group.has_warned("this host cannot send to the member at"));
}

#[test]
fn added_and_moved_members_are_reported() {
    let keys = Some(Keys::new(Key::new(1, [1; 16]).unwrap().with_encryption()));
    let groups = [(Some(Group::over_udp(Acks::AfterSync)), None), (Group::over_ebpf(Acks::Kernel), keys)];
    for (mut group, keys) in groups.into_iter().filter_map(|(group, keys)| Some((group?, keys))) {
        let configure = |config: &mut Config| {
            (config.endpoint.keys, config.peer_timeout) = (keys.clone(), SHORT_TIMEOUT);
        };
        group.restart_with(configure);
        let moved = group.stop(3);
        group.addresses[2].1.set_port(6999);
        for (id, storage) in [(4, MemStorage::new()), (3, moved)] {
            let mut config = group.config(id);
            configure(&mut config);
            group.start_with(id, storage, config);
            let mut reported = None;
            group.run(&[1, 2, id], |group| {
                reported = group.member(1).node.next_unlisted().filter(|member| member.id == id);
                reported.is_some()
            });
            let member = reported.unwrap();
            assert_eq!((member.id, member.address), group.addresses[member.position.index()]);
        }
        assert!(
            group.has_warned("ignoring member 4 at") && group.member(1).node.stats().messages_rejected > 0
        );
        group.add_addresses();
        group.member(1).propose("entry");
        group.converge(1, ALL);
    }
}

#[test]
fn a_removed_member_cannot_depose_the_leader() {
    for mut group in [Group::over_udp(Acks::AfterSync)].into_iter().chain(Group::over_ebpf(Acks::Kernel)) {
        let storage = group.stop(3);
        group.propose_change(&[(ConfChangeType::RemoveNode, 3)]);
        group.converge(1, &[1, 2]);
        [1, 2].into_iter().for_each(|id| group.member(id).node.set_removed([3]).unwrap());
        group.start(3, storage);
        group.member(3).node.campaign().unwrap();
        group.run(ALL, |group| group.has_warned("member 3, which was removed"));
        group.run_briefly(ALL);
        group.member(1).propose("entry");
        group.converge(1, &[1, 2]);
        assert_eq!(group.member(1).node.raft.term, 1);

        group.stop(3);
        group.addresses[2].0 = 6;
        group.add_addresses();
        group.propose_change(&[(ConfChangeType::AddLearnerNode, 6)]);
        group.start(6, new_storage());
        group.converge(1, &[1, 2, 6]);
    }
}

#[test]
fn a_snapshot_for_a_dead_member_fails_and_is_freed() {
    for is_removed in [false, true] {
        let mut group = Group::over_udp(Acks::AfterSync);
        if !is_removed {
            group.restart_with(|config| config.peer_timeout = SHORT_TIMEOUT);
        }
        group.member(1).filter = |message| {
            if message.get_msg_type() == MessageType::MsgSnapshot {
                message.mut_snapshot().data = std::iter::repeat_n(7, 2_000_000).collect();
            }
            true
        };
        group.member(3).node.request_snapshot().unwrap();
        group.run(ALL, |group| progress(group, 3).state == raft::ProgressState::Snapshot);
        let storage = group.crash(3);
        let queued = |group: &mut Group| group.member(1).node.transport.queued_bytes(ReplicaId(2));
        assert!(queued(&mut group) > 1_000_000);
        group.member(1).node.set_removed(is_removed.then_some(3)).unwrap();
        group.run(&[1, 2], |group| queued(group) == 0);
        assert!(group.has_warned("the snapshot for member 3 has failed"));
        let failed = progress(&mut group, 3);
        assert_eq!((failed.state, failed.next_idx), (raft::ProgressState::Probe, failed.matched + 1));

        group.member(1).node.set_removed([]).unwrap();
        group.start(3, storage);
        group.converge(1, ALL);
    }
}

#[test]
fn leadership_moves_to_a_learner_that_has_not_applied_its_promotion() {
    let Some(mut group) = Group::over_ebpf(Acks::Kernel) else { return };
    group.add_addresses();
    group.start(4, new_storage());
    group.propose_change(&[(ConfChangeType::AddLearnerNode, 4)]);
    group.converge(1, &[1, 2, 3, 4]);
    group.propose_change(&[(ConfChangeType::AddNode, 4)]);
    group.run(&[1], |group| group.member(1).node.raft.prs().conf().voters().contains(4));
    group.member(1).node.transfer_leader(4);
    group.run_briefly(&[1]);
    group.converge(4, &[1, 2, 3, 4]);
}

#[test]
fn an_abandoned_transfer_starts_no_election() {
    let mut group = Group::over_udp(Acks::Kernel);
    group.propose_change(&[(ConfChangeType::RemoveNode, 3)]);
    group.run(&[1, 3], |group| group.member(1).node.raft.prs().get(3).is_none());
    // Member 2 sees the change, but does not apply it.
    group.run(&[1], |group| {
        group.member(2).poll();
        group.member(2).log().committed == group.member(1).log().committed
    });
    let mut ready = group.member(2).node.ready();
    group.member(2).node.store().wl().append(ready.entries()).unwrap();
    let mut entries = ready.take_committed_entries();
    entries.extend(group.member(2).node.advance_append(ready).take_committed_entries());
    group.member(2).node.step(codec::message(MessageType::MsgTimeoutNow, 1, 2, 1)).unwrap();
    assert!(group.member(2).node.transfer.is_some());

    (0..group.member(2).node.raft.election_timeout()).for_each(|_| _ = group.member(2).node.tick());
    group.member(2).apply(entries);
    group.member(2).node.advance_apply();
    group.run_briefly(&[1, 2]);
    assert_eq!(group.member(2).node.raft.term, 1);
}
