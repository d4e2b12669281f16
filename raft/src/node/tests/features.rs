//! Tests of raft-rs's features through the adapter, of restarts and of invalid input.

use super::*;

#[test]
fn entries_of_any_size_travel_by_broadcast_and_leadership_can_be_transferred() {
    for mut group in Group::variants() {
        let unicast = group.member(1).node.stats().entries_unicast;
        let values = [1, 1374, 1375, 70_000, 3_000_000, 2].map(|size: usize| vec![size as u8; size]);
        for value in &values {
            group.member(1).node.propose(b"context".into(), value.clone()).unwrap();
            group.member(1).step();
        }
        group.converge(1, ALL);
        assert!(
            group.member(2).applied == values
                && group.member(3).log().all_entries() == group.member(1).log().all_entries()
        );
        assert_eq!(
            (group.member(1).node.stats().entries_unicast, group.member(3).node.stats().entries_received),
            (unicast, 6)
        );
        let (leader, follower) = (
            group.member(1).node.endpoint().stats().unwrap(),
            group.member(2).node.endpoint().stats().unwrap(),
        );
        // `carriers` counts the datagrams that the leader handed to the kernel for broadcasting.
        assert_eq!(leader.carriers > 0, group.kernel.is_some());
        assert_eq!(follower.logged_by_kernel > 0, group.kernel.is_some() && group.acks == Acks::Kernel);

        for (old, new) in [(1, 3), (3, 1)] {
            group.member(old).propose("in flight");
            group.member(old).node.transfer_leader(new);
            group.converge(new, ALL);
            group.member(2).propose("forwarded");
            group.run(ALL, |group| {
                group.member(2).applied.ends_with(&["in flight".into(), "forwarded".into()])
            });
            group.member(2).node.read_index(b"read".into());
            group.run(ALL, |group| !group.member(2).reads.is_empty());
            assert_eq!(group.member(2).reads.remove(0).index, group.member(new).log().last_index());
        }
    }
}

#[test]
fn learner_starts_from_large_snapshot_and_can_be_replaced() {
    for mut group in Group::variants() {
        group.member(1).filter = |message| {
            message
                .snapshot
                .as_mut()
                .into_iter()
                .for_each(|snapshot| snapshot.data = std::iter::repeat_n(7, 2_000_000).collect());
            true
        };
        for id in [4, 99] {
            group.propose_change(&[(ConfChangeType::AddLearnerNode, id)]);
            group.converge(1, ALL);
            let index = group.member(1).propose("compacted");
            group.converge(1, ALL);
            group.member(1).node.store().wl().compact(index).unwrap();
            assert!(group.member(1).node.stats().messages_dropped > 0, "the learner has no address yet");
            group.addresses[3].0 = id;
            group.add_addresses();
            group.start(id, MemStorage::new());
            group.converge(1, &[1, 2, 3, id]);
            assert!(group.member(id).snapshots == [vec![7; 2_000_000]]);

            [2, 3].iter().for_each(|voter| group.member(*voter).node.transport.leave().unwrap());
            group.member(1).propose("needs a voter");
            group.run(&[1, id], |group| group.member(1).node.raft.prs().get(id).unwrap().matched > index);
            assert_eq!(group.member(1).log().committed, index);
            group.propose_change(&[(ConfChangeType::RemoveNode, id)]);
            group.converge(1, ALL);
            group.stop(id);
        }
    }
}

#[test]
fn follower_beyond_backlog_limit_catches_up_by_unicast() {
    let mut group = Group::over_udp(Acks::AfterSync);
    for _ in 0..(electrode::transport::BACKLOG_BYTES_MAX >> 22) + 3 {
        group.member(1).propose(vec![0; 4 << 20]);
        group.converge(1, &[1, 2]);
    }
    assert_eq!(group.member(1).node.raft.prs().get(3).unwrap().state, raft::ProgressState::Probe);
    group.converge(1, ALL);
    let stats = group.member(1).node.stats();
    assert!(stats.messages_dropped == 0 && stats.entries_unicast >= 19, "{stats:?}");
}

