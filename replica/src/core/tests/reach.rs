//! Members that get less than the others in one datagram.

use super::*;
use crate::core::batcher::Batching;
use crate::wire::message::PEER_MESSAGE_ROOM;

const SHORT: usize = 300;

fn reached_by(payload_bytes: usize) -> PeerMessage {
    PeerMessage::Reach { payload_bytes: payload_bytes as u32 }
}

fn longest(actions: &[Action]) -> usize {
    let length = |action: &Action| match action {
        Action::Prepare { payload, .. } => Some(payload.len()),
        _ => None,
    };
    actions.iter().filter_map(length).max().expect("something was prepared")
}

fn write(replica: &mut Replica, client: u64) -> Vec<Action> {
    // As long as one op can be where everything reaches everybody.
    let value = "v".repeat(replica.config().part_bytes_max() - set("").len());
    ask(replica, 0, client, 1, &set(&value));
    drain(replica)
}

fn commit(replica: &mut Replica) {
    replica.on_quorum(0, replica.log().last_op());
    drain(replica);
}

#[test]
fn no_batch_is_longer_than_what_reaches_every_member() {
    let mut leader = leading(3);
    let wide = write(&mut leader, 1);
    assert_eq!((prepares(&wide), longest(&wide)), (vec![(1, 1)], 400 - PEER_MESSAGE_ROOM));

    leader.on_peer_message(0, id(2), life(2), reached_by(SHORT));
    commit(&mut leader);
    let short = write(&mut leader, 2);
    assert_eq!(prepares(&short), [(2, 2), (3, 3)]);
    assert!(longest(&short) <= SHORT - PEER_MESSAGE_ROOM);

    // Below that a command could take more ops than may be in flight.
    commit(&mut leader);
    leader.on_peer_message(0, id(2), life(2), reached_by(0));
    assert_eq!(prepares(&write(&mut leader, 3)).len(), 2);

    commit(&mut leader);
    leader.on_peer_message(0, id(2), life(2), reached_by(9000));
    assert_eq!(longest(&write(&mut leader, 4)), longest(&wide));
}

#[test]
fn the_others_hear_of_a_way_that_changed() {
    let mut leader = leading(3);
    leader.set_reach(400);
    assert_eq!(drain(&mut leader), [], "as everybody takes it to be");
    for bytes in [SHORT, 400] {
        leader.set_reach(bytes);
        let told = drain(&mut leader);
        assert_eq!((sent(&told, 1), sent(&told, 2)), (vec![&reached_by(bytes)], vec![&reached_by(bytes)]));
        leader.set_reach(bytes);
        assert_eq!(drain(&mut leader), []);
        assert!(longest(&write(&mut leader, bytes as u64)) <= bytes);
    }
    // Whoever meets it later hears it as well.
    hello(&mut leader, 0, 1);
    assert!(sent(&drain(&mut leader), 1).contains(&&reached_by(400)));
}

#[test]
fn a_batch_that_is_too_long_for_a_member_comes_in_a_snapshot() {
    let mut leader = leading(3);
    write(&mut leader, 1);
    leader.on_peer_message(0, id(2), life(2), reached_by(SHORT));
    let question = PeerMessage::NeedPrepares { view: View(0), have: op(0), upto: op(1) };
    leader.on_peer_message(0, id(2), life(2), question.clone());
    assert!(matches!(drain(&mut leader)[..], [Action::Resend { .. }]), "nothing else has it yet");
    commit(&mut leader);
    leader.on_peer_message(2 * MS, id(2), life(2), question.clone());
    assert_eq!(sent(&drain(&mut leader), 2), [&PeerMessage::StateGone { view: View(0), oldest: op(2) }]);
    leader.on_peer_message(2 * MS, id(1), life(1), question);
    assert!(matches!(drain(&mut leader)[..], [Action::Resend { .. }]), "the other takes it as it is");
}

