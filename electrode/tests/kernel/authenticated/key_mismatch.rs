//! A group in which only some members have a key.

use super::target::{N, RX_PATHS};
use crate::common::attacker::keys;
use crate::common::group::{Recorder, open};
use crate::common::hosts::fabric;

use electrode::fabric::Family;
use electrode::types::ReplicaId;

#[test]
fn both_sides_report_missing_key() {
    require!(root);
    for id in [2, 3] {
        for (path, keyed) in RX_PATHS.into_iter().flat_map(|path| [(path, 0), (path, 1)]) {
            let fabric = fabric(N, Family::V4);
            let _stubs = path.attach_xdp_stubs(&fabric);
            let mut endpoints: Vec<_> = (0..2)
                .map(|i| {
                    open(&fabric, N, i, &|c| {
                        path.configure(c, &keys(id));
                        c.keys = c.keys.take().filter(|_| i == keyed);
                    })
                })
                .collect();
            let mut seen = [Recorder::default(), Recorder::default()];
            for (from, to) in [(0, 1), (1, 0)] {
                endpoints[from].send_to_member(ReplicaId(to), b"hello").unwrap();
                endpoints[from].flush().unwrap();
            }
            for (endpoint, seen) in endpoints.iter_mut().zip(&mut seen) {
                seen.poll_until(endpoint, "the Misconfigured event", |s| s.misconfigured == 1);
                assert_eq!((seen.keys_differ, seen.messages.len()), (1, 0), "{path:?}");
            }
            let refused = endpoints[1 - keyed].set_keys(&keys(id)).unwrap_err().to_string();
            assert!(refused.contains("without"), "{refused}");
        }
    }
}
