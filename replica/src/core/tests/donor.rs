//! Tests of log compaction and of the donor's side of state transfer.

use super::*;
use crate::core::snapshot::SnapshotStream;
use crate::wire::message::SnapshotRequest;

#[test]
fn leader_compacts_and_announces_stable_op() {
    let mut replica = leading(3);
    for client in 1..=2 {
        prepare_write(&mut replica, client);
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
        commit_write(&mut replica, at, at);
    }
    replica.on_acked(id(1), op(20));
    drain(&mut replica);
    replica.on_tick(50 * MS);
    assert!(replica.status().log_bytes <= 100);
    let oldest = replica.status().log_first_op;
    drain(&mut replica);

    // The member returns and needs compacted ops.
    receive(&mut replica, 60 * MS, 2, need_prepares(3, 20));
    let gone = PeerMessage::StateGone { view: View(0), oldest };
    assert_eq!(drain(&mut replica), [send_to(2, gone)]);
}

#[test]
fn pending_snapshot_is_announced() {
    let mut replica = leading(3);
    let request = get_snapshot(0, 0);
    receive(&mut replica, 0, 1, request.clone());
    assert_eq!(drain(&mut replica), [], "there is no state yet");
    commit_write(&mut replica, 1, 1);
    drain(&mut replica);
    receive(&mut replica, 0, 1, request);
    let chunk = keepalive(1);
    let actions = drain(&mut replica);
    assert!(matches!(actions[1..], [Action::EncodeSnapshot(_)]), "{actions:?}");
    assert_eq!(actions[0], send_to(1, chunk));
}

/// The periodic snapshots for storage must not displace one that is being transferred.
#[test]
fn snapshot_in_transfer_is_not_replaced() {
    let mut replica = leading(3);
    let request_snapshot = |replica: &mut Replica| {
        receive(replica, MS, 1, get_snapshot(0, 0));
        let actions = drain(replica);
        select!(sent(&actions, 1), PeerMessage::SnapshotChunk { op, total_bytes, .. } => (op.0, *total_bytes))
            .next()
    };
    commit_write(&mut replica, 1, 1);
    assert_eq!(request_snapshot(&mut replica), Some((1, 0)), "the snapshot is being encoded");
    replica.on_snapshot_stream(MS, op(1), snapshot::SnapshotStream::whole(&Bytes::from_static(b"first")));
    assert_eq!(request_snapshot(&mut replica), Some((1, 5)));
    commit_write(&mut replica, 2, 2);
    replica.on_snapshot_stream(MS, op(2), snapshot::SnapshotStream::whole(&Bytes::from_static(b"second")));
    assert_eq!(request_snapshot(&mut replica), Some((1, 5)));
    // After ten idle seconds the snapshot expires, and the next request takes a new one.
    replica.on_tick(11_000 * MS);
    drain(&mut replica);
    assert_eq!(request_snapshot(&mut replica).map(|(op, _)| op), Some(2));
}

/// Without the reservation, the log after the snapshot would be compacted, and the member would fetch snapshots for ever.
#[test]
fn log_is_reserved_while_receiver_restores() {
    let mut replica = leader_with_one_op();
    receive(&mut replica, 0, 1, get_snapshot(0, 0));
    replica.on_snapshot_stream(0, op(1), snapshot::SnapshotStream::whole(&vec![0; 200 << 20].into()));
    for (ms, reserved) in [(19_999, Some(op(1))), (20_000, None)] {
        replica.on_tick(ms * MS);
        assert_eq!(replica.snapshot_receivers().map(|(_, reserved_op)| reserved_op).min(), reserved);
    }
}

/// Under full load, the log exceeds its normal limit while a snapshot is encoded. If it were compacted, every
/// snapshot would be outdated on arrival.
#[test]
fn reserved_log_may_grow_to_state_limit() {
    let mut replica = leading_with(ReplicaConfig { log_bytes_max: 100, ..config(0, 3) });
    replica.set_state_bytes_max(1 << 20);
    let write = |replica: &mut Replica, ops: std::ops::RangeInclusive<u64>| {
        for at in ops {
            submit(replica, 0, 7, at, &set(&"v".repeat(1000)));
            drain(replica);
            commit_to(replica, 0, op(at));
        }
        replica.compact_log(op(0));
        (replica.status().log_first_op.0, replica.status().log_bytes)
    };
    write(&mut replica, 1..=1);
    receive(&mut replica, 0, 1, get_snapshot(0, 0));
    drain(&mut replica);
    assert_eq!(write(&mut replica, 2..=500).0, 2);
    replica.on_acked(id(1), op(400));
    assert_eq!(write(&mut replica, 501..=501).0, 401, "only ops that the receiver lacks are retained");
    assert!(write(&mut replica, 502..=2000).1 <= 1 << 20, "bounded by the state limit");
}

