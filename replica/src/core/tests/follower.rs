//! Tests of the follower: applying commits, repairing gaps and catching up from a snapshot.

use super::*;
use crate::core::status::Transfer;

/// Delivers op `at` in a batch of its own.
fn log_op(replica: &mut Replica, now: u64, at: u64, commit: u64) {
    let payload = payload(&[(at, 1, &set(&at.to_string()))]);
    replica.on_logged(now, View(0), op(at), op(at), op(commit), &payload);
    replica.run_jobs();
}

/// Returns the follower's last op and the last requested op of each NeedPrepares.
fn repair_requests(actions: &[Action]) -> Vec<(u64, u64)> {
    let request = |action: &Action| match action {
        Action::Send { to, message: PeerMessage::NeedPrepares { view: View(0), have: last_op, upto } } => {
            assert_eq!(*to, id(0), "only the leader is asked");
            Some((last_op.0, upto.0))
        }
        _ => None,
    };
    actions.iter().filter_map(request).collect()
}

#[test]
fn applies_only_committed_and_logged_ops() {
    let mut replica = following(3);
    log_op(&mut replica, 0, 1, 0);
    log_op(&mut replica, 0, 2, 0);
    assert_eq!(replica.status().applied, op(0));
    log_op(&mut replica, 0, 3, 1);
    assert_eq!(replica.status().applied, op(1));
    replica.on_commit(View(0), op(5));
    replica.run_jobs();
    assert_eq!((replica.status().applied, replica.status().commit), (op(3), op(3)));
    log_op(&mut replica, 0, 4, 0);
    assert_eq!(replica.status().applied, op(4), "the commit number was heard before the op came");
    assert!(replies(&drain(&mut replica)).is_empty(), "followers do not answer clients");
}

#[test]
fn ignores_ops_of_other_view() {
    let mut replica = following(3);
    replica.on_logged(0, View(1), op(1), op(1), op(1), &payload(&[(1, 1, &get())]));
    replica.on_commit(View(1), op(1));
    assert_eq!(replica.status().last_op, op(0));
    log_op(&mut replica, 0, 1, 0);
    assert_eq!(replica.status().applied, op(0));
}

#[test]
fn gap_is_reported_at_once_and_then_requested_in_ranges() {
    let mut replica = following_with(ReplicaConfig { repair_ops: 2, ..config(1, 3) });
    log_op(&mut replica, 0, 1, 0);
    replica.on_gap(0, op(1), op(6));
    assert_eq!(sent(&drain(&mut replica), 0), [&nack(1, 6)]);
    log_op(&mut replica, 0, 2, 0);
    assert_eq!(drain(&mut replica), [], "the leader sends the rest unasked");
    replica.on_tick(replica.next_deadline().unwrap());
    assert_eq!(repair_requests(&drain(&mut replica)), [(2, 4)]);
    (3..=6).for_each(|at| log_op(&mut replica, 0, at, 0));
    assert!(replica.next_deadline().unwrap() > MS * 10, "the repair timer has stopped");
}

#[test]
fn repair_request_backs_off() {
    let mut replica = following(3);
    replica.on_gap(0, op(0), op(1));
    drain(&mut replica);
    let mut at = 0;
    for wait in [5, 10, 20, 40, 80, 160, 320, 640, 1000, 1000] {
        replica.on_tick(at + wait * MS - 1);
        assert_eq!(repair_requests(&drain(&mut replica)), []);
        at += wait * MS;
        replica.on_tick(at);
        assert_eq!(repair_requests(&drain(&mut replica)), [(0, 1)], "after {wait} ms");
    }
}

#[test]
fn commit_beyond_log_triggers_repair() {
    let mut replica = following(3);
    replica.on_commit(View(0), op(2));
    assert_eq!(repair_requests(&drain(&mut replica)), [], "the Commit may have overtaken the Prepare");
    replica.on_tick(5 * MS);
    assert_eq!(repair_requests(&drain(&mut replica)), [(0, 2)]);

    let mut replica = following(3);
    replica.on_commit(View(0), op(1));
    log_op(&mut replica, MS, 1, 0);
    replica.on_tick(5 * MS);
    assert_eq!(repair_requests(&drain(&mut replica)), []);
}

/// A long kernel log is drained over several polls, and its commit number arrives with the first.
#[test]
fn no_repair_while_kernel_log_drains() {
    let mut replica = following(3);
    replica.on_commit(View(0), op(10));
    for at in 1..=10 {
        let now = at * 4 * MS;
        log_op(&mut replica, now, at, 0);
        replica.on_tick(now + 4 * MS - 1);
        assert_eq!(repair_requests(&drain(&mut replica)), []);
    }
    replica.on_tick(49 * MS);
    assert_eq!(repair_requests(&drain(&mut replica)), [], "nothing is missing");

    log_op(&mut replica, 50 * MS, 11, 12);
    replica.on_commit(View(0), op(12));
    replica.on_tick(56 * MS);
    assert_eq!(repair_requests(&drain(&mut replica)), [(11, 12)], "the drain has ended");
}

