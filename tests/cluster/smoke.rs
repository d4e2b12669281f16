//! Checks that a cluster on the eBPF backend uses all three offloads for every write: broadcast, follower
//! acks and quorum counting.
//!
//! This test looks only at counters, not at timing. `scripts/test --full` also measures the speedup.
#![cfg(feature = "ebpf")]

use crate::harness::*;

const WRITES: u64 = 500;

#[test]
fn every_write_uses_all_offloads() {
    require_root!();
    let spec = virtual_hosts(5, BackendChoice::Ebpf);
    let cluster = start(without_retries(spec));
    let (leader, mut client) = (leader(&cluster), cluster.client().unwrap());
    let await_converged = || {
        wait_for("all replicas to apply the log", || {
            let all = statuses(&cluster);
            all.iter().all(|status| status.replica.applied == all[leader].replica.last_op).then_some(all)
        })
    };
    client.put(b"first", b"write").unwrap();
    let before = await_converged();
    (0..WRITES).for_each(|key| client.put(&key.to_le_bytes(), b"value").unwrap());
    let after = await_converged();

    let counter_increase =
        |id: usize, verdict: &str| count(&after[id], verdict) - count(&before[id], verdict);
    assert!(counter_increase(leader, "clone_sent") >= 4 * WRITES, "{:?}", after[leader].node);
    // Quorums that the kernel counted, with and without waking the leader's process.
    let quorums = counter_increase(leader, "pass_quorum") + counter_increase(leader, "drop_quorum_quiet");
    assert!(quorums >= WRITES, "{:?}", after[leader].node);
    for follower in (0..5).filter(|id| *id != leader) {
        assert!(counter_increase(follower, "tx_ack") >= WRITES, "{:?}", after[follower].node);
    }
}