#[test]
fn a_large_probe_is_sent_once_despite_heartbeats() {
    let mut group = Group::over_udp(Acks::AfterSync);
    group.member(1).node.report_unreachable(3);
    group.member(1).propose(vec![0; 4 << 20]);
    let before = group.member(1).node.stats().entries_unicast;
    for _ in 0..10 {
        let response = codec::message(MessageType::MsgHeartbeatResponse, 3, 1, 1);
        group.member(1).node.step(response).unwrap();
        group.member(1).step();
    }
    assert_eq!(group.member(1).node.stats().entries_unicast - before, 1);
    group.converge(1, ALL);
}

#[test]
fn members_with_equal_keys_replicate_and_a_wrong_key_is_counted() {
    use electrode::auth::{Key, Keys};
    for mut group in [Group::over_udp(Acks::Kernel)].into_iter().chain(Group::over_ebpf(Acks::Kernel)) {
        for (id, storage) in [1, 2, 3].map(|id| (id, group.stop(id))) {
            let mut config = group.config(id);
            config.endpoint.keys = Some(Keys::new(Key::new(1, [1 + u8::from(id == 3); 16]).unwrap()));
            group.start_with(id, storage, config);
        }
        group.elect(1, &[1, 2]);
        group.run(ALL, |group| group.member(3).node.stats().messages_rejected > 0);
        assert_eq!(group.member(3).node.raft.term, 1);
        assert!(group.has_warned("fail authentication"));
    }
}

#[test]
fn encryption_is_enabled_while_large_entries_are_in_flight() {
    use electrode::auth::{Key, Keys};
    let (old, new) = (Key::new(1, [1; 16]).unwrap(), Key::new(2, [2; 16]).unwrap().with_encryption());
    let both = |sends: &Key, accepts: &Key| Keys::new(sends.clone()).with(accepts.clone()).unwrap();
    for mut group in [Group::over_udp(Acks::Kernel)].into_iter().chain(Group::over_ebpf(Acks::Kernel)) {
        group.restart_with(|config| config.endpoint.keys = Some(Keys::new(old.clone())));
        for keys in [both(&old, &new), both(&new, &old), Keys::new(new.clone())] {
            for id in [1, 2, 3] {
                group.member(1).propose(vec![7; 100_000]);
                group.member(1).step();
                group.member(id).node.set_keys(&keys).unwrap();
            }
            group.converge(1, ALL);
        }
        assert_eq!(group.member(3).applied.iter().filter(|data| data[..] == [7; 100_000]).count(), 9);
    }
}

#[test]
fn unresponsive_follower_falls_back_to_unicast() {
    let mut group = Group::over_udp(Acks::AfterSync);
    group.member(1).propose("entry");
    group.run(&[1], |group| {
        group.member(1).node.raft.prs().get(3).unwrap().state == raft::ProgressState::Probe
    });
    group.converge(1, ALL);
}

#[test]
fn a_follower_with_a_slow_disk_stops_acknowledging() {
    let mut group = Group::over_udp(Acks::Kernel);
    for _ in 0..electrode::transport::BACKLOG_BYTES_MAX >> 22 {
        let index = group.member(1).propose(vec![0; 4 << 20]);
        group.run(&[1], |group| {
            group.member(2).poll();
            group.member(2).log().last_index() == index
        });
    }
    assert!(group.member(2).node.transport.following().is_none());
    group.converge(1, &[1, 2]);
}

/// This can happen when a restarted member replays old membership changes.
#[test]
fn replacing_a_live_member_and_restoring_it_resets_both_ends() {
    let mut group = Group::over_udp(Acks::AfterSync);
    for (id, position) in [(1, 1), (3, 0)] {
        let mut earlier = group.addresses.clone();
        earlier[position].0 = 99;
        group.member(id).node.set_members(earlier).unwrap();
        group.add_addresses();
        group.member(1).propose("entry");
        group.converge(1, ALL);
    }
}

/// The transport's journal holds acknowledged entries until raft-rs has stored them.
#[test]
fn journal_does_not_overwrite_stored_entries_of_later_term() {
    let mut group = group_with_journal();
    let storage = group.crash(2);
    storage.wl().append(&[Entry { index: 2, term: 2, ..Entry::default() }]).unwrap();
    group.start(2, storage);
    assert_eq!(group.member(2).log().last_term(), 2);
}

