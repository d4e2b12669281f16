//! Tests that every ack has an authentication tag that only its leader accepts. Acks can come from the eBPF
//! program, the slow path or `acknowledge`.

use std::time::Instant;

use super::target::{N, RX_PATHS, keyed_peer};
use crate::common::attacker::keys;
use crate::common::group::{Recorder, open_follower};
use crate::common::hosts::{DEADLINE, fabric};
use crate::common::mock_peer::IDLE_TIMEOUT;

use electrode::Verdict;
use electrode::config::Acks;
use electrode::fabric::Family;
use electrode::types::{OpNumber, ReplicaId};

#[test]
fn every_ack_has_a_tag_for_its_leader() {
    require!(root);
    for path in RX_PATHS {
        for acks in [Acks::OnReceipt, Acks::ByCaller] {
            let fabric = fabric(N, Family::V4);
            let _stubs = path.attach_xdp_stubs(&fabric);
            let leader = keyed_peer(&fabric, 0);
            let mut follower = open_follower(&fabric, N, &|c| {
                path.configure(c, &keys(2));
                c.acks = acks;
            });
            let (to, mut seen) = (follower.local_addr(), Recorder::default());
            // New ops, a duplicate, out-of-order ops for the slow path, and the op that closes the gap.
            for (sent, tail) in [(&[1, 2][..], 2), (&[2], 2), (&[5, 4], 2), (&[3], 5)] {
                leader.prepare_ops(to, sent.iter().copied());
                seen.poll_until(&mut follower, "the ops", |s| s.log.len() as u64 == tail);
                if sent == [5, 4] {
                    seen.poll_until(&mut follower, "the gap", |s| !s.gaps.is_empty());
                    continue;
                }
                if acks == Acks::ByCaller {
                    follower.acknowledge(OpNumber(tail)).unwrap();
                    follower.flush().unwrap();
                }
                let started = Instant::now();
                loop {
                    assert!(started.elapsed() < DEADLINE, "{path:?} {acks:?}: no ack of {tail}");
                    // Without an eBPF program, duplicates are acknowledged only when the follower polls.
                    seen.poll(&mut follower);
                    follower.flush().unwrap();
                    let Some(ack) = leader.next_ack(IDLE_TIMEOUT) else { continue };
                    let context = format!("{path:?} {acks:?}: ack of {}", ack.last());
                    assert_eq!(keys(2).admit(ReplicaId(0), &ack, &[]), Ok(()), "{context}");
                    assert_eq!(keys(2).admit(ReplicaId(2), &ack, &[]), Err(Verdict::DropTarget), "{context}");
                    if ack.last().0 == tail {
                        break;
                    }
                }
            }
        }
    }
}
