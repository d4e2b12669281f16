//! Tests of reads at the leader that wait for an op, and of leases and the kernel read cache.

use super::*;

#[test]
fn only_an_op_sent_after_a_read_confirms_it() {
    let mut replica = leading(3);
    prepare_write(&mut replica, 7);
    submit(&mut replica, 0, 8, READ | 1, &get());
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    assert_eq!(replies(&drain(&mut replica)), [(7, ReplyStatus::Ok, vec![1])]);

    submit(&mut replica, 0, 7, 2, &set("w"));
    assert_eq!(prepares(&drain(&mut replica)), [(2, 2)]);
    replica.on_quorum(0, op(2));
    let written = [(7, ReplyStatus::Ok, vec![1]), (8, ReplyStatus::Ok, b"\x02w".to_vec())];
    assert_eq!(replies(&drain(&mut replica)), written);
}

/// A barrier's queueing time must not count from the last write.
#[test]
fn barrier_has_no_queueing_time() {
    let mut replica = leading(3);
    submit(&mut replica, 5, 7, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(5, op(1));
    submit(&mut replica, 1_000_000_000, 8, READ | 1, &encoded(Command::Get { key: EXPIRING_KEY }));
    confirm_reads(&mut replica);
    assert_eq!(prepares(&drain(&mut replica)), [(2, 2)]);
    let queued = &replica.latencies().queued;
    assert_eq!((queued.count(), queued.sum_ns()), (2, 0));
}

/// A deposed leader must not serve the reads that were waiting.
#[test]
fn waiting_reads_are_dropped_on_step_down() {
    let mut replica = leading(3);
    submit(&mut replica, 0, 8, READ | 1, &get());
    drain(&mut replica);
    receive(&mut replica, 0, 1, start_view_change(1));
    assert_eq!(drain(&mut replica), [Action::Freeze]);
    replica.on_quorum(0, op(1));
    replica.on_frozen(0, 0);
    assert_eq!(replies(&drain(&mut replica)), []);
    assert_eq!(replica.status().commit, op(0));
}

/// Many large results must not delay heartbeats.
#[test]
fn large_reads_are_answered_in_bursts() {
    let mut replica = leading_with(ReplicaConfig { payload_bytes_max: 1300, ..config(0, 3) });
    let value = "v".repeat(1 << 20);
    let set = encoded(Command::Set { key: b"k", value: value.as_bytes() });
    replica.executor.service_mut().unwrap().apply(op(0), 0, BatchEntry::whole(0, 0, &set));
    for client in 1..=20 {
        submit(&mut replica, 0, client, READ | 1, &get());
    }
    assert_eq!(prepares(&drain(&mut replica)), [(1, 1)]);
    replica.on_quorum(0, op(1));
    let mut bursts = Vec::new();
    while let Some(mut job) = replica.has_job().then(|| replica.start_job(0)).flatten() {
        job.run(&mut || true);
        replica.finish_job(0, job);
        bursts.extend(Some(replies(&drain_without_jobs(&mut replica)).len()).filter(|count| *count > 0));
    }
    assert_eq!(bursts, [4, 4, 4, 4, 4]);
}

#[test]
fn waiting_reads_are_bounded_in_bytes() {
    let mut replica = leading_with(ReplicaConfig { payload_bytes_max: 1300, ..config(0, 3) });
    let key = vec![b'k'; 1 << 20];
    let get = encoded(Command::Get { key: &key });
    for client in 1..=70 {
        submit(&mut replica, 0, client, READ | 1, &get);
    }
    let refused = replies(&drain(&mut replica));
    assert_eq!(refused.len(), 7, "63 of them are just below 64 MiB");
    assert!(refused.iter().all(|(_, status, _)| *status == ReplyStatus::TryAgain));
    replica.on_quorum(0, op(1));
    assert_eq!(replies(&drain(&mut replica)).len(), 63);
    for client in 1..=63 {
        submit(&mut replica, 0, client, READ | 2, &get);
    }
    assert_eq!(replies(&drain(&mut replica)), [], "the queue has room again");
}

/// Returns a configuration with lease grants (`lease_grant_ns`) of 300 ms.
fn lease_config(me: u8, members: usize) -> ReplicaConfig {
    ReplicaConfig { lease_grant_ns: 300 * MS, lease_grant_ns_max: 300 * MS, ..config(me, members) }
}

/// Returns the leader of five, with the given grants from its peers and a read waiting since 1000 ms.
fn leader_with_grants(grants_ms: [u64; 4]) -> Replica {
    let mut replica = leading_with(lease_config(0, 5));
    for (peer, ms) in (1..).zip(grants_ms) {
        if ms > 0 {
            receive(&mut replica, 0, peer, info_message(|info| info.lease_grant_ns = ms * MS));
        }
    }
    // The first read finds no lease, and triggers a barrier.
    submit(&mut replica, 1000 * MS, 8, READ | 1, &get());
    replica.read_by_lease(1000 * MS);
    assert_eq!(prepares(&drain(&mut replica)), [(1, 1)]);
    replica
}

/// Acknowledges the barrier 100 ms later. The lease still counts from when it was sent.
fn acknowledge(replica: &mut Replica, by: &[u8]) {
    replica.on_quorum(1100 * MS, op(1));
    drain(replica);
    by.iter().for_each(|peer| replica.on_acked(id(*peer), op(1)));
}

/// Returns whether a read at time `ms` is answered under the lease, without waiting for an op.
fn serves_lease_read_at(replica: &mut Replica, ms: u64, request: u64) -> bool {
    submit(replica, ms * MS, 8, READ | request, &get());
    replica.read_by_lease(ms * MS);
    let actions = drain(replica);
    let answered = !replies(&actions).is_empty();
    assert!(answered || prepares(&actions).len() <= 1);
    answered
}

#[test]
fn leader_reads_locally_under_lease() {
    let mut replica = leader_with_grants([300; 4]);
    acknowledge(&mut replica, &[1, 3]);
    // The lease ends 300 ms after the op was sent, minus the margin for clock drift.
    assert!(serves_lease_read_at(&mut replica, 1101, 2) && serves_lease_read_at(&mut replica, 1239, 3));
    assert!(!serves_lease_read_at(&mut replica, 1240, 4), "the next op is not acknowledged yet");
    assert_eq!(replica.status().counters.reads_by_lease, 2);
}

/// The worst case: the leader's clock is slow, the followers' are fast, and their kernels' timestamps are two 10 ms ticks old.
#[test]
fn lease_ends_before_grants_despite_clock_slew() {
    for grant_ms in [40, 100, 300] {
        let follower = following_with(ReplicaConfig { lease_grant_ns: grant_ms * MS, ..lease_config(1, 5) });
        let mut leader = leader_with_grants([follower.config().announced_grant_ns() / MS; 4]);
        acknowledge(&mut leader, &[1, 3]);
        leader.read_by_lease(1100 * MS);
        // Chrony's default limit is 1/12, and that of the kernel's tick adjustment is 1/10.
        for slew in [12, 10] {
            let lease_ns = (leader.lease_until() - 1000 * MS) * slew / (slew - 1);
            let grant_ns = grant_ms * MS * slew / (slew + 1) - 20 * MS;
            assert!(
                lease_ns <= grant_ns,
                "slew 1/{slew}: a lease of {lease_ns} ns, a grant of {grant_ns} ns"
            );
        }
    }
}

/// Only ops expire keys, so a leader without writes would otherwise keep serving expired keys.
#[test]
fn read_of_expired_key_waits_for_op() {
    let mut replica = leader_with_grants([300; 4]);
    acknowledge(&mut replica, &[1, 3]);
    let expiring = encoded(Command::Get { key: EXPIRING_KEY });
    submit(&mut replica, 1101 * MS, 8, READ | 2, &expiring);
    replica.read_by_lease(1101 * MS);
    let actions = drain(&mut replica);
    assert_eq!((prepares(&actions), replies(&actions).len()), (vec![(2, 2)], 0));
    replica.on_quorum(1102 * MS, op(2));
    assert_eq!(replies(&drain(&mut replica)).len(), 1);
    submit(&mut replica, 1103 * MS, 8, READ | 3, &expiring);
    replica.read_by_lease(1103 * MS);
    assert_eq!(replies(&drain(&mut replica)).len(), 1, "nothing has expired since");
}

#[test]
fn lease_is_limited_by_shortest_grant_in_quorum() {
    let mut replica = leader_with_grants([300, 100, 200, 300]);
    acknowledge(&mut replica, &[1, 2, 3]);
    assert!(
        serves_lease_read_at(&mut replica, 1159, 2),
        "two grants suffice, and the second longest is 200 ms"
    );
    assert!(!serves_lease_read_at(&mut replica, 1160, 3));
}

#[test]
fn lease_needs_quorum_of_grants() {
    // Three members run an older release, which grants no lease. The cases further down have too few acks, and a suspended host.
    let mut replica = leader_with_grants([300, 0, 0, 0]);
    acknowledge(&mut replica, &[1, 2, 3, 4]);
    assert!(!serves_lease_read_at(&mut replica, 1101, 2));
    let mut replica = leader_with_grants([300; 4]);
    acknowledge(&mut replica, &[1]);
    assert!(!serves_lease_read_at(&mut replica, 1101, 2));
    replica.on_acked(id(2), op(1));
    assert!(serves_lease_read_at(&mut replica, 1102, 3));
    replica.lose_lease();
    assert!(!serves_lease_read_at(&mut replica, 1103, 4), "the host was suspended");
}

/// The member may have restarted with a configuration that grants no lease.
#[test]
fn member_restart_ends_lease() {
    let mut replica = leader_with_grants([300; 4]);
    acknowledge(&mut replica, &[1, 3]);
    assert!(serves_lease_read_at(&mut replica, 1101, 2));
    rejoin(&mut replica, 1102 * MS, 3, 200);
    assert!(!serves_lease_read_at(&mut replica, 1103, 3));
}

/// Reads trigger a renewal in the background, and do not wait for it.
#[test]
fn lease_is_renewed_before_expiry() {
    let mut replica = leader_with_grants([300; 4]);
    acknowledge(&mut replica, &[1, 3]);
    assert!(serves_lease_read_at(&mut replica, 1119, 2));
    submit(&mut replica, 1121 * MS, 8, READ | 3, &get());
    replica.read_by_lease(1121 * MS);
    let actions = drain(&mut replica);
    assert_eq!((prepares(&actions), replies(&actions).len()), (vec![(2, 2)], 1));
    commit_to(&mut replica, 1160 * MS, op(2));
    [1, 3].into_iter().for_each(|peer| replica.on_acked(id(peer), op(2)));
    assert!(serves_lease_read_at(&mut replica, 1350, 4));
    // Without reads, the lease is not renewed.
    replica.on_tick(2000 * MS);
    assert_eq!(prepares(&drain(&mut replica)), []);
}

#[test]
fn expired_lease_is_obtained_again() {
    let mut replica = leader_with_grants([300; 4]);
    acknowledge(&mut replica, &[1, 3]);
    assert!(serves_lease_read_at(&mut replica, 1101, 2) && !serves_lease_read_at(&mut replica, 2000, 3));
    replica.on_quorum(2001 * MS, op(2));
    [1, 3].into_iter().for_each(|peer| replica.on_acked(id(peer), op(2)));
    drain(&mut replica);
    assert!(serves_lease_read_at(&mut replica, 2002, 4));
}

#[test]
fn leader_without_read_leases_ignores_grants() {
    let mut replica = leading_with(lease_config(0, 3));
    replica.set_read_leases(false);
    [1, 2]
        .into_iter()
        .for_each(|peer| receive(&mut replica, 0, peer, info_message(|info| info.lease_grant_ns = 300 * MS)));
    assert!(!serves_lease_read_at(&mut replica, 1000, 1));
    acknowledge(&mut replica, &[1, 2]);
    assert!(!serves_lease_read_at(&mut replica, 1101, 2));
    assert_eq!(replica.lease_until(), 0);
}

/// Returns replica 1 of three, which heard its leader at 500 ms and got a StartViewChange from `sender` at 600 ms.
fn follower_with_grant(sender: u8) -> (Replica, Vec<Action>) {
    let mut replica = following_with(lease_config(1, 3));
    // The leader may use a lease although this member would not.
    replica.set_read_leases(false);
    complete_handshake(&mut replica, 0, 2);
    replica.on_leader_heard(500 * MS);
    drain(&mut replica);
    receive(&mut replica, 600 * MS, sender, start_view_change(2));
    assert_eq!(drain(&mut replica), [Action::Freeze]);
    replica.on_frozen(600 * MS, 500 * MS);
    let actions = drain(&mut replica);
    (replica, actions)
}

fn vote_count(actions: &[Action]) -> usize {
    sent(actions, 2).iter().filter(|message| matches!(message, PeerMessage::DoViewChange { .. })).count()
}

#[test]
fn vote_waits_for_lease_grant() {
    let (mut replica, actions) = follower_with_grant(2);
    assert!(sent(&actions, 2).contains(&&start_view_change(2)));
    assert_eq!(vote_count(&actions), 0);
    replica.on_tick(799 * MS);
    assert_eq!(vote_count(&drain(&mut replica)), 0);
    assert_eq!(replica.next_deadline(), Some(800 * MS));
    replica.on_tick(800 * MS);
    assert_eq!(vote_count(&drain(&mut replica)), 1);
}

#[test]
fn leader_leaving_releases_grant() {
    let (_, actions) = follower_with_grant(0);
    assert_eq!(vote_count(&actions), 1);
    let (mut replica, _) = follower_with_grant(2);
    receive(&mut replica, 610 * MS, 0, start_view_change(2));
    assert_eq!(vote_count(&drain(&mut replica)), 1, "the leader leaves the view after another member");
}

/// The member's previous incarnation may have granted a lease.
#[test]
fn restarted_member_waits_before_voting() {
    let stored = stored_log(0, Vec::new());
    let mut replica = Replica::start(1000 * MS, lease_config(1, 3), stored).unwrap();
    complete_handshake(&mut replica, 1000 * MS, 2);
    drain(&mut replica);
    receive(&mut replica, 1001 * MS, 2, start_view_change(2));
    assert_eq!(vote_count(&drain(&mut replica)), 0);
    replica.on_tick(1300 * MS);
    assert_ne!(vote_count(&drain(&mut replica)), 0);
}

#[test]
fn oversized_response_is_not_cached() {
    // `has_read_cache` enables the kernel read cache.
    let mut replica = leading_with(ReplicaConfig { has_read_cache: true, ..config(0, 3) });
    let mut query = Vec::new();
    let (client, request) = (8, READ | 1);
    ClientRequest { client, request, attempt: 1, command: &get() }.encode(&mut query).unwrap();
    let value = "v".repeat(200);
    let more = encoded(Command::Append { key: b"k", value: value.as_bytes() });
    for (number, command, fits) in [(1, set(&value), true), (2, more, false)] {
        submit(&mut replica, 0, 1, number, &command);
        drain(&mut replica);
        commit_to(&mut replica, 0, op(number));
        let mut response = Vec::new();
        assert_eq!(replica.cacheable_response(&query, &mut response).is_some(), fits);
        assert_eq!(response.ends_with(value.as_bytes()), fits);
    }
}

/// With far more keys than slots, caching every response would take a third of the leader's time.
#[test]
fn collisions_throttle_cache_fills() {
    let mut replica = leading_with(ReplicaConfig { has_read_cache: true, ..config(0, 3) });
    for (now, fills, collisions) in [(0, 30, 15), (1, 30, 1), (MS - 1, 0, 0), (MS, 30, 0)] {
        (1..=30).for_each(|client| submit(&mut replica, now, client, READ | (now + 1), &get()));
        confirm_reads(&mut replica);
        replica.on_quorum(now, replica.log().last_op());
        drain(&mut replica);
        assert_eq!(replica.take_cache_fills().len(), fills);
        assert!((0..collisions).all(|_| replica.on_cache_collision() == (now == 0)));
    }
}

#[test]
fn invalidations_without_hits_pause_cache_fills() {
    let mut replica = leading_with(ReplicaConfig { has_read_cache: true, ..config(0, 3) });
    // Columns: time, whether the cache had a hit, invalidated entries, whether the next read is cached.
    for (ms, had_hit, invalidated, is_cached) in [
        (1, false, 200, true),
        (60, false, 55, true),
        (61, true, 1000, true),
        (110, false, 1000, true),
        (111, false, 1, false),
        (1110, false, 0, false),
        (1111, false, 0, true),
    ] {
        if had_hit {
            replica.on_cache_hit();
        }
        replica.on_cache_invalidated(ms * MS, invalidated);
        submit(&mut replica, ms * MS, 1, READ | ms, &get());
        confirm_reads(&mut replica);
        replica.on_quorum(ms * MS, replica.log().last_op());
        drain(&mut replica);
        assert_eq!(replica.take_cache_fills().len(), usize::from(is_cached), "at {ms} ms");
    }
}

/// Op 1 is committed but not applied, because the state machine has not run yet (L18).
#[test]
fn lease_and_announced_commit_wait_for_apply() {
    // Planted bug J1: the leader announces commits that it has not applied.
    // Planted bug J2: a lease starts before the inherited ops are applied.
    let cases = [
        (PlantedBugs::NONE, (0, false)),
        (PlantedBug::UnappliedCommitsAnnounced.into(), (1, false)),
        (PlantedBug::LeaseBeforeInheritedOpsApply.into(), (0, true)),
    ];
    for (planted_bugs, (announced, has_lease)) in cases {
        let mut leader = leader_with_grants([300; 4]);
        leader.update_config(|config| config.plants = planted_bugs);
        leader.on_quorum(1100 * MS, op(1));
        [1, 3].into_iter().for_each(|peer| leader.on_acked(id(peer), op(1)));
        leader.read_by_lease(1100 * MS);
        assert_eq!(leader.lease_until() > 0, has_lease, "{planted_bugs:?}");
        leader.on_tick(1110 * MS);
        assert!(
            drain_without_jobs(&mut leader).contains(&Action::CommitNotice { commit: op(announced) }),
            "{planted_bugs:?}"
        );
    }
}
