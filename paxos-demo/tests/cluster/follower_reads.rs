//! Reads that a follower answers, by the tails of a quorum.

use crate::common::{PATIENCE, Redis, free_ports, program, start, wait_for, without_retries};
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
    wait_for("a status", || cluster.statuses(PATIENCE).unwrap().swap_remove(id))
}

/// The leader, and those behind it.
fn members(cluster: &Cluster) -> [usize; 3] {
    let leads = |id: &usize| status(cluster, *id).replica.role == RoleName::Leader;
    let leader = wait_for("a leader", || (0..3).find(leads));
    [leader, (leader + 1) % 3, (leader + 2) % 3]
}

fn connect(cluster: &Cluster, id: usize) -> Redis {
    Redis::connect(cluster.resp_address(id).expect("asked for"))
}

#[test]
fn a_follower_answers_with_what_was_written_just_before() {
    let cluster = group(BackendChoice::Udp);
    let [leader, follower, _] = members(&cluster);
    let [mut writer, mut reader] = [leader, follower].map(|id| connect(&cluster, id));
    for round in 0..50 {
        assert_eq!(writer.call(&["SET", "k", &round.to_string()]), "+OK");
        assert_eq!(reader.call(&["GET", "k"]), round.to_string());
    }
    assert_eq!(status(&cluster, follower).replica.counters.reads_by_tails, 50);

    // These are the leader's: no datagram holds the one, and only an op ends the other.
    let long = "v".repeat(100_000);
    assert_eq!(reader.call(&["SET", "long", &long]), "+OK");
    assert_eq!(reader.call(&["GET", "long"]), long);
    assert_eq!(reader.call(&["SET", "k", "fleeting", "PX", "50"]), "+OK");
    wait_for("its end", || (reader.call(&["GET", "k"]) != "fleeting").then_some(()));
}

#[cfg(feature = "ebpf")]
#[test]
fn a_follower_needs_no_other_process_to_answer() {
    if !crate::common::privileged("a_follower_needs_no_other_process_to_answer") {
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
