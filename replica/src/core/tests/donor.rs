//! Tests of log compaction and of the donor's side of state transfer.

use super::*;
use crate::core::snapshot::SnapshotStream;
use crate::wire::message::SnapshotRequest;

#[test]
fn leader_compacts_and_announces_stable_op() {
    let mut replica = leading(3);
    for client in 1..=2 {
        submit(&mut replica, 0, client, 1, &set("v"));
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
fn log_is_bounded_despite_dead_member() {
    let mut replica = leading_with(ReplicaConfig { log_bytes_max: 100, ..config(0, 3) });
    for at in 1..=20 {
        submit(&mut replica, 0, at, 1, &set("v"));
        drain(&mut replica);
        replica.on_quorum(0, op(at));
    }
    replica.on_acked(id(1), op(20));
    drain(&mut replica);
    replica.on_tick(50 * MS);
    assert!(replica.status().log_bytes <= 100);
    let oldest = replica.status().log_first_op;
    drain(&mut replica);

    // The member returns and needs compacted ops.
    let request = PeerMessage::NeedPrepares { view: View(0), have: op(3), upto: op(20) };
    replica.on_peer_message(60 * MS, id(2), incarnation_of(2), request);
    let gone = PeerMessage::StateGone { view: View(0), oldest };
    assert_eq!(drain(&mut replica), [Action::Send { to: id(2), message: gone }]);
}

#[test]
fn pending_snapshot_is_announced() {
    let mut replica = leading(3);
    let request = PeerMessage::GetSnapshot { op: op(0), offset: 0 };
    replica.on_peer_message(0, id(1), incarnation_of(1), request.clone());
    assert_eq!(drain(&mut replica), [], "there is no state yet");
    submit(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    drain(&mut replica);
    replica.on_peer_message(0, id(1), incarnation_of(1), request);
    let (view, total_bytes, offset) = (View(0), 0, 0);
    let chunk = PeerMessage::SnapshotChunk { view, op: op(1), total_bytes, offset, bytes: Bytes::new() };
    let actions = drain(&mut replica);
    assert!(matches!(actions[0], Action::EncodeSnapshot(_)), "{actions:?}");
    assert_eq!(actions[1..], [Action::Send { to: id(1), message: chunk }]);
}

/// The periodic snapshots for storage must not displace one that is being transferred.
#[test]
fn snapshot_in_transfer_is_not_replaced() {
    let mut replica = leading(3);
    let offered = |replica: &mut Replica| {
        replica.on_peer_message(
            MS,
            id(1),
            incarnation_of(1),
            PeerMessage::GetSnapshot { op: op(0), offset: 0 },
        );
        let chunk = |action| match action {
            Action::Send { message: PeerMessage::SnapshotChunk { op, total_bytes, .. }, .. } => {
                Some((op.0, total_bytes))
            }
            _ => None,
        };
        drain(replica).into_iter().find_map(chunk)
    };
    submit(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    assert_eq!(offered(&mut replica), Some((1, 0)), "it is being encoded");
    replica.on_snapshot(MS, op(1), Bytes::from_static(b"first"));
    assert_eq!(offered(&mut replica), Some((1, 5)));
    submit(&mut replica, 0, 2, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(2));
    replica.on_snapshot(MS, op(2), Bytes::from_static(b"second"));
    assert_eq!(offered(&mut replica), Some((1, 5)));
    // After ten idle seconds the snapshot expires, and the next request takes a new one.
    replica.on_tick(11_000 * MS);
    drain(&mut replica);
    assert_eq!(offered(&mut replica).map(|(op, _)| op), Some(2));
}

/// Otherwise the log after the snapshot would be compacted, and the member would fetch snapshots for ever.
#[test]
fn log_is_reserved_while_receiver_restores() {
    let mut replica = leading(3);
    submit(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    replica.on_peer_message(0, id(1), incarnation_of(1), PeerMessage::GetSnapshot { op: op(0), offset: 0 });
    replica.on_snapshot(0, op(1), vec![0; 200 << 20].into());
    for (ms, reserved) in [(19_999, Some(op(1))), (20_000, None)] {
        replica.on_tick(ms * MS);
        assert_eq!(replica.snapshot_receivers().map(|(_, holds)| holds).min(), reserved);
    }
}

/// Under full load the log grows faster than a snapshot is encoded, so every snapshot would arrive outdated.
#[test]
fn reserved_log_may_grow_to_state_limit() {
    let mut replica = leading_with(ReplicaConfig { log_bytes_max: 100, ..config(0, 3) });
    replica.set_state_bytes_max(1 << 20);
    let write = |replica: &mut Replica, ops: std::ops::RangeInclusive<u64>| {
        for at in ops {
            submit(replica, 0, 7, at, &set(&"v".repeat(1000)));
            drain(replica);
            replica.on_quorum(0, op(at));
        }
        replica.compact_log(op(0));
        (replica.status().log_first_op.0, replica.status().log_bytes)
    };
    write(&mut replica, 1..=1);
    replica.on_peer_message(0, id(1), incarnation_of(1), PeerMessage::GetSnapshot { op: op(0), offset: 0 });
    assert_eq!(write(&mut replica, 2..=500).0, 2);
    replica.on_acked(id(1), op(400));
    assert_eq!(write(&mut replica, 501..=501).0, 401, "only what it lacks");
    assert!(write(&mut replica, 502..=2000).1 <= 1 << 20, "bounded by the state limit");
}

/// Each attempt copies the state, so requests must not trigger one each.
#[test]
fn failed_snapshot_is_retried_after_delay() {
    let mut replica = leading(3);
    submit(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    let mut encodes = |at, fails| {
        replica.on_peer_message(
            at,
            id(1),
            incarnation_of(1),
            PeerMessage::GetSnapshot { op: op(0), offset: 0 },
        );
        let encodes = drain(&mut replica).iter().any(|action| matches!(action, Action::EncodeSnapshot(_)));
        if fails {
            replica.on_snapshot_failed(at);
        }
        encodes
    };
    assert!(encodes(MS, true));
    assert!(!encodes(2 * MS, false));
    assert!(encodes(10_001 * MS, false));
}

/// The commits of a busy leader wait for a few packets of a snapshot at most.
#[test]
fn busy_donor_paces_snapshot() {
    let mut replica = leading(3);
    let commit = |replica: &mut Replica, at: u64| {
        submit(replica, 0, at, 1, &set("v"));
        drain(replica);
        replica.on_quorum(0, op(at));
        drain(replica);
    };
    let bytes_sent = |replica: &mut Replica| {
        let bytes = |action| match action {
            Action::Send { message: PeerMessage::SnapshotChunk { bytes, .. }, .. } => bytes.len(),
            _ => 0,
        };
        drain(replica).into_iter().map(bytes).sum::<usize>()
    };
    commit(&mut replica, 1);
    let request = |offset| PeerMessage::GetSnapshot { op: op(u64::from(offset > 0)), offset };
    replica.on_peer_message(0, id(1), incarnation_of(1), request(0));
    replica.on_snapshot(0, op(1), vec![7; 1_000_000].into());
    drain(&mut replica);
    replica.on_peer_message(0, id(1), incarnation_of(1), request(0));
    assert_eq!(bytes_sent(&mut replica), 32 << 10, "an idle donor is not paced");

    commit(&mut replica, 2);
    replica.on_peer_message(MS, id(1), incarnation_of(1), request(32 << 10));
    let burst = bytes_sent(&mut replica);
    assert_eq!(burst, 4 * replica.peers.chunk_bytes(id(1)));
    replica.on_tick(MS + 150_000);
    assert_eq!((bytes_sent(&mut replica), replica.next_deadline()), (0, Some(MS + 200_000)));
    replica.on_tick(MS + 200_000);
    assert_eq!(bytes_sent(&mut replica), burst, "a gap between two requests does not count as idle");
    replica.on_tick(4 * MS);
    assert_eq!(bytes_sent(&mut replica), (32 << 10) - 2 * burst, "the donor is idle again");

    let before = replica.log().payload_bytes();
    (3..100).for_each(|at| commit(&mut replica, at));
    replica.on_peer_message(5 * MS, id(1), incarnation_of(1), request(64 << 10));
    let (more, grown) = (bytes_sent(&mut replica), replica.log().payload_bytes() - before);
    assert!(more > burst && more >= 3 * grown, "{more} bytes stay ahead of a log that grew by {grown}");

    replica.set_device_pacing(true);
    commit(&mut replica, 100);
    replica.on_peer_message(6 * MS, id(1), incarnation_of(1), request(96 << 10));
    assert_eq!(bytes_sent(&mut replica), 32 << 10);
    assert_eq!(replica.transfer_bytes_per_s().map(u64::from), Some(burst as u64 * 5000));
}

/// Each snapshot takes memory, so two recovering members are served in turn.
#[test]
fn second_receiver_waits_for_first_encoding() {
    let mut replica = leading(3);
    submit(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    drain(&mut replica);
    let request_snapshot = |replica: &mut Replica, member: u8, op: OpNumber| {
        let request = PeerMessage::GetSnapshot { op, offset: 0 };
        replica.on_peer_message(MS, id(member), incarnation_of(member), request);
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
    assert_eq!(request_snapshot(&mut replica, 1, op(0)), (true, 1, Bytes::new()));
    assert_eq!(request_snapshot(&mut replica, 2, op(0)), (false, 1, Bytes::new()));
    let (chunks, stream) = SnapshotStream::new(5);
    replica.on_snapshot_stream(MS, op(1), stream);
    assert_eq!(request_snapshot(&mut replica, 2, op(1)), (false, 1, Bytes::new()));
    chunks.send(Bytes::from_static(b"first")).unwrap();
    assert_eq!(request_snapshot(&mut replica, 1, op(1)), (false, 1, Bytes::from_static(b"first")));
    assert_eq!(request_snapshot(&mut replica, 2, op(1)), (true, 1, Bytes::new()));
}

/// A slow encoder must not make the transfer time out.
#[test]
fn slow_encoder_sends_keepalive() {
    let mut replica = leading(3);
    submit(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    let request = PeerMessage::GetSnapshot { op: op(1), offset: 0 };
    replica.on_peer_message(0, id(1), incarnation_of(1), request.clone());
    let (_chunks, stream) = SnapshotStream::new(1_000_000);
    replica.on_snapshot_stream(0, op(1), stream);
    drain(&mut replica);
    replica.on_peer_message(MS, id(1), incarnation_of(1), request.clone());
    assert_eq!(drain(&mut replica), [], "no keepalive is due yet");
    replica.on_peer_message(100 * MS, id(1), incarnation_of(1), request);
    let (view, total_bytes, offset, bytes) = (View(0), 0, 0, Bytes::new());
    let chunk = PeerMessage::SnapshotChunk { view, op: op(1), total_bytes, offset, bytes };
    assert!(drain(&mut replica).contains(&Action::Send { to: id(1), message: chunk }));
}

/// Requests a backup chunk, and returns the op, the total length and the bytes.
fn backup_chunk(replica: &mut Replica, request: SnapshotRequest) -> (u64, u64, Vec<u8>) {
    replica.on_get_copy(MS, address(9), request);
    let chunks = drain(replica).into_iter().filter_map(|action| match action {
        Action::Reply { to, bytes } if to == address(9) => {
            assert!(bytes.len() <= request.bytes, "the response is no larger than the request");
            let Ok(Packet::Copy(part)) = Packet::parse(&bytes) else { panic!("{bytes:?}") };
            assert_eq!((part.nonce, part.offset), (7, request.offset.min(part.total_bytes)));
            Some((part.op.0, part.total_bytes, part.bytes.to_vec()))
        }
        _ => None,
    });
    chunks.last().expect("an answer")
}

#[test]
fn backup_chunks_fit_request_size() {
    let mut replica = leading(3);
    submit(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    let request = SnapshotRequest { nonce: 7, op: op(0), oldest: op(1), offset: 0, bytes: 43 };
    assert_eq!(backup_chunk(&mut replica, request), (1, 0, Vec::new()), "it is being encoded");
    replica.on_snapshot(MS, op(1), Bytes::from_static(b"first"));
    assert_eq!(backup_chunk(&mut replica, request), (1, 5, b"fir".to_vec()));
    let rest = SnapshotRequest { op: op(1), offset: 3, ..request };
    assert_eq!(backup_chunk(&mut replica, rest), (1, 5, b"st".to_vec()));
    replica.on_get_copy(MS, address(9), SnapshotRequest { offset: u64::MAX, ..rest });
    assert_eq!(drain(&mut replica), []);
    // The snapshot is too old for a client that starts later.
    let later = SnapshotRequest { oldest: op(2), ..request };
    assert_eq!(backup_chunk(&mut replica, later), (1, 0, Vec::new()));
}

/// Returns a leader that is still encoding a snapshot for member 1.
fn encoding_donor() -> (Replica, std::sync::mpsc::SyncSender<Bytes>) {
    let mut replica = leading(3);
    submit(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    deliver(&mut replica, 0, 1, PeerMessage::GetSnapshot { op: op(0), offset: 0 });
    let (chunks, stream) = SnapshotStream::new(1 << 20);
    chunks.send(vec![7; 64 << 10].into()).unwrap();
    replica.on_snapshot_stream(0, op(1), stream);
    (replica, chunks)
}

/// Returns the second in which member 2 gets a snapshot, while member 1 sends the result of `first_reader` every second.
fn second_reader_served_at(first_reader: impl Fn(u64) -> Option<PeerMessage>) -> Option<u64> {
    let (mut replica, _chunks) = encoding_donor();
    (1..30).find(|second| {
        let now = second * 1000 * MS;
        if let Some(message) = first_reader(*second) {
            deliver(&mut replica, now, 1, message);
        }
        let actions = deliver(&mut replica, now, 2, PeerMessage::GetSnapshot { op: op(0), offset: 0 });
        actions.iter().any(|action| matches!(action, Action::EncodeSnapshot(_)))
    })
}

#[test]
fn stalled_receiver_yields_to_waiting_one() {
    let reads = |offset| Some(PeerMessage::GetSnapshot { op: op(1), offset });
    let repairs = PeerMessage::NeedPrepares { view: View(0), have: op(1), upto: op(2) };
    assert_eq!(second_reader_served_at(|_| None), Some(3), "it is gone");
    assert_eq!(second_reader_served_at(|_| reads(0)), Some(3), "it sends but does not receive");
    assert_eq!(second_reader_served_at(|_| Some(repairs.clone())), Some(3), "it has caught up by the log");
    assert_eq!(second_reader_served_at(reads), None, "it is slow");
    assert_eq!(second_reader_served_at(|_| reads(60 << 10)), None, "it waits for the encoder");
}

/// An unread snapshot holds a copy of the state and an encoder thread.
#[test]
fn repairs_do_not_keep_unread_snapshot_alive() {
    let (mut replica, _chunks) = encoding_donor();
    deliver(
        &mut replica,
        9000 * MS,
        1,
        PeerMessage::NeedPrepares { view: View(0), have: op(1), upto: op(2) },
    );
    replica.on_tick(10_000 * MS);
    assert_eq!(replica.snapshot_receivers().map(|(_, holds)| holds).min(), None);
}

#[test]
fn request_for_discarded_offset_counts_as_stall() {
    let mut replica = leading(3);
    submit(&mut replica, 0, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_quorum(0, op(1));
    deliver(&mut replica, 0, 1, PeerMessage::GetSnapshot { op: op(0), offset: 0 });
    replica.on_snapshot_stream(0, op(1), SnapshotStream::as_read(&vec![7; 8 << 20].into()));
    for (ms, offset) in [(0, 5 << 20), (1, 1), (2000, 1)] {
        deliver(&mut replica, ms * MS, 1, PeerMessage::GetSnapshot { op: op(1), offset });
    }
    deliver(&mut replica, 3001 * MS, 2, PeerMessage::GetSnapshot { op: op(0), offset: 0 });
    assert_eq!(
        replica.snapshot_receivers().collect::<Vec<_>>(),
        [(id(2), op(1))],
        "the stalled member yields"
    );
}
