//! Quorum reads at followers.

use crate::harness::*;

/// Three replicas, whose followers never time out a quorum read.
fn group(backend: BackendChoice) -> Cluster {
    let mut spec = without_retries(Spec { follower_reads: true, ..virtual_hosts(3, backend) });
    // A follower waits for eight times this delay before it redirects a read. Heartbeats carry the commit number instead.
    (spec.timeouts.commit_notice_delay_ms, spec.timeouts.heartbeat_interval_ms) = (10_000, 5);
    spec.resp_port = Some(free_ports(3));
    start(spec)
}

/// Returns the leader and the two followers.
fn members(cluster: &Cluster) -> [usize; 3] {
    let leader = leader(cluster);
    [leader, (leader + 1) % 3, (leader + 2) % 3]
}

#[test]
fn follower_reads_latest_write() {
    let cluster = group(BackendChoice::Udp);
    let [leader, follower, _] = members(&cluster);
    let [mut writer, mut reader] = [leader, follower].map(|id| connect_redis(&cluster, id));
    for round in 0..50 {
        assert_eq!(writer.call(&["SET", "k", &round.to_string()]), "+OK");
        assert_eq!(reader.call(&["GET", "k"]), round.to_string());
    }
    assert_eq!(statuses(&cluster)[follower].replica.counters.reads_by_tails, 50);

    // These reads go to the leader: one result exceeds a datagram, and the other key expires only through an op.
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
    let cluster = group(BackendChoice::Ebpf);
    assert_eq!(connect_redis(&cluster, 0).call(&["SET", "k", "v"]), "+OK");
    let [leader, follower, other] = members(&cluster);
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
