//! Tests of quorum reads: a follower asks a quorum for their last op numbers (log tails), and serves the read
//! once it has applied the highest.
//!
//! `quorum_reads` counts such reads, and `tx_tail` counts the tail requests that a peer's kernel answered.

use crate::harness::*;

/// Starts three replicas, configured so that a quorum read never times out.
fn start_cluster(backend: BackendChoice) -> Cluster {
    let mut spec = without_retries(Spec { follower_reads: true, ..virtual_hosts(3, backend) });
    // A follower redirects a read to the leader after 8 * `commit_notice_delay_ms`, so make that delay long.
    // Frequent heartbeats then keep the followers' commit numbers current.
    (spec.timeouts.commit_notice_delay_ms, spec.timeouts.heartbeat_interval_ms) = (10_000, 5);
    spec.resp_port = Some(free_ports(3));
    start(spec)
}

/// Returns the leader and the two followers.
fn leader_and_followers(cluster: &Cluster) -> [usize; 3] {
    let leader = leader(cluster);
    [leader, (leader + 1) % 3, (leader + 2) % 3]
}

#[test]
fn follower_reads_latest_write() {
    let cluster = start_cluster(BackendChoice::Udp);
    let [leader, follower, _] = leader_and_followers(&cluster);
    let [mut writer, mut reader] = [leader, follower].map(|id| connect_redis(&cluster, id));
    for round in 0..50 {
        assert_eq!(writer.call(&["SET", "k", &round.to_string()]), "+OK");
        assert_eq!(reader.call(&["GET", "k"]), round.to_string());
    }
    assert_eq!(statuses(&cluster)[follower].replica.counters.quorum_reads, 50);

    // The follower must redirect these reads to the leader: the first result exceeds a datagram, and expiring
    // the second key requires a log entry.
    let long = "v".repeat(100_000);
    assert_eq!(reader.call(&["SET", "long", &long]), "+OK");
    assert_eq!(reader.call(&["GET", "long"]), long);
    assert_eq!(reader.call(&["SET", "k", "fleeting", "PX", "50"]), "+OK");
    wait_until("the key to expire", || reader.call(&["GET", "k"]) != "fleeting");
}

#[cfg(feature = "ebpf")]
#[test]
fn follower_reads_while_peer_processes_are_paused() {
    require_root!();
    let cluster = start_cluster(BackendChoice::Ebpf);
    assert_eq!(connect_redis(&cluster, 0).call(&["SET", "k", "v"]), "+OK");
    let [leader, follower, other] = leader_and_followers(&cluster);
    let mut reader = connect_redis(&cluster, follower);
    assert_eq!(reader.call(&["GET", "k"]), "v");
    let pids = [leader, other].map(|id| cluster.pid(id).unwrap());
    let kernel_replies = || total(&statuses(&cluster), "tx_tail");
    let before = kernel_replies();
    pids.into_iter().for_each(pause);
    (0..20).for_each(|_| assert_eq!(reader.call(&["GET", "k"]), "v"));
    pids.into_iter().for_each(|pid| signal(pid, libc::SIGCONT));
    assert!(kernel_replies() >= before + 20);
}
