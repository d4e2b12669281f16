//! Key rotation under load.

use super::target::{N, for_each_path, forger};
use crate::common::attacker::{Attacker, key, keys};
use crate::common::group::{Recorder, group, kernel_count, poll_all_until, round, user_space_count};
use crate::common::hosts::wait_until;
use crate::common::mock_peer::Prepare;

use electrode::auth::Keys;
use electrode::{Endpoint, Verdict};

/// Members accept both the old and the new key during a rotation, so no packet is rejected.
#[test]
fn keys_change_under_traffic() {
    require!(root);
    for_each_path(|fabric, path| {
        let mut endpoints = group(fabric, N, |c| path.configure(c, &keys(1)));
        let mut seen = vec![Recorder::default(); N];
        let mut op = 0;
        let mut rounds = |endpoints: &mut [Endpoint], change: Option<(usize, &Keys)>| {
            // Rounds are in flight while the key changes.
            for _ in 0..5 {
                op += 1;
                endpoints[0].elec_broadcast(&round(N, op, op - 1, N as u32 - 1), &op.to_le_bytes()).unwrap();
                endpoints[0].flush().unwrap();
            }
            if let Some((member, keys)) = change {
                endpoints[member].set_keys(keys).unwrap();
            }
            poll_all_until(endpoints, &mut seen, &format!("{path:?}"), |s| s[0].quorums.last() == Some(&op));
        };
        rounds(&mut endpoints, None);
        for old in 1..=3 {
            let new = old + 1;
            let steps = [
                Keys::new(key(old)).with(key(new)).unwrap(),
                Keys::new(key(new)).with(key(old)).unwrap(),
                Keys::new(key(new)),
            ];
            for step in &steps {
                (0..N).for_each(|member| rounds(&mut endpoints, Some((member, step))));
            }
        }
        let ops = 5 * (1 + 3 * 3 * N as u64);
        assert_eq!(seen[0].quorums, (1..=ops).collect::<Vec<_>>(), "{path:?}");
        for endpoint in &endpoints {
            for verdict in [Verdict::DropTag, Verdict::DropKey, Verdict::DropTarget, Verdict::DropAckFailed] {
                assert_eq!(
                    kernel_count(endpoint, verdict) + user_space_count(endpoint, verdict),
                    0,
                    "{path:?}: {verdict:?}"
                );
            }
        }
        // The first key is no longer accepted.
        let attacker = Attacker::new(fabric, N);
        let stale_sender = forger(fabric, 0, 1);
        let follower = &mut endpoints[1];
        attacker.send_as(0, 1, &[stale_sender.datagram(&Prepare::op(ops + 1))]);
        wait_until("the rejection", || {
            seen[1].poll(follower);
            kernel_count(follower, Verdict::DropKey) + user_space_count(follower, Verdict::DropKey) > 0
        });
    });
}