/// Each attempt copies the state, so a failed snapshot must not be retried on every request.
#[test]
fn failed_snapshot_is_retried_after_delay() {
    let mut replica = leader_with_one_op();
    let mut encodes = |at, fails| {
        receive(&mut replica, at, 1, get_snapshot(0, 0));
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

/// Pacing ensures that a busy leader's Prepares queue behind at most a few snapshot packets.
#[test]
fn busy_donor_paces_snapshot() {
    let mut replica = leading(3);
    let commit = |replica: &mut Replica, at: u64| {
        commit_write(replica, at, at);
        drain(replica);
    };
    let bytes_sent = |replica: &mut Replica| {
        select!(sent(&drain(replica), 1), PeerMessage::SnapshotChunk { bytes, .. } => bytes.len())
            .sum::<usize>()
    };
    commit(&mut replica, 1);
    let request = |offset| PeerMessage::GetSnapshot { op: op(u64::from(offset > 0)), offset };
    receive(&mut replica, 0, 1, request(0));
    replica.on_snapshot_stream(0, op(1), snapshot::SnapshotStream::whole(&vec![7; 1_000_000].into()));
    drain(&mut replica);
    receive(&mut replica, 0, 1, request(0));
    assert_eq!(bytes_sent(&mut replica), 32 << 10, "an idle donor is not paced");

    commit(&mut replica, 2);
    receive(&mut replica, MS, 1, request(32 << 10));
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
    receive(&mut replica, 5 * MS, 1, request(64 << 10));
    let (more, grown) = (bytes_sent(&mut replica), replica.log().payload_bytes() - before);
    assert!(more > burst && more >= 3 * grown, "{more} bytes stay ahead of a log that grew by {grown}");

    replica.set_device_pacing(true);
    commit(&mut replica, 100);
    receive(&mut replica, 6 * MS, 1, request(96 << 10));
    assert_eq!(bytes_sent(&mut replica), 32 << 10);
    assert_eq!(replica.transfer_bytes_per_s().map(u64::from), Some(burst as u64 * 5000));
}

/// Each snapshot takes memory, so two recovering members are served in turn.
#[test]
fn second_receiver_waits_for_first_encoding() {
    let mut replica = leader_with_one_op();
    drain(&mut replica);
    let request_snapshot = |replica: &mut Replica, member: u8, op: OpNumber| {
        let request = PeerMessage::GetSnapshot { op, offset: 0 };
        receive(replica, MS, member, request);
        let mut actions = drain(replica);
        let encodes = actions.pop_if(|action| matches!(action, Action::EncodeSnapshot(_))).is_some();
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
    let mut replica = leader_with_one_op();
    let request = get_snapshot(1, 0);
    receive(&mut replica, 0, 1, request.clone());
    let (_chunks, stream) = SnapshotStream::new(1_000_000);
    replica.on_snapshot_stream(0, op(1), stream);
    drain(&mut replica);
    receive(&mut replica, MS, 1, request.clone());
    assert_eq!(drain(&mut replica), [], "no keepalive is due yet");
    receive(&mut replica, 100 * MS, 1, request);
    assert!(drain(&mut replica).contains(&send_to(1, keepalive(1))));
}

/// Requests a backup chunk, and returns the op, the total length and the bytes.
fn backup_chunk(replica: &mut Replica, request: SnapshotRequest) -> (u64, u64, Vec<u8>) {
    replica.on_backup_request(MS, address(9), request);
    let chunks = drain(replica).into_iter().filter_map(|action| match action {
        Action::Reply { to, bytes } if to == address(9) => {
            assert!(bytes.len() <= request.bytes, "the response is no larger than the request");
            // `Copy` is a chunk of a backup.
            let Ok(Packet::SnapshotChunk(chunk)) = Packet::parse(&bytes) else { panic!("{bytes:?}") };
            assert_eq!((chunk.nonce, chunk.offset), (7, request.offset.min(chunk.total_bytes)));
            Some((chunk.op.0, chunk.total_bytes, chunk.bytes.to_vec()))
        }
        _ => None,
    });
    chunks.last().expect("an answer")
}

#[test]
fn backup_chunks_fit_request_size() {
    let mut replica = leader_with_one_op();
    let request = SnapshotRequest { nonce: 7, op: op(0), oldest: op(1), offset: 0, bytes: 43 };
    assert_eq!(backup_chunk(&mut replica, request), (1, 0, Vec::new()), "the snapshot is being encoded");
    replica.on_snapshot_stream(MS, op(1), snapshot::SnapshotStream::whole(&Bytes::from_static(b"first")));
    assert_eq!(backup_chunk(&mut replica, request), (1, 5, b"fir".to_vec()));
    let rest = SnapshotRequest { op: op(1), offset: 3, ..request };
    assert_eq!(backup_chunk(&mut replica, rest), (1, 5, b"st".to_vec()));
    replica.on_backup_request(MS, address(9), SnapshotRequest { offset: u64::MAX, ..rest });
    assert_eq!(drain(&mut replica), []);
    // The snapshot is too old for a client that starts later.
    let later = SnapshotRequest { oldest: op(2), ..request };
    assert_eq!(backup_chunk(&mut replica, later), (1, 0, Vec::new()));
}

/// Returns a leader that is still encoding a snapshot for member 1.
fn encoding_donor() -> (Replica, std::sync::mpsc::SyncSender<Bytes>) {
    let mut replica = leader_with_one_op();
    deliver(&mut replica, 0, 1, get_snapshot(0, 0));
    let (chunks, stream) = SnapshotStream::new(1 << 20);
    chunks.send(vec![7; 64 << 10].into()).unwrap();
    replica.on_snapshot_stream(0, op(1), stream);
    (replica, chunks)
}

/// Returns after how many seconds member 2 gets a snapshot. Once per second, member 1 sends the message that
/// `first_reader` returns.
fn second_reader_served_at(first_reader: impl Fn(u64) -> Option<PeerMessage>) -> Option<u64> {
    let (mut replica, _chunks) = encoding_donor();
    (1..30).find(|second| {
        let now = second * 1000 * MS;
        if let Some(message) = first_reader(*second) {
            deliver(&mut replica, now, 1, message);
        }
        let actions = deliver(&mut replica, now, 2, get_snapshot(0, 0));
        actions.iter().any(|action| matches!(action, Action::EncodeSnapshot(_)))
    })
}

#[test]
fn stalled_receiver_yields_to_waiting_one() {
    let reads = |offset| Some(PeerMessage::GetSnapshot { op: op(1), offset });
    let repairs = need_prepares(1, 2);
    assert_eq!(second_reader_served_at(|_| None), Some(3), "the first receiver is down");
    assert_eq!(second_reader_served_at(|_| reads(0)), Some(3), "the first receiver repeats the same request");
    assert_eq!(
        second_reader_served_at(|_| Some(repairs.clone())),
        Some(3),
        "the first receiver has switched to the log"
    );
    assert_eq!(second_reader_served_at(reads), None, "the first receiver is slow but makes progress");
    assert_eq!(
        second_reader_served_at(|_| reads(60 << 10)),
        None,
        "the first receiver waits for the encoder"
    );
}

/// An unread snapshot holds a copy of the state and an encoder thread.
#[test]
fn repairs_do_not_keep_unread_snapshot_alive() {
    let (mut replica, _chunks) = encoding_donor();
    deliver(&mut replica, 9000 * MS, 1, need_prepares(1, 2));
    replica.on_tick(10_000 * MS);
    assert_eq!(replica.snapshot_receivers().map(|(_, reserved_op)| reserved_op).min(), None);
}

#[test]
fn request_for_discarded_offset_counts_as_stall() {
    let mut replica = leader_with_one_op();
    deliver(&mut replica, 0, 1, get_snapshot(0, 0));
    replica.on_snapshot_stream(0, op(1), SnapshotStream::incremental(&vec![7; 8 << 20].into()));
    for (ms, offset) in [(0, 5 << 20), (1, 1), (2000, 1)] {
        deliver(&mut replica, ms * MS, 1, PeerMessage::GetSnapshot { op: op(1), offset });
    }
    deliver(&mut replica, 3001 * MS, 2, get_snapshot(0, 0));
    assert_eq!(
        replica.snapshot_receivers().collect::<Vec<_>>(),
        [(id(2), op(1))],
        "the stalled member yields"
    );
}
