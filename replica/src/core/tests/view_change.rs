//! Tests of view changes.

use super::*;

fn is_save(action: &Action) -> bool {
    matches!(action, Action::SaveState { .. })
}

fn log_op(replica: &mut Replica, view: u64, at: u64, value: &str) {
    let bytes = payload(&[(at, 1, &set(value))]);
    replica.on_logged(0, View(view), op(at), op(at), op(0), &bytes);
}

/// Before it votes, the replica stops (freezes) its fast path, drains the ops that the kernel has logged, and
/// persists the view. The vote includes the drained ops (U1 to U3).
#[test]
fn vote_follows_drain_and_persist() {
    let mut replica = follower(2, 3);
    log_op(&mut replica, 0, 1, "a");
    assert_eq!(deliver(&mut replica, 0, 1, start_view_change(1)), [Action::Freeze]);
    log_op(&mut replica, 0, 2, "b");
    replica.on_frozen(0, 0);
    let actions = drain(&mut replica);
    let voted = |action: &Action| matches!(action, Action::Send { .. });
    assert!(position(&actions, is_save) < position(&actions, voted), "D3");
    assert_eq!(sent(&actions, 0), [&start_view_change(1)]);
    assert_eq!(sent(&actions, 1), [&start_view_change(1), &do_view_change(1, vote(0, 2, 0))]);
    // A late Prepare of the old view changes nothing any more.
    log_op(&mut replica, 0, 3, "c");
    assert_eq!(replica.status().last_op, op(2));
}

/// Returns the next leader after it has cast its own vote. Its log holds ops 1 and 2 of view 0, and op 1 is committed.
pub(super) fn candidate() -> Replica {
    let mut replica = follower(1, 3);
    log_op(&mut replica, 0, 1, "a");
    log_op(&mut replica, 0, 2, "b");
    replica.on_commit(View(0), op(1));
    drain(&mut replica);
    assert_eq!(deliver(&mut replica, 0, 2, start_view_change(1)), [Action::Freeze]);
    replica.on_frozen(0, 0);
    drain(&mut replica);
    replica
}

#[test]
fn elected_leader_commits_inherited_ops_with_barrier() {
    let mut replica = candidate();
    let actions = deliver(&mut replica, 0, 2, do_view_change(1, vote(0, 1, 1)));
    let opens = position(&actions, |action| matches!(action, Action::OpenGate { role: GateRole::Lead, .. }));
    assert!(
        !actions[..opens].iter().any(is_save),
        "D3: the view was saved before the vote, and `memory` mode stores no log"
    );
    assert_eq!(sent(&actions, 0), [&start_view(1, 0, 2, 1)]);
    assert_eq!(prepares(&actions), [(3, 3)], "L10: op 2 commits together with a new no-op");
    assert_eq!(replica.status().commit, op(1));
    replica.on_quorum(0, op(3));
    assert_eq!(replica.status().commit, op(3));
    assert_eq!(replica.status().last_normal_view, View(1));
}

#[test]
fn best_log_is_staged_before_install() {
    let mut replica = candidate();
    let actions = deliver(&mut replica, 0, 2, do_view_change(1, vote(0, 4, 1)));
    let request = PeerMessage::GetState { view: View(1), after: op(2), upto: op(4) };
    assert_eq!(sent(&actions, 2), [&request], "logs of one view are prefixes of each other");
    deliver(&mut replica, 0, 2, batch_of(1, 0, 4, "d"));
    assert_eq!(replica.status().last_op, op(2), "the log is unchanged until the fetch completes (U6)");
    let actions = deliver(&mut replica, 0, 2, batch_of(1, 0, 3, "c"));
    assert_eq!(prepares(&actions), [(5, 5)]);
    assert_eq!(replica.role(), RoleName::Leader);
}

/// The voter with the best log fails during the fetch, so the view starts from the logs of other voters.
#[test]
fn stalled_fetch_restarts_vote_count() {
    let mut replica = follower(1, 5);
    leave_view(&mut replica, 2, 1);
    drain(&mut replica);
    deliver(&mut replica, 0, 3, do_view_change(1, vote(0, 3, 0)));
    let actions = deliver(&mut replica, 0, 2, do_view_change(1, vote(0, 9, 0)));
    assert!(matches!(sent(&actions, 2)[..], [PeerMessage::GetState { .. }]));
    let later = 2 * replica.config().view_change_timeout_ns;
    replica.on_tick(later);
    drain(&mut replica);
    deliver(&mut replica, later, 0, do_view_change(1, vote(0, 1, 0)));
    let actions = deliver(&mut replica, later, 3, do_view_change(1, vote(0, 3, 0)));
    let request = PeerMessage::GetState { view: View(1), after: op(0), upto: op(3) };
    assert_eq!(sent(&actions, 3), [&request]);
}

