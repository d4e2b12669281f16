//! Quorum reads at followers.

use crate::common::{Redis, TIMEOUT, free_ports, program, start, wait_for, without_retries};
use paxos_demo::cli::BackendChoice;
use paxos_demo::cluster::{Cluster, Spec};
use paxos_demo::node::NodeStatus;
use paxos_demo::status::RoleName;

/// Three replicas, whose followers never time out a quorum read.
fn group(backend: BackendChoice) -> Cluster {
    let mut spec = without_retries(Spec::new(3).unwrap());
    (spec.program, spec.backend, spec.follower_reads) = (program(), backend, true);
    // A follower waits for eight times this delay before it redirects a read. Heartbeats carry the commit number instead.
    (spec.timeouts.commit_notice_delay_ms, spec.timeouts.heartbeat_interval_ms) = (10_000, 5);
    spec.resp_port = Some(free_ports(3));
    start(spec)
}

fn status(cluster: &Cluster, id: usize) -> NodeStatus {
    wait_for("a status", || cluster.statuses(TIMEOUT).unwrap().swap_remove(id))
}

/// Returns the leader and the two followers.
fn members(cluster: &Cluster) -> [usize; 3] {
    let leads = |id: &usize| status(cluster, *id).replica.role == RoleName::Leader;
    let leader = wait_for("a leader", || (0..3).find(leads));
    [leader, (leader + 1) % 3, (leader + 2) % 3]
}

fn connect(cluster: &Cluster, id: usize) -> Redis {
    Redis::connect(cluster.resp_address(id).expect("the spec has a Redis port"))
}

#[test]
fn follower_reads_latest_write() {
    let cluster = group(BackendChoice::Udp);
    let [leader, follower, _] = members(&cluster);
    let [mut writer, mut reader] = [leader, follower].map(|id| connect(&cluster, id));
    for round in 0..50 {
        assert_eq!(writer.call(&["SET", "k", &round.to_string()]), "+OK");
        assert_eq!(reader.call(&["GET", "k"]), round.to_string());
    }
    assert_eq!(status(&cluster, follower).replica.counters.reads_by_tails, 50);

    // These reads go to the leader: one result exceeds a datagram, and the other key expires only through an op.
    let long = "v".repeat(100_000);
    assert_eq!(reader.call(&["SET", "long", &long]), "+OK");
    assert_eq!(reader.call(&["GET", "long"]), long);
    assert_eq!(reader.call(&["SET", "k", "fleeting", "PX", "50"]), "+OK");
    wait_for("the key to expire", || (reader.call(&["GET", "k"]) != "fleeting").then_some(()));
}

#[cfg(feature = "ebpf")]
#[test]
fn follower_reads_while_peer_processes_are_paused() {
    if !crate::common::privileged("follower_reads_while_peer_processes_are_paused") {
        return;
    }
    let cluster = group(BackendChoice::Ebpf);
    assert_eq!(connect(&cluster, 0).call(&["SET", "k", "v"]), "+OK");
    let [leader, follower, other] = members(&cluster);
    let mut reader = connect(&cluster, follower);
    assert_eq!(reader.call(&["GET", "k"]), "v");
    let pids = [leader, other].map(|id| cluster.pid(id).unwrap());
    let kernel_replies = || -> u64 {
        [leader, other]
            .iter()
            .map(|id| crate::common::network::count(&status(&cluster, *id), "tx_tail"))
            .sum()
    };
    let before = kernel_replies();
    pids.into_iter().for_each(crate::common::pause);
    (0..20).for_each(|_| assert_eq!(reader.call(&["GET", "k"]), "v"));
    pids.into_iter().for_each(|pid| crate::common::signal(pid, libc::SIGCONT));
    assert!(kernel_replies() >= before + 20);
}
