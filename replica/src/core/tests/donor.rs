//! What a leader forgets, and what it gives to those who missed it.

use super::*;
use crate::core::snapshot::SnapshotStream;
use crate::wire::message::GetCopy;

#[test]
fn the_log_forgets_what_everybody_holds_and_says_so() {
    let mut replica = leading(3);
    for client in 1..=2 {
        ask(&mut replica, 0, client, 1, &set("v"));
        drain(&mut replica);
    }
    replica.on_quorum(0, op(2));
    replica.on_acked(id(1), op(2));
    replica.on_acked(id(2), op(1));
    drain(&mut replica);
    replica.on_tick(50 * MS);
    let stable = PeerMessage::Stable { view: View(0), op: op(1) };
    let actions = drain(&mut replica);
    for to in [id(1), id(2)] {
        assert!(actions.contains(&Action::Send { to, message: stable.clone() }));
    }
    assert_eq!(replica.status().log_first_op, op(2));
}

#[test]
fn a_dead_member_does_not_make_the_log_grow_for_ever() {
    let mut replica = leading_with(ReplicaConfig { log_bytes_max: 100, ..config(0, 3) });
    for at in 1..=20 {
        ask(&mut replica, 0, at, 1, &set("v"));
        drain(&mut replica);
        replica.on_quorum(0, op(at));
    }
    replica.on_acked(id(1), op(20));
    drain(&mut replica);
    replica.on_tick(50 * MS);
    assert!(replica.status().log_bytes <= 100);
    let oldest = replica.status().log_first_op;
    drain(&mut replica);

    // It comes back and is told.
    let question = PeerMessage::NeedPrepares { view: View(0), have: op(3), upto: op(20) };
    replica.on_peer_message(60 * MS, id(2), life(2), question);
    let gone = PeerMessage::StateGone { view: View(0), oldest };
    assert_eq!(drain(&mut replica), [Action::Send { to: id(2), message: gone }]);
}