/// Returns a group in which member 2 has acknowledged an entry that is in the transport's journal, but not
/// yet in raft-rs's storage.
fn group_with_journal() -> Group {
    let mut group = Group::over_udp(Acks::Kernel);
    group.member(1).propose("entry");
    group.run(&[1], |group| {
        group.member(2).poll();
        !group.member(1).applied.is_empty()
    });
    group
}

#[test]
fn leader_and_cleanly_stopped_follower_need_no_recovery_after_reboot() {
    let mut group = group_with_journal();
    for (id, storage) in [(1, group.crash(1)), (2, group.stop(2))] {
        group.reboot(id);
        group.start(id, storage);
        assert_eq!((group.member(id).node.is_recovering(), group.member(id).log().last_index()), (false, 2));
    }
}

#[test]
fn a_member_whose_files_are_lost_or_damaged_recovers() {
    let damages: [fn(std::path::PathBuf) -> std::io::Result<()>; 3] = [
        std::fs::remove_dir_all,
        |dir| std::fs::remove_file(dir.join("journal-0")),
        |dir| {
            std::fs::write(dir.join("journal-0"), std::fs::read(dir.join("journal-0"))?.to_ascii_uppercase())
        },
    ];
    for damage in damages {
        let mut group = group_with_journal();
        let storage = group.crash(2);
        damage(group.config(2).dir).unwrap();
        group.start(2, storage);
        assert!(group.member(2).node.is_recovering());
    }
    let Some(mut group) = Group::over_ebpf(Acks::Kernel) else { return };
    let storage = group.crash(2);
    std::fs::read_dir(group.config(2).pin_dir)
        .unwrap()
        .for_each(|log| _ = std::fs::remove_dir_all(log.unwrap().path()));
    group.start(2, storage);
    assert!(group.member(2).node.is_recovering());
}

#[test]
fn after_a_power_cut_the_operator_can_accept_the_loss() {
    let mut group = group_with_journal();
    for (id, storage) in [1, 2, 3].map(|id| (id, group.crash(id))) {
        group.reboot(id);
        group.start(id, storage);
    }
    group.member(1).node.campaign().unwrap();
    group.run_briefly(ALL);
    assert_eq!(group.member(1).node.raft.state, StateRole::Candidate);
    group.member(2).node.accept_data_loss().unwrap();
    group.elect(1, ALL);
    assert_eq!(group.member(3).applied, ["entry"]);
}

#[test]
fn configuration_errors_name_their_cause() {
    let mut group = group_with_journal();
    let [one, two, three, ..] = group.addresses[..] else { unreachable!() };
    group.crash(2);
    for (id, members, cause) in [
        (2, vec![one, three], "ID 2 is not listed"),
        (2, vec![one, two, (1, three.1)], "ID 1 is listed twice"),
        (2, vec![(0, one.1), two], "reserves ID 0"),
        (2, vec![one, two, (3, (three.1.ip(), 0).into())], "ID 3: other members cannot reach"),
        (2, vec![two; 300], "limit of 32"),
        (2, vec![two, (3, two.1)], "share the address"),
        (3, vec![one, two, three], "another member is using it"),
        (2, vec![one, two, three], "its storage has lost"),
    ] {
        let error = group.open(id, new_storage(), Config { members, ..group.config(id) }).err().expect(cause);
        assert!(error.to_string().contains(cause), "{error}");
    }
    for (members, cause) in [
        (vec![one, two], "cannot shrink"),
        (vec![one, three, two], "changed its position"),
        (vec![(1, group.addresses[4].1), two, three], "restart it"),
    ] {
        assert!(group.member(1).node.set_members(members).unwrap_err().to_string().contains(cause));
    }
    let mut reordered =
        group.open(2, new_storage(), Config { members: vec![one, three, two], ..group.config(4) }).unwrap();
    group.run(&[1], |group| {
        reordered.wait(Duration::ZERO).unwrap();
        group.member(1).node.stats().messages_rejected > 0
    });
}

