//! Tests recovery from an overflow of a follower's socket buffer.

use electrode::Event;
use electrode::types::{OpNumber, ReplicaId, View};

use crate::{loopback_group, round};

/// Enough datagrams to overflow the largest socket buffer that an endpoint requests.
const OPS: u64 = 40_000;
/// Small enough to fit in the buffer.
const RESEND_BATCH: u64 = 1_000;

#[test]
fn resend_recovers_from_socket_overflow() {
    let [mut leader, mut follower] = loopback_group(|config| config.quorum_window = 1 << 17);
    leader.gate().lead(View(0), OpNumber(0)).unwrap();
    follower.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();

    for op in 1..=OPS {
        leader.elec_broadcast(&round(op, op), &op.to_le_bytes()).unwrap();
        if op % 64 == 0 {
            leader.flush().unwrap();
        }
    }
    leader.flush().unwrap();

    let mut logged = 0;
    let mut committed = 0;
    let mut overflowed = false;
    for _ in 0..10 * OPS / RESEND_BATCH {
        let mut arrived = 1;
        while arrived > 0 {
            arrived = follower
                .elec_poll_message(4096, &mut |event| {
                    if let Event::Logged { first, payload, .. } = event {
                        assert_eq!(first.0, logged + 1, "in order, without a hole");
                        assert_eq!(payload, first.0.to_le_bytes());
                        logged = first.0;
                    }
                })
                .unwrap();
        }
        leader
            .elec_poll_message(4096, &mut |event| {
                if let Event::Quorum { last, .. } = event {
                    committed = last.0;
                }
            })
            .unwrap();
        assert!(committed <= logged, "op {committed} is committed, but the follower's log ends at {logged}");
        if logged == OPS && committed == OPS {
            break;
        }
        overflowed |= logged < OPS;
        for op in logged + 1..=OPS.min(logged + RESEND_BATCH) {
            leader.resend(&round(op, op), round(op, op).targets, &op.to_le_bytes()).unwrap();
        }
    }
    assert!(overflowed, "the buffer never overflowed");
    assert_eq!((logged, committed), (OPS, OPS));
}