/// The logs of different views are only known to agree on committed ops (U6).
#[test]
fn uncommitted_tail_of_other_view_is_replaced() {
    let mut replica = follower(1, 5);
    for (at, value) in [(1, "a"), (2, "mine")] {
        log_op(&mut replica, 0, at, value);
    }
    replica.on_commit(View(0), op(1));
    // View 5 started without this replica, which leads view 6.
    leave_view(&mut replica, 2, 6);
    drain(&mut replica);
    deliver(&mut replica, 0, 3, do_view_change(6, vote(0, 1, 1)));
    let actions = deliver(&mut replica, 0, 2, do_view_change(6, vote(5, 2, 1)));
    let request = PeerMessage::GetState { view: View(6), after: op(1), upto: op(2) };
    assert_eq!(sent(&actions, 2), [&request]);
    deliver(&mut replica, 0, 2, batch_of(6, 5, 2, "theirs"));
    let entry = replica.log().get(op(2)).unwrap();
    assert_eq!((entry.view, &entry.payload), (View(5), &payload(&[(2, 1, &set("theirs"))])));
}

/// U6: until the new log is complete, the replica votes with the old one.
#[test]
fn interrupted_fetch_keeps_old_log_for_vote() {
    let mut replica = candidate();
    deliver(&mut replica, 0, 2, do_view_change(1, vote(0, 9, 1)));
    deliver(&mut replica, 0, 2, batch_of(1, 0, 3, "c"));
    let actions = deliver(&mut replica, 0, 2, start_view_change(2));
    assert_eq!(sent(&actions, 2), [&start_view_change(2), &do_view_change(2, vote(0, 2, 1))]);
}

#[test]
fn follower_installs_start_view_once() {
    let mut replica = follower(2, 3);
    log_op(&mut replica, 0, 1, "a");
    log_op(&mut replica, 0, 2, "b");
    leave_view(&mut replica, 1, 1);
    drain(&mut replica);
    assert_eq!(deliver(&mut replica, 0, 0, start_view(1, 0, 2, 2)), [], "replica 0 does not lead view 1");
    let actions = deliver(&mut replica, 0, 1, start_view(1, 0, 2, 2));
    let opens = position(&actions, |action| matches!(action, Action::OpenGate { last_op: OpNumber(2), .. }));
    assert!(!actions[..opens].iter().any(is_save));
    assert_eq!(replica.status().applied, op(2));
    log_op(&mut replica, 1, 3, "c");
    assert_eq!(deliver(&mut replica, 0, 1, start_view(1, 0, 2, 2)), [], "a duplicate StartView is ignored");
    assert_eq!(replica.status().last_op, op(3));
}

/// A replica that missed a view learns of it from any packet in that view, and queries only that view's leader.
#[test]
fn lagging_replica_requests_start_view() {
    let mut replica = follower(2, 3);
    replica.on_newer_view(0, View(4));
    assert_eq!(sent(&drain(&mut replica), 1), [&PeerMessage::AskStartView { view: View(4) }]);
    replica.on_newer_view(0, View(4));
    assert_eq!(drain(&mut replica), [], "the request is rate-limited");
    assert_eq!(deliver(&mut replica, 0, 1, start_view(4, 3, 1, 1)), [Action::Freeze]);
    replica.on_frozen(0, 0);
    let request = PeerMessage::GetState { view: View(4), after: op(0), upto: op(1) };
    assert_eq!(sent(&drain(&mut replica), 1), [&request]);
    deliver(&mut replica, 0, 1, batch_of(4, 2, 1, "x"));
    assert_eq!((replica.view(), replica.status().applied), (View(4), op(1)));
}

#[test]
fn leader_freezes_on_higher_view() {
    let mut replica = leading(3);
    prepare_write(&mut replica, 1);
    assert_eq!(deliver(&mut replica, 0, 2, start_view_change(1)), [Action::Freeze]);
    // L8: acks of the old view no longer count, and nothing is sent in it.
    replica.on_quorum(0, op(1));
    replica.on_tick(1000 * MS);
    assert_eq!(drain(&mut replica), []);
    replica.on_frozen(1000 * MS, 0);
    assert_eq!(sent(&drain(&mut replica), 1), [&start_view_change(1), &do_view_change(1, vote(0, 1, 0))]);
}