#[test]
fn malformed_batch_stops_replica() {
    let good = payload(&[(1, 1, &get()), (2, 1, &get())]);
    let flaws = [
        (good.slice(..good.len() - 1), 2, "malformed"),
        (good.clone(), 3, "entry count"),
        (good.clone(), 1, "entry count"),
        (payload(&[]), 1, "entry count"),
        (Bytes::new(), 1, "needs 8 bytes"),
    ];
    for (payload, last, text) in flaws {
        let mut replica = following(3);
        replica.on_logged(0, View(0), op(1), op(last), op(0), &payload);
        assert_eq!(drain(&mut replica), [], "uncommitted batches are not parsed");
        replica.on_commit(View(0), op(last));
        let [Action::Fatal(fatal)] = &drain(&mut replica)[..] else { panic!("{payload:?} {last}") };
        assert!(fatal.to_string().contains(text), "{fatal}");
    }
}

#[test]
fn compacts_stable_ops_once_applied() {
    let mut replica = following(3);
    let stable = |at| PeerMessage::Stable { view: View(0), op: op(at) };
    for at in 1..=3 {
        log_op(&mut replica, 0, at, 0);
    }
    replica.on_commit(View(0), op(1));
    replica.run_jobs();
    receive(&mut replica, 0, 0, stable(2));
    assert_eq!(replica.status().log_first_op, op(2));
    replica.on_commit(View(0), op(3));
    replica.run_jobs();
    assert_eq!(replica.status().log_first_op, op(3));
    complete_handshake(&mut replica, 0, 2);
    receive(&mut replica, 0, 2, stable(3));
    assert_eq!(replica.status().log_first_op, op(3), "the message is accepted only from the leader");
}

/// The snapshot of a leader with three ops.
fn snapshot_of_three() -> (Replica, Bytes) {
    let mut donor = leading(3);
    for client in 1..=3 {
        prepare_write(&mut donor, client);
    }
    donor.on_quorum(0, op(3));
    let bytes = donor.service().snapshot(op(3)).encode();
    (donor, bytes)
}

fn chunk(bytes: &Bytes, from: usize, to: usize) -> PeerMessage {
    let (total_bytes, offset, bytes) = (bytes.len() as u64, from as u64, bytes.slice(from..to));
    PeerMessage::SnapshotChunk { view: View(0), op: op(3), total_bytes, offset, bytes }
}

/// A snapshot may have been corrupted in transit. Three corrupt snapshots in a row mean that the donor is faulty.
#[test]
fn corrupt_snapshot_is_fetched_again() {
    let (_, good) = snapshot_of_three();
    let bad: Bytes = good.iter().map(|byte| byte ^ 0x55).collect::<Vec<u8>>().into();
    let mut replica = following(3);
    let mut fetch = |bytes: &Bytes| {
        replica.on_gap(0, replica.status().last_op, op(5));
        let gone = PeerMessage::StateGone { view: View(0), oldest: op(3) };
        receive(&mut replica, 0, 0, gone);
        receive(&mut replica, 0, 2, chunk(bytes, 0, bytes.len()));
        assert!(!drain(&mut replica).contains(&Action::Freeze), "chunks are accepted only from the leader");
        receive(&mut replica, 0, 0, chunk(bytes, 0, bytes.len()));
        assert_eq!(drain(&mut replica), [Action::Freeze]);
        replica.on_frozen(0, 0);
        let fatal = drain(&mut replica).iter().any(|action| matches!(action, Action::Fatal(_)));
        (replica.role(), replica.status().last_op, fatal)
    };
    for _ in 0..2 {
        assert_eq!(fetch(&bad), (RoleName::Follower, op(0), false));
    }
    assert_eq!(fetch(&good), (RoleName::Follower, op(3), false));

    let mut replica = following(3);
    for tries in 1..=3 {
        let mut snapshot = replica.restorer.start(op(3), bad.len() as u64, 8);
        snapshot.write(0, &bad);
        snapshot.feed(bad.len() as u64);
        assert_eq!(replica.restore_fetched(snapshot), None);
        assert_eq!(replica.role() == RoleName::Stopped, tries == 3);
    }
    assert!(matches!(drain(&mut replica)[..], [Action::Fatal(Fatal::Snapshot { .. })]));
}