/// A snapshot that was made for it before is of no use, for the batch behind it does not reach it.
#[test]
fn a_member_gets_a_snapshot_that_holds_what_does_not_reach_it() {
    let mut leader = leading(3);
    leader.on_peer_message(0, id(2), life(2), reached_by(SHORT));
    write(&mut leader, 1);
    commit(&mut leader);
    let question = PeerMessage::GetSnapshot { op: op(0), offset: 0 };
    let snapshot = |leader: &mut Replica| {
        leader.on_peer_message(0, id(2), life(2), question.clone());
        let actions = drain(leader);
        actions.into_iter().find_map(|action| match action {
            Action::EncodeSnapshot(snapshot) => Some(snapshot.op),
            _ => None,
        })
    };
    let first = leader.log().last_op();
    assert_eq!(snapshot(&mut leader), Some(first));
    leader.on_snapshot(0, first, Bytes::from_static(b"state"));
    assert_eq!(snapshot(&mut leader), None, "it is the one");
    // The member's network was wide for a moment, as far as the leader knew.
    leader.on_peer_message(0, id(2), life(2), reached_by(400));
    write(&mut leader, 2);
    commit(&mut leader);
    leader.on_peer_message(0, id(2), life(2), reached_by(SHORT));
    assert_eq!(snapshot(&mut leader), Some(leader.log().last_op()));
}

/// A leader of three whose file and network allow for 1000 bytes.
fn jumbo_leader() -> Replica {
    let mut leader = leading_with(ReplicaConfig { jumbo_bytes_max: 1000, ..config(0, 3) });
    leader.set_reach(8892);
    assert_eq!(sent(&drain(&mut leader), 1), [&reached_by(1000)]);
    leader
}

#[test]
fn batches_are_jumbo_frames_while_every_member_asks_for_them() {
    let mut leader = jumbo_leader();
    let room = |leader: &Replica| leader.batch_bytes_max() + PEER_MESSAGE_ROOM;
    from(&mut leader, 0, 1, reached_by(2000));
    assert_eq!(room(&leader), 400, "one has said nothing, and may be of the first release");
    from(&mut leader, 0, 2, reached_by(900));
    assert_eq!(room(&leader), 900);
    ask(&mut leader, 0, 1, 1, &set(&"v".repeat(700)));
    assert_eq!(prepares(&drain(&mut leader)), [(1, 1)], "what came in parts is one op");
    returns(&mut leader, 0, 2, life(2) + 1);
    assert_eq!(room(&leader), 400, "its new life may have another file");

    let mut plain = leading(3);
    plain.set_reach(8892);
    assert_eq!(drain(&mut plain), [], "a wide network alone changes nothing");
}

#[test]
fn a_jumbo_batch_reaches_a_member_that_asks_for_none_any_more() {
    let mut leader = jumbo_leader();
    [1, 2].into_iter().for_each(|peer| drop(from(&mut leader, 0, peer, reached_by(1000))));
    ask(&mut leader, 0, 1, 1, &set(&"v".repeat(700)));
    drain(&mut leader);
    commit(&mut leader);
    from(&mut leader, 0, 2, reached_by(400));
    let question = PeerMessage::NeedPrepares { view: View(0), have: op(0), upto: op(1) };
    assert!(matches!(from(&mut leader, 0, 2, question)[..], [Action::Resend { .. }]), "no snapshot");
}

#[test]
fn what_clients_get_is_no_jumbo_frame() {
    let mut leader = jumbo_leader();
    [1, 2].into_iter().for_each(|peer| drop(from(&mut leader, 0, peer, reached_by(1000))));
    assert_eq!(
        (leader.peers.client_payload_bytes(), leader.peers.chunk_bytes(id(1))),
        (400, 400 - PEER_MESSAGE_ROOM)
    );
}

#[test]
fn trains_leave_once_every_member_takes_them_in_the_life_that_it_has() {
    let mut leader = leading(3);
    from(&mut leader, 0, 1, PeerMessage::Trains);
    leader.on_peer_message(0, id(2), life(2) - 1, PeerMessage::Trains);
    assert!(!leader.sends_trains(), "it may have gone back to an earlier release");
    from(&mut leader, 0, 2, PeerMessage::Trains);
    leader.on_old_message(0, id(2), life(2) - 1, PeerMessage::Trains);
    assert!(leader.sends_trains());

    let mut single = leading_with(ReplicaConfig { batching: Batching::One, ..config(0, 2) });
    from(&mut single, 0, 1, PeerMessage::Trains);
    assert!(!single.sends_trains());
}