/// The fetch may take longer than the view change timeout.
#[test]
fn voter_waits_while_leader_fetches() {
    let fetching = |view| PeerMessage::Fetching { view: View(view) };
    let mut voter = follower(2, 3);
    leave_view(&mut voter, 1, 1);
    deliver(&mut voter, 0, 1, start_view_change(1));
    for now in (0..3000).step_by(200) {
        deliver(&mut voter, now * MS, 1, fetching(1));
        // Messages from another member or view are ignored.
        deliver(&mut voter, now * MS, 0, fetching(1));
        deliver(&mut voter, now * MS, 1, fetching(4));
        voter.on_tick(now * MS);
    }
    assert_eq!(voter.view(), View(1));
    deliver(&mut voter, 3200 * MS, 0, start_view_change(1));
    voter.on_tick(3200 * MS);
    assert_eq!(voter.view(), View(2), "its leader is silent");

    // The leader sends Fetching while it makes progress, and times out by itself.
    let mut leader = follower(1, 3);
    leave_view(&mut leader, 2, 1);
    drain(&mut leader);
    let sends_fetching = |leader: &mut Replica, now: u64| {
        leader.on_tick(now * MS);
        sent(&drain(leader), 2).contains(&&fetching(1))
    };
    assert!(!sends_fetching(&mut leader, 30), "no quorum yet");
    deliver(&mut leader, 31 * MS, 2, do_view_change(1, vote(0, 3, 0)));
    assert!(sends_fetching(&mut leader, 60));
    deliver(&mut leader, 250 * MS, 2, batch_of(1, 0, 1, "a"));
    assert!(sends_fetching(&mut leader, 500), "the fetch makes progress");
    deliver(&mut leader, 600 * MS, 2, start_view_change(1));
    sends_fetching(&mut leader, 600);
    assert_eq!(leader.view(), View(2));
}

/// If views advanced without a quorum, a partitioned replica would run ahead and disrupt the group when it returns.
#[test]
fn view_advances_only_with_quorum() {
    let mut isolated = follower(2, 5);
    leave_view(&mut isolated, 1, 1);
    for now in 1..100 {
        isolated.on_tick(now * 100 * MS);
    }
    assert_eq!(isolated.view(), View(1), "two of five");
    assert!(drain(&mut isolated).contains(&send_to(0, start_view_change(1))), "it keeps announcing");
    for peer in [3, 4] {
        deliver(&mut isolated, 10_000 * MS, peer, start_view_change(1));
    }
    isolated.on_tick(10_250 * MS);
    assert_eq!(isolated.view(), View(2));
}

/// The client table records committed requests, not accepted ones (C9).
#[test]
fn request_lost_in_view_change_is_accepted_again() {
    let mut replica = leading(3);
    prepare_write(&mut replica, 7);
    leave_view(&mut replica, 2, 3);
    // View 3 is led by this replica again; the others never got the op.
    deliver(&mut replica, 0, 1, do_view_change(3, vote(2, 0, 0)));
    assert_eq!(replica.status().last_op, op(1), "only the barrier");
    submit(&mut replica, 0, 7, 1, &set("v"));
    assert_eq!(prepares(&drain(&mut replica)), [(2, 2)]);
}

/// A leader that has started its view is not deposed because its log is slow to transfer.
#[test]
fn slow_fetch_is_retried_before_next_view() {
    let mut replica = follower(2, 3);
    leave_view(&mut replica, 1, 1);
    deliver(&mut replica, 0, 1, start_view_change(1));
    drain(&mut replica);
    deliver(&mut replica, 0, 1, start_view(1, 0, 9, 9));
    let timeout = replica.config().view_change_timeout_ns;
    replica.on_tick(timeout);
    assert_eq!(replica.view(), View(1));
    deliver(&mut replica, timeout, 1, start_view(1, 0, 9, 9));
    replica.on_tick(2 * timeout);
    assert_eq!(replica.view(), View(1));
    drain(&mut replica);
    deliver(&mut replica, 3 * timeout, 0, start_view_change(1));
    replica.on_tick(3 * timeout);
    assert_eq!(replica.view(), View(2), "no answer for a whole period");
}

/// Of five replicas, one is down and this one cannot reach the new leader. The others have joined the view,
/// and no longer send StartViewChange.
#[test]
fn stale_announcements_do_not_advance_view() {
    let mut replica = follower(1, 5);
    for peer in [2, 3] {
        leave_view(&mut replica, peer, 5);
    }
    drain(&mut replica);
    for now in (0..60_000).step_by(10) {
        replica.on_tick(now * MS);
    }
    assert_eq!(replica.view(), View(5));
    // The others announce the view again.
    for now in (60_000..63_000).step_by(10) {
        if replica.view() == View(5) {
            for peer in [2, 3] {
                deliver(&mut replica, now * MS, peer, start_view_change(5));
            }
        }
        replica.on_tick(now * MS);
    }
    assert_eq!(replica.view(), View(6));
}