/// D28: the donor has the whole missed log, but that would take the space of the follower's next snapshot.
#[test]
fn missed_log_that_exceeds_the_room_is_replaced_by_a_snapshot() {
    let (_, snapshot) = snapshot_of_three();
    for (room, plants, wants_snapshot) in [
        (1 << 20, PlantedBugs::NONE, false),
        (10, PlantedBugs::NONE, true),
        (10, PlantedBug::FetchesLogThatDoesNotFit.into(), false),
    ] {
        let mut replica = connected(ReplicaConfig { plants, ..config(1, 3) });
        replica.on_space_status(crate::core::SpaceStatus { room: Some(room), ..Default::default() });
        deliver(&mut replica, 0, 0, start_view(3, 0, 3, 3));
        replica.on_frozen(0, 0);
        let actions = deliver(&mut replica, 0, 0, batch_of(3, 0, 1, "v"));
        assert_eq!(sent(&actions, 0).contains(&&get_snapshot(0, 0)), wants_snapshot, "{actions:?}");
        if wants_snapshot {
            let (total_bytes, bytes) = (snapshot.len() as u64, snapshot.clone());
            let whole =
                PeerMessage::SnapshotChunk { view: View(3), op: op(3), total_bytes, offset: 0, bytes };
            deliver(&mut replica, 0, 0, whole);
            assert_eq!((replica.role(), replica.applied()), (RoleName::Follower, op(3)));
        }
    }
}

#[test]
fn log_is_fetched_after_all_if_the_donor_sends_no_snapshot() {
    use crate::core::transfer::Fetch;
    let mut replica = following(3);
    let mut fetch = Fetch::start(&mut replica.ctx, id(0), View(3), op(0), op(3), None);
    fetch.on_batch(&mut replica.ctx, entries(0, 1).remove(0));
    fetch.limit_log(&mut replica.ctx, 0);
    assert!(sent(&drain(&mut replica), 0).contains(&&get_snapshot(0, 0)));
    Fetch::start(&mut replica.ctx, id(0), View(3), op(0), op(3), Some(fetch));
    assert!(matches!(sent(&drain(&mut replica), 0)[..], [PeerMessage::GetState { after: OpNumber(0), .. }]));
}

#[test]
fn download_restarts_if_length_changes() {
    let (_, good) = snapshot_of_three();
    let mut replica = following(3);
    deliver(&mut replica, 0, 0, PeerMessage::StateGone { view: View(0), oldest: op(3) });
    deliver(&mut replica, 0, 0, chunk(&good.slice(..50), 0, 10));
    let actions = deliver(&mut replica, 0, 0, chunk(&good, 10, good.len()));
    assert_eq!(sent(&actions, 0), [&get_snapshot(0, 0)]);
    deliver(&mut replica, 0, 0, chunk(&good, 0, good.len()));
    replica.on_frozen(0, 0);
    assert_eq!(replica.applied(), op(3));
}

#[test]
fn download_reports_progress() {
    const S: u64 = 1_000_000_000;
    let (_, bytes) = snapshot_of_three();
    let mut replica = following(3);
    replica.on_gap(0, op(0), op(5));
    receive(&mut replica, 0, 0, PeerMessage::StateGone { view: View(0), oldest: op(3) });
    let (mut reported, total_bytes) = (Vec::new(), bytes.len() as u64);
    for (second, at) in (0..10).enumerate() {
        receive(&mut replica, second as u64 * S, 0, chunk(&bytes, at, at + 1));
        assert_eq!(replica.status().transfer, Some(Transfer { bytes: at as u64 + 1, of_bytes: total_bytes }));
        let actions = drain_all(&mut replica);
        reported.extend(select!(actions, Action::Report(ReplicaEvent::Fetches { bytes, .. }) => bytes));
    }
    assert_eq!(reported, [6], "every five seconds");
    receive(&mut replica, 0, 0, chunk(&bytes, 10, bytes.len()));
    assert_eq!(replica.status().transfer, None);
}

#[test]
fn lagging_follower_installs_snapshot() {
    let gone = PeerMessage::StateGone { view: View(0), oldest: op(3) };
    let mut replica = follower(1, 3);
    replica.on_gap(0, op(0), op(5));
    drain(&mut replica);
    receive(&mut replica, 0, 2, gone.clone());
    assert_eq!(drain(&mut replica), [], "the message is accepted only from the leader");
    receive(&mut replica, 0, 0, gone);
    assert_eq!(drain(&mut replica), [send_to(0, get_snapshot(0, 0))]);

    let (donor, bytes) = snapshot_of_three();
    receive(&mut replica, 0, 0, chunk(&bytes, 0, 50));
    receive(&mut replica, 0, 0, chunk(&bytes, 50, bytes.len()));
    assert_eq!(drain(&mut replica), [Action::Freeze]);
    replica.on_frozen(0, 0);
    let actions = drain(&mut replica);
    let open = actions.iter().find(|action| matches!(action, Action::OpenGate { .. }));
    let expected = Action::OpenGate {
        role: GateRole::Follow,
        view: View(0),
        leader: id(0),
        last_op: op(3),
        commit: op(3),
    };
    assert_eq!(open, Some(&expected));
    assert_eq!(replica.status().digest, donor.status().digest);
}