/// Who asks for a snapshot hears at once that it will come, and asks on.
#[test]
fn a_snapshot_that_is_being_encoded_is_announced() {
    let mut replica = leading(3);
    let question = PeerMessage::GetSnapshot { op: op(0), offset: 0 };
    replica.on_peer_message(0, id(1), life(1), question.clone());
    assert_eq!(drain(&mut replica), [], "there is no state yet");
    ask(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    drain(&mut replica);
    replica.on_peer_message(0, id(1), life(1), question);
    let (view, total_bytes, offset) = (View(0), 0, 0);
    let chunk = PeerMessage::SnapshotChunk { view, op: op(1), total_bytes, offset, bytes: Bytes::new() };
    let actions = drain(&mut replica);
    assert!(matches!(actions[0], Action::EncodeSnapshot(_)), "{actions:?}");
    assert_eq!(actions[1..], [Action::Send { to: id(1), message: chunk }]);
}

/// Storage has snapshots made now and then; one that somebody fetches stays until it is there.
#[test]
fn a_snapshot_that_is_being_fetched_is_not_replaced() {
    let mut replica = leading(3);
    let offered = |replica: &mut Replica| {
        replica.on_peer_message(MS, id(1), life(1), PeerMessage::GetSnapshot { op: op(0), offset: 0 });
        let chunk = |action| match action {
            Action::Send { message: PeerMessage::SnapshotChunk { op, total_bytes, .. }, .. } => {
                Some((op.0, total_bytes))
            }
            _ => None,
        };
        drain(replica).into_iter().find_map(chunk)
    };
    ask(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    assert_eq!(offered(&mut replica), Some((1, 0)), "it is being encoded");
    replica.on_snapshot(MS, op(1), Bytes::from_static(b"first"));
    assert_eq!(offered(&mut replica), Some((1, 5)));
    ask(&mut replica, 0, 2, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(2));
    replica.on_snapshot(MS, op(2), Bytes::from_static(b"second"));
    assert_eq!(offered(&mut replica), Some((1, 5)));
    // Not for ever: after ten seconds in which nobody asked, the next one is taken.
    replica.on_tick(11_000 * MS);
    drain(&mut replica);
    assert_eq!(offered(&mut replica).map(|(op, _)| op), Some(2));
}

/// Otherwise the log behind it would be gone by then, and the member fetch the state again and again.
#[test]
fn a_member_has_time_to_take_a_large_state_over() {
    let mut replica = leading(3);
    ask(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    replica.on_peer_message(0, id(1), life(1), PeerMessage::GetSnapshot { op: op(0), offset: 0 });
    replica.on_snapshot(0, op(1), vec![0; 200 << 20].into());
    for (ms, kept) in [(19_999, Some(op(1))), (20_000, None)] {
        replica.on_tick(ms * MS);
        assert_eq!(replica.fetchers().map(|(_, holds)| holds).min(), kept);
    }
}

/// Under full load the log grows faster than a snapshot is written: it would be out of date each time.
#[test]
fn the_log_behind_a_snapshot_may_take_the_room_of_a_state() {
    let mut replica = leading_with(ReplicaConfig { log_bytes_max: 100, ..config(0, 3) });
    replica.set_state_bytes_max(1 << 20);
    let write = |replica: &mut Replica, ops: std::ops::RangeInclusive<u64>| {
        for at in ops {
            ask(replica, 0, 7, at, &set(&"v".repeat(1000)));
            drain(replica);
            replica.on_quorum(0, op(at));
        }
        replica.compact_log(op(0));
        (replica.status().log_first_op.0, replica.status().log_bytes)
    };
    write(&mut replica, 1..=1);
    replica.on_peer_message(0, id(1), life(1), PeerMessage::GetSnapshot { op: op(0), offset: 0 });
    assert_eq!(write(&mut replica, 2..=500).0, 2);
    replica.on_acked(id(1), op(400));
    assert_eq!(write(&mut replica, 501..=501).0, 401, "only what it lacks");
    assert!(write(&mut replica, 502..=2000).1 <= 1 << 20, "and no more than that room");
}

/// Not with every question: each attempt copies the state.
#[test]
fn a_snapshot_that_fails_is_tried_again_later() {
    let mut replica = leading(3);
    ask(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    let mut begins = |at, fails| {
        replica.on_peer_message(at, id(1), life(1), PeerMessage::GetSnapshot { op: op(0), offset: 0 });
        let begins = drain(&mut replica).iter().any(|action| matches!(action, Action::EncodeSnapshot(_)));
        if fails {
            replica.on_snapshot_failed(at);
        }
        begins
    };
    assert!(begins(MS, true));
    assert!(!begins(2 * MS, false));
    assert!(begins(10_001 * MS, false));
}

/// The commits of a busy leader wait for a few packets of a snapshot at most.
#[test]
fn a_busy_leader_gives_little_at_a_time() {
    let mut replica = leading(3);
    let commit = |replica: &mut Replica, at: u64| {
        ask(replica, 0, at, 1, &set("v"));
        drain(replica);
        replica.on_quorum(0, op(at));
        drain(replica);
    };
    let given = |replica: &mut Replica| {
        let bytes = |action| match action {
            Action::Send { message: PeerMessage::SnapshotChunk { bytes, .. }, .. } => bytes.len(),
            _ => 0,
        };
        drain(replica).into_iter().map(bytes).sum::<usize>()
    };
    commit(&mut replica, 1);
    let question = |offset| PeerMessage::GetSnapshot { op: op(u64::from(offset > 0)), offset };
    replica.on_peer_message(0, id(1), life(1), question(0));
    replica.on_snapshot(0, op(1), vec![7; 1_000_000].into());
    drain(&mut replica);
    replica.on_peer_message(0, id(1), life(1), question(0));
    assert_eq!(given(&mut replica), 32 << 10, "it has nothing else to do");

    commit(&mut replica, 2);
    replica.on_peer_message(MS, id(1), life(1), question(32 << 10));
    let portion = given(&mut replica);
    assert_eq!(portion, 4 * replica.peers.chunk_bytes(id(1)));
    replica.on_tick(MS + 150_000);
    assert_eq!((given(&mut replica), replica.next_deadline()), (0, Some(MS + 200_000)));
    replica.on_tick(MS + 200_000);
    assert_eq!(given(&mut replica), portion, "a gap between two requests is no idleness");
    replica.on_tick(4 * MS);
    assert_eq!(given(&mut replica), (32 << 10) - 2 * portion, "nobody has asked for anything else since");

    let before = replica.log().payload_bytes();
    (3..100).for_each(|at| commit(&mut replica, at));
    replica.on_peer_message(5 * MS, id(1), life(1), question(64 << 10));
    let (more, grown) = (given(&mut replica), replica.log().payload_bytes() - before);
    assert!(more > portion && more >= 3 * grown, "{more} bytes stay ahead of a log that grew by {grown}");

    replica.leave_pace_to_device(true);
    commit(&mut replica, 100);
    replica.on_peer_message(6 * MS, id(1), life(1), question(96 << 10));
    assert_eq!(given(&mut replica), 32 << 10);
    assert_eq!(replica.transfer_bytes_per_s().map(u64::from), Some(portion as u64 * 5000));
}

/// Two that lost their memory at once get it one after the other: each snapshot takes memory.
#[test]
fn the_next_one_waits_until_a_snapshot_is_written() {
    let mut replica = leading(3);
    ask(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    drain(&mut replica);
    let ask_for = |replica: &mut Replica, member: u8, op: OpNumber| {
        let question = PeerMessage::GetSnapshot { op, offset: 0 };
        replica.on_peer_message(MS, id(member), life(member), question);
        let mut actions = drain(replica);
        let encodes = matches!(actions[0], Action::EncodeSnapshot(_));
        match actions.pop() {
            Some(Action::Send { to, message: PeerMessage::SnapshotChunk { op, bytes, .. } })
                if to == id(member) =>
            {
                (encodes, op.0, bytes)
            }
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(ask_for(&mut replica, 1, op(0)), (true, 1, Bytes::new()));
    assert_eq!(ask_for(&mut replica, 2, op(0)), (false, 1, Bytes::new()));
    let (parts, stream) = SnapshotStream::new(5);
    replica.on_snapshot_stream(MS, op(1), stream);
    assert_eq!(ask_for(&mut replica, 2, op(1)), (false, 1, Bytes::new()));
    parts.send(Bytes::from_static(b"first")).unwrap();
    assert_eq!(ask_for(&mut replica, 1, op(1)), (false, 1, Bytes::from_static(b"first")));
    assert_eq!(ask_for(&mut replica, 2, op(1)), (true, 1, Bytes::new()));
}

/// A state that is written slowly ends no transfer: its reader hears that there is more to come.
#[test]
fn who_waits_for_more_is_told_so() {
    let mut replica = leading(3);
    ask(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    let question = PeerMessage::GetSnapshot { op: op(1), offset: 0 };
    replica.on_peer_message(0, id(1), life(1), question.clone());
    let (_parts, stream) = SnapshotStream::new(1_000_000);
    replica.on_snapshot_stream(0, op(1), stream);
    drain(&mut replica);
    replica.on_peer_message(MS, id(1), life(1), question.clone());
    assert_eq!(drain(&mut replica), [], "it will be there in a moment");
    replica.on_peer_message(100 * MS, id(1), life(1), question);
    let (view, total_bytes, offset, bytes) = (View(0), 0, 0, Bytes::new());
    let chunk = PeerMessage::SnapshotChunk { view, op: op(1), total_bytes, offset, bytes };
    assert!(drain(&mut replica).contains(&Action::Send { to: id(1), message: chunk }));
}

/// What a client is told of the state: op, length of the whole, and the part.
fn copied(replica: &mut Replica, question: GetCopy) -> (u64, u64, Vec<u8>) {
    replica.on_get_copy(MS, address(9), question);
    let parts = drain(replica).into_iter().filter_map(|action| match action {
        Action::Reply { to, bytes } if to == address(9) => {
            assert!(bytes.len() <= question.bytes, "no more than was asked with");
            let Ok(Packet::Copy(part)) = Packet::parse(&bytes) else { panic!("{bytes:?}") };
            assert_eq!((part.nonce, part.offset), (7, question.offset.min(part.total_bytes)));
            Some((part.op.0, part.total_bytes, part.bytes.to_vec()))
        }
        _ => None,
    });
    parts.last().expect("an answer")
}

#[test]
fn a_client_gets_a_copy_in_portions_of_its_question() {
    let mut replica = leading(3);
    ask(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    let question = GetCopy { nonce: 7, op: op(0), oldest: op(1), offset: 0, bytes: 43 };
    assert_eq!(copied(&mut replica, question), (1, 0, Vec::new()), "it is being encoded");
    replica.on_snapshot(MS, op(1), Bytes::from_static(b"first"));
    assert_eq!(copied(&mut replica, question), (1, 5, b"fir".to_vec()));
    let rest = GetCopy { op: op(1), offset: 3, ..question };
    assert_eq!(copied(&mut replica, rest), (1, 5, b"st".to_vec()));
    replica.on_get_copy(MS, address(9), GetCopy { offset: u64::MAX, ..rest });
    assert_eq!(drain(&mut replica), []);
    // It is too old for somebody who begins later.
    let later = GetCopy { oldest: op(2), ..question };
    assert_eq!(copied(&mut replica, later), (1, 0, Vec::new()));
}

/// A leader whose member 1 has begun to read a snapshot that is far from written.
fn giving() -> (Replica, std::sync::mpsc::SyncSender<Bytes>) {
    let mut replica = leading(3);
    ask(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    from(&mut replica, 0, 1, PeerMessage::GetSnapshot { op: op(0), offset: 0 });
    let (parts, stream) = SnapshotStream::new(1 << 20);
    parts.send(vec![7; 64 << 10].into()).unwrap();
    replica.on_snapshot_stream(0, op(1), stream);
    (replica, parts)
}

/// The second in which member 2 gets its turn while member 1 says this once a second.
fn turn_beside(says: impl Fn(u64) -> Option<PeerMessage>) -> Option<u64> {
    let (mut replica, _parts) = giving();
    (1..30).find(|second| {
        let now = second * 1000 * MS;
        if let Some(message) = says(*second) {
            from(&mut replica, now, 1, message);
        }
        let actions = from(&mut replica, now, 2, PeerMessage::GetSnapshot { op: op(0), offset: 0 });
        actions.iter().any(|action| matches!(action, Action::EncodeSnapshot(_)))
    })
}

#[test]
fn who_does_not_get_on_with_a_snapshot_holds_nobody_up() {
    let reads = |offset| Some(PeerMessage::GetSnapshot { op: op(1), offset });
    let repairs = PeerMessage::NeedPrepares { view: View(0), have: op(1), upto: op(2) };
    assert_eq!(turn_beside(|_| None), Some(3), "it is gone");
    assert_eq!(turn_beside(|_| reads(0)), Some(3), "it is heard, and hears nothing");
    assert_eq!(turn_beside(|_| Some(repairs.clone())), Some(3), "it has caught up by the log");
    assert_eq!(turn_beside(reads), None, "it is slow");
    assert_eq!(turn_beside(|_| reads(60 << 10)), None, "it waits for what is not written yet");
}

/// It holds a copy of the state, and the thread that writes it.
#[test]
fn a_snapshot_that_was_left_unread_is_not_kept_by_repairs() {
    let (mut replica, _parts) = giving();
    from(&mut replica, 9000 * MS, 1, PeerMessage::NeedPrepares { view: View(0), have: op(1), upto: op(2) });
    replica.on_tick(10_000 * MS);
    assert_eq!(replica.fetchers().map(|(_, holds)| holds).min(), None);
}

#[test]
fn who_asks_for_what_is_forgotten_waits_for_no_writer() {
    let mut replica = leading(3);
    ask(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    from(&mut replica, 0, 1, PeerMessage::GetSnapshot { op: op(0), offset: 0 });
    replica.on_snapshot_stream(0, op(1), SnapshotStream::as_read(&vec![7; 8 << 20].into()));
    for (ms, offset) in [(0, 5 << 20), (1, 1), (2000, 1)] {
        from(&mut replica, ms * MS, 1, PeerMessage::GetSnapshot { op: op(1), offset });
    }
    from(&mut replica, 3001 * MS, 2, PeerMessage::GetSnapshot { op: op(0), offset: 0 });
    assert_eq!(replica.fetchers().collect::<Vec<_>>(), [(id(2), op(1))], "the stalled member yields");
}