/// A member with a low state limit or path MTU may be gone for good, so its limits expire with the view.
#[test]
fn host_limits_expire_with_view() {
    let mut replica = leading(3);
    let full_size = replica.batch_bytes_max();
    deliver(&mut replica, 0, 2, info_message(|info| info.host = Some((0, 5))));
    // A path MTU report.
    deliver(&mut replica, 0, 2, info_message(|info| info.payload_bytes = Some(300)));
    assert!(replica.state_bytes_max() == Some(5) && replica.batch_bytes_max() < full_size);
    leave_view(&mut replica, 1, 3);
    drain(&mut replica);
    deliver(&mut replica, 0, 1, do_view_change(3, vote(0, 0, 0)));
    assert!(replica.is_leading());
    assert_eq!((replica.state_bytes_max(), replica.batch_bytes_max()), (None, full_size));
}

const SECOND: u64 = 1000 * MS;

/// Returns a replica in mode `disk`, in the view change to view 1.
fn in_view_change(me: u8, members: u8) -> Replica {
    let mut replica = Replica::new(0, ReplicaConfig { durable: true, ..config(me, members.into()) }).unwrap();
    (0..members).filter(|peer| *peer != me).for_each(|peer| complete_handshake(&mut replica, 0, peer));
    leave_view(&mut replica, 0, 1);
    drain(&mut replica);
    replica
}

/// Returns the second in which the replica abandons view 1, while the `waiting` peers announce it and one is `syncing`.
fn abandons_view_at(mut replica: Replica, waiting: &[u8], syncing: Option<u8>) -> u64 {
    let has_left_view = |now: &u64| {
        waiting.iter().for_each(|peer| drop(deliver(&mut replica, *now, *peer, start_view_change(1))));
        syncing.iter().for_each(|peer| drop(deliver(&mut replica, *now, *peer, PeerMessage::Syncing)));
        replica.on_tick(*now);
        replica.view() > View(1) || drain(&mut replica).contains(&Action::Freeze)
    };
    (100..2000).map(|step| step * 10 * MS).find(has_left_view).unwrap_or(20 * SECOND) / SECOND
}

/// D33
#[test]
fn election_waits_for_syncing_members_unless_others_are_quicker() {
    for (syncing, second) in [(Some(2), 20), (None, 1)] {
        let mut leader = in_view_change(1, 3);
        deliver(&mut leader, SECOND, 2, do_view_change(1, vote(0, 0, 0)));
        assert!(leader.is_leading());
        assert_eq!(abandons_view_at(leader, &[], syncing), second);
    }
    for (own_save_ns, waiting, second) in
        [(100 * MS, &[3, 4][..], 4), (SECOND, &[3, 4], 12), (MS, &[3, 4], 1), (MS, &[3], 20)]
    {
        let mut voter = in_view_change(2, 5);
        voter.on_saved(SECOND, own_save_ns);
        deliver(&mut voter, SECOND, 1, start_view_change(1));
        assert_eq!(abandons_view_at(voter, waiting, Some(1)), second, "{own_save_ns} ns, with {waiting:?}");
    }
}

/// D27: the two members that know of the inherited op would leave only one copy of it.
#[test]
fn new_leader_commits_nothing_while_its_files_are_missing() {
    for (plants, early_commit) in [(PlantedBugs::NONE, 0), (PlantedBug::CommitDespiteMissingFiles.into(), 2)]
    {
        let mut replica = connected(ReplicaConfig { durable: true, plants, ..config(1, 3) });
        replica.on_logged(0, View(0), op(1), op(1), op(0), &payload(&[(1, 1, &set("v"))]));
        replica.on_space_status(crate::core::SpaceStatus { has_unlinked_files: true, ..Default::default() });
        receive(&mut replica, MS, 2, PeerMessage::StartViewChange { view: View(1) });
        replica.on_frozen(MS, 0);
        let vote = Vote { last_normal_view: View(0), last_op: op(0), commit: op(0) };
        receive(&mut replica, MS, 2, PeerMessage::DoViewChange { view: View(1), vote });
        drain(&mut replica);
        assert!(replica.is_leading());
        replica.on_quorum(2 * MS, op(2));
        assert_eq!(replica.commit(), op(early_commit));
        replica.on_space_status(Default::default());
        assert_eq!(replica.commit(), op(2));
    }
}
