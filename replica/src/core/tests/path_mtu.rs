//! Tests of members with different path MTUs, jumbo frames and GSO support.

use super::*;
use crate::core::batcher::Batching;
use crate::wire::message::PEER_MESSAGE_OVERHEAD;

const SMALL_PAYLOAD_BYTES: usize = 300;

fn mtu_report(payload_bytes: usize) -> PeerMessage {
    info_message(|info| info.payload_bytes = Some(payload_bytes as u32))
}

fn longest_prepare(actions: &[Action]) -> usize {
    select!(actions, Action::Prepare { payload, .. } => payload.len()).max().expect("something was prepared")
}

fn write(replica: &mut Replica, client: u64) -> Vec<Action> {
    // The longest command that takes one op at the default MTU.
    let value = "v".repeat(replica.config().fragment_bytes_max() - set("").len());
    submit(replica, 0, client, 1, &set(&value));
    drain(replica)
}

#[test]
fn batches_fit_smallest_path_mtu() {
    let mut leader = leading(3);
    let full_size = write(&mut leader, 1);
    assert_eq!(
        (prepares(&full_size), longest_prepare(&full_size)),
        (vec![(1, 1)], 400 - PEER_MESSAGE_OVERHEAD)
    );

    receive(&mut leader, 0, 2, mtu_report(SMALL_PAYLOAD_BYTES));
    commit_all(&mut leader);
    let short = write(&mut leader, 2);
    assert_eq!(prepares(&short), [(2, 2), (3, 3)]);
    assert!(longest_prepare(&short) <= SMALL_PAYLOAD_BYTES - PEER_MESSAGE_OVERHEAD);

    // The limit has a floor, or a command could need more ops than the window allows.
    commit_all(&mut leader);
    receive(&mut leader, 0, 2, mtu_report(0));
    assert_eq!(prepares(&write(&mut leader, 3)).len(), 2);

    commit_all(&mut leader);
    receive(&mut leader, 0, 2, mtu_report(9000));
    assert_eq!(longest_prepare(&write(&mut leader, 4)), longest_prepare(&full_size));
}

fn reported_bytes(leader: &mut Replica) -> Option<u32> {
    sent_info(leader, 1)?.payload_bytes
}

#[test]
fn path_mtu_change_is_broadcast() {
    let mut leader = leading(3);
    leader.set_path_payload_bytes(400);
    assert_eq!(reported_bytes(&mut leader), None, "the default needs no report");
    for bytes in [SMALL_PAYLOAD_BYTES, 400] {
        leader.set_path_payload_bytes(bytes);
        assert_eq!(reported_bytes(&mut leader), Some(bytes as u32));
        leader.set_path_payload_bytes(bytes);
        assert_eq!(reported_bytes(&mut leader), None);
        assert!(longest_prepare(&write(&mut leader, bytes as u64)) <= bytes);
    }
    // The response to a ping carries the limit too.
    hello(&mut leader, 0, 1);
    assert_eq!(reported_bytes(&mut leader), Some(400));
}

#[test]
fn oversized_batch_is_replaced_by_snapshot() {
    let mut leader = leading(3);
    write(&mut leader, 1);
    receive(&mut leader, 0, 2, mtu_report(SMALL_PAYLOAD_BYTES));
    let request = need_prepares(0, 1);
    receive(&mut leader, 100 * MS, 2, request.clone());
    assert!(matches!(drain(&mut leader)[..], [Action::Resend { .. }]), "no snapshot has the op yet");
    commit_all(&mut leader);
    receive(&mut leader, 200 * MS, 2, request.clone());
    assert_eq!(sent(&drain(&mut leader), 2), [&PeerMessage::StateGone { view: View(0), oldest: op(2) }]);
    receive(&mut leader, 200 * MS, 1, request);
    assert!(matches!(drain(&mut leader)[..], [Action::Resend { .. }]), "replica 1 has the full MTU");
}

