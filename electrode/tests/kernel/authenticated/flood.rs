//! Floods a group with forged packets.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::target::{N, RX_PATHS, forger};
use crate::common::StopOnDrop;
use crate::common::attacker::{Attacker, keys};
use crate::common::group::{Recorder, group, kernel_count, poll_all, round, user_space_count};
use crate::common::hosts::{DEADLINE, fabric, wait_until};
use crate::common::mock_peer::Prepare;

use electrode::Verdict;
use electrode::fabric::Family;

/// Rounds keep completing, and no forged op reaches a log.
#[test]
fn commits_continue_during_flood() {
    require!(root);
    const ROUNDS: u64 = 150;
    /// Forged datagrams per genuine one.
    const FLOOD_RATIO: u64 = 20;
    for path in RX_PATHS {
        let fabric = fabric(N + 1, Family::V4);
        let _stubs = path.attach_xdp_stubs(&fabric);
        let mut endpoints = group(&fabric, N, |c| path.configure(c, &keys(2)));
        let epoch = endpoints[0].gate().epoch();
        let (stop, sent) = (AtomicBool::new(false), AtomicU64::new(0));
        let attacker = Attacker::new(&fabric, N);
        let forgers: Vec<_> = (0..N).map(|member| forger(&fabric, member, 4)).collect();
        let prepare = |op| Prepare { leader_epoch: epoch.0, ..Prepare::op(op) };
        let mut frames = Vec::new();
        for op in 1..=ROUNDS {
            for member in 1..N {
                frames.push(attacker.spoof(0, member, &forgers[0].datagram(&prepare(op))));
                frames.push(attacker.spoof(0, member, &forgers[0].commit_datagram(op, op)));
                let ack = forgers[member].ack_datagram(&prepare(op), op);
                frames.push(attacker.spoof(member, 0, &ack));
            }
        }
        let mut seen = vec![Recorder::default(); N];
        std::thread::scope(|s| {
            s.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    for burst in frames.chunks(32) {
                        attacker.send(burst);
                        sent.fetch_add(burst.len() as u64, Ordering::Relaxed);
                    }
                }
            });
            let _stop = StopOnDrop(&stop);
            for op in 1..=ROUNDS {
                // A round has one Prepare and one ack per follower.
                wait_until("the flood", || {
                    sent.load(Ordering::Relaxed) >= op * FLOOD_RATIO * 2 * (N as u64 - 1)
                });
                let round = round(N, op, op - 1, N as u32 - 1);
                let payload = op.to_le_bytes();
                endpoints[0].elec_broadcast(&round, &payload).unwrap();
                endpoints[0].flush().unwrap();
                let (started, mut last_sent) = (Instant::now(), Instant::now());
                while seen[0].quorums.last() != Some(&op) {
                    assert!(started.elapsed() < DEADLINE, "round {op}: {:?}", endpoints[0].stats());
                    poll_all(&mut endpoints, &mut seen);
                    // The flood can cause packet loss.
                    if last_sent.elapsed() > Duration::from_millis(20) {
                        endpoints[0].resend(&round, round.targets, &payload).unwrap();
                        last_sent = Instant::now();
                    }
                }
            }
        });
        assert_eq!(seen[0].quorums, (1..=ROUNDS).collect::<Vec<_>>(), "{path:?}");
        for (endpoint, seen) in endpoints.iter_mut().zip(&mut seen).skip(1) {
            seen.poll(endpoint);
            let log: Vec<_> = seen.log.iter().map(|e| e.payload.clone()).collect();
            assert_eq!(log, (1..=ROUNDS).map(|op| op.to_le_bytes().to_vec()).collect::<Vec<_>>(), "{path:?}");
            assert!(seen.commit < ROUNDS, "{path:?}: a forged commit number");
        }
        for endpoint in &endpoints {
            let refused =
                kernel_count(endpoint, Verdict::DropTag) + user_space_count(endpoint, Verdict::DropTag);
            let genuine = 3 * ROUNDS;
            assert!(
                refused > genuine,
                "{path:?}: {refused} of {} forged ones were refused",
                sent.load(Ordering::Relaxed)
            );
        }
    }
}