#[test]
fn error_names_unusable_pin_dir() {
    let Some(mut group) = Group::over_ebpf(Acks::Kernel) else { return };
    let storage = group.crash(2);
    for pin_dir in [group.dir.path().join("not-bpffs"), "/dev/null/pins".into()] {
        let config = Config { pin_dir: pin_dir.clone(), ..group.config(2) };
        let error = group.open(2, storage.clone(), config).err().expect("it cannot pin").to_string();
        assert!(error.contains("`pin_dir`") && error.contains(pin_dir.to_str().unwrap()), "{error}");
    }
}

#[test]
fn a_node_whose_directory_fails_stops() {
    let mut group = Group::over_udp(Acks::Kernel);
    std::fs::remove_dir_all(group.config(2).dir).unwrap();
    assert!(group.member(2).node.campaign().is_err());
    assert!(group.member(2).node.wait(Duration::ZERO).unwrap_err().to_string().starts_with("directory /"));
    assert!(matches!(group.member(2).node.wait(Duration::ZERO), Err(crate::Error::Stopped)));
}

#[test]
fn a_waker_ends_each_wait() {
    let mut group = Group::over_udp(Acks::AfterSync);
    group.run_briefly(&[2]);
    for _ in 0..3 {
        let waker = group.member(2).node.waker();
        std::thread::scope(|scope| {
            scope.spawn(|| waker.wake());
            group.member(2).node.wait(Duration::MAX).unwrap();
        });
    }
}

/// The protobuf codec keeps an unknown field. With prost, the entry has this field only in a fork, which
/// `scripts/raft-variants` builds.
#[test]
fn extra_fields_of_an_entry_are_broadcast_and_journaled() {
    // Field 4 is the data, and field 100 is a varint.
    let entry = Entry::from_bytes(Bytes::from_static(b"\x22\x01x\xa0\x06\x2a")).unwrap();
    assert!(entry.encoded_bytes() == 6 || cfg!(prost_codec) && std::env::var_os("RAFT_IS_FORK").is_none());
    let mut group = Group::over_udp(Acks::Kernel);
    let mut proposal = codec::message(MessageType::MsgPropose, 1, 1, 0);
    proposal.entries.push(entry.clone());
    group.member(1).node.step(proposal).unwrap();
    group.run(&[1], |group| {
        group.member(2).poll();
        !group.member(1).applied.is_empty()
    });
    let storage = group.crash(2);
    group.start(2, storage);
    assert_eq!(group.member(2).log().unstable_entries(), [Entry { term: 1, index: 2, ..entry }]);
}

#[test]
fn unknown_message_type_is_ignored() {
    let mut group = Group::over_udp(Acks::AfterSync);
    assert!(group.member(1).node.transport.send(electrode::types::ReplicaId(1), b"\x08\x63\x10\x02"));
    group.member(1).propose("entry");
    group.converge(1, ALL);
    assert_eq!(group.member(2).node.raft.term, 1);
}

#[test]
fn setters_are_reachable_and_an_election_through_them_stops_the_node() {
    let mut group = Group::over_udp(Acks::AfterSync);
    group.member(1).node.configure(|raft| {
        raft.enable_group_commit(true);
        raft.assign_commit_groups(&[(1, 1), (2, 1), (3, 2)]);
        raft.adjust_max_inflight_msgs(2, 8);
    });
    let (index, unicast) = (group.member(1).propose("entry"), group.member(1).node.stats().entries_unicast);
    group.run(&[1, 2], |group| group.member(1).node.raft.prs().get(2).unwrap().matched == index);
    assert!(group.member(1).log().committed < index, "the other commit group has not acknowledged");
    group.converge(1, ALL);
    group.member(1).propose("broadcast only");
    group.converge(1, ALL);
    assert!(group.member(1).node.stats().entries_unicast <= unicast + 1);

    group.member(2).node.configure(|raft| raft.become_candidate());
    assert!(matches!(group.member(2).node.wait(Duration::ZERO), Err(crate::Error::NotASetting)));
}