/// An earlier snapshot is useless if a batch after it exceeds the member's path MTU.
#[test]
fn snapshot_covers_oversized_batches() {
    let mut leader = leading(3);
    receive(&mut leader, 0, 2, mtu_report(SMALL_PAYLOAD_BYTES));
    write(&mut leader, 1);
    commit_all(&mut leader);
    let request = get_snapshot(0, 0);
    let snapshot = |leader: &mut Replica| {
        receive(leader, 0, 2, request.clone());
        let actions = drain(leader);
        select!(actions, Action::EncodeSnapshot(snapshot) => snapshot.op).next()
    };
    let first = leader.log().last_op();
    assert_eq!(snapshot(&mut leader), Some(first));
    leader.on_snapshot_stream(0, first, snapshot::SnapshotStream::whole(&Bytes::from_static(b"state")));
    assert_eq!(snapshot(&mut leader), None, "the snapshot is reused");
    // The member briefly reports a larger MTU.
    receive(&mut leader, 0, 2, mtu_report(400));
    write(&mut leader, 2);
    commit_all(&mut leader);
    receive(&mut leader, 0, 2, mtu_report(SMALL_PAYLOAD_BYTES));
    assert_eq!(snapshot(&mut leader), Some(leader.log().last_op()));
}

/// Returns a leader of three whose configuration and network allow payloads of 1000 bytes.
fn jumbo_leader() -> Replica {
    let mut leader = leading_with(ReplicaConfig { jumbo_bytes_max: 1000, ..config(0, 3) });
    leader.set_path_payload_bytes(8892);
    assert_eq!(reported_bytes(&mut leader), Some(1000));
    leader
}

#[test]
fn jumbo_frames_need_all_members() {
    let mut leader = jumbo_leader();
    let payload_limit = |leader: &Replica| leader.batch_bytes_max() + PEER_MESSAGE_OVERHEAD;
    deliver(&mut leader, 0, 1, mtu_report(2000));
    assert_eq!(payload_limit(&leader), 400, "replica 2 has not reported");
    deliver(&mut leader, 0, 2, mtu_report(900));
    assert_eq!(payload_limit(&leader), 900);
    submit(&mut leader, 0, 1, 1, &set(&"v".repeat(700)));
    assert_eq!(prepares(&drain(&mut leader)), [(1, 1)], "the command fits one jumbo op");
    rejoin(&mut leader, 0, 2, incarnation_of(2) + 1);
    assert_eq!(payload_limit(&leader), 400, "a restart may change the configuration");

    let mut plain = leading(3);
    plain.set_path_payload_bytes(8892);
    assert_eq!(drain(&mut plain), [], "a large MTU alone changes nothing");
}

#[test]
fn jumbo_batch_is_resent_to_standard_mtu_member() {
    let mut leader = jumbo_leader();
    [1, 2].into_iter().for_each(|peer| drop(deliver(&mut leader, 0, peer, mtu_report(1000))));
    submit(&mut leader, 0, 1, 1, &set(&"v".repeat(700)));
    drain(&mut leader);
    commit_all(&mut leader);
    deliver(&mut leader, 0, 2, mtu_report(400));
    let request = need_prepares(0, 1);
    assert!(matches!(deliver(&mut leader, 100 * MS, 2, request)[..], [Action::Resend { .. }]), "no snapshot");
}

#[test]
fn clients_and_snapshots_get_no_jumbo_frames() {
    let mut leader = jumbo_leader();
    [1, 2].into_iter().for_each(|peer| drop(deliver(&mut leader, 0, peer, mtu_report(1000))));
    assert_eq!(
        (leader.peers.client_payload_bytes(), leader.peers.chunk_bytes(id(1))),
        (400, 400 - PEER_MESSAGE_OVERHEAD)
    );
}

/// A member announces its support for GSO batches with a `Trains` message.
#[test]
fn gso_needs_support_of_all_current_incarnations() {
    let mut leader = leading(3);
    deliver(&mut leader, 0, 1, info_message(|info| info.accepts_gso = true));
    leader.on_peer_message(0, id(2), incarnation_of(2) - 1, info_message(|info| info.accepts_gso = true));
    assert!(!leader.sends_gso(), "an earlier incarnation's report does not count");
    deliver(&mut leader, 0, 2, info_message(|info| info.accepts_gso = true));
    leader.on_old_message(0, id(2), incarnation_of(2) - 1, info_message(|info| info.accepts_gso = true));
    assert!(leader.sends_gso());

    let mut single = leading_with(ReplicaConfig { batching: Batching::One, ..config(0, 2) });
    deliver(&mut single, 0, 1, info_message(|info| info.accepts_gso = true));
    assert!(!single.sends_gso());
}
