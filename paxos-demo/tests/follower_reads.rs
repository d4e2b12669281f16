//! Reads that a follower answers, by the tails of a quorum.

mod common;

use common::{PATIENCE, Redis, free_ports, program, start, wait_for};
use paxos_demo::cli::BackendChoice;
use paxos_demo::cluster::{Cluster, Spec};
use paxos_demo::node::NodeStatus;
use paxos_demo::status::RoleName;

/// Three replicas, whose leader may be silent for a second.
fn group(backend: BackendChoice) -> Cluster {
    let mut spec = Spec::new(3).unwrap();
    (spec.program, spec.backend, spec.follower_reads) = (program(), backend, true);
    spec.timeouts.leader_timeout_ms = 1000;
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
    let mut round = 0;
    wait_for("answers of the follower", || {
        for _ in 0..50 {
            round += 1;
            assert_eq!(writer.call(&["SET", "k", &round.to_string()]), "+OK");
            assert_eq!(reader.call(&["GET", "k"]), round.to_string());
        }
        (status(&cluster, follower).replica.counters.reads_by_tails >= 50).then_some(())
    });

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
    if !common::privileged("a_follower_needs_no_other_process_to_answer") {
        return;
    }
    let cluster = group(BackendChoice::Ebpf);
    assert_eq!(connect(&cluster, 0).call(&["SET", "k", "v"]), "+OK");
    // The others are woken by the clock, or a read that is sent on would never end.
    wait_for("an answer while the others hang", || {
        let [leader, follower, other] = members(&cluster);
        let mut reader = connect(&cluster, follower);
        assert_eq!(reader.call(&["GET", "k"]), "v");
        let pids = [leader, other].map(|id| cluster.pid(id).unwrap());
        let told = || status(&cluster, other).node.verdicts.get("tx_tail").copied().unwrap_or(0);
        let (before, (done, is_done)) = (told(), std::sync::mpsc::channel());
        let in_time = std::thread::scope(|scope| {
            pids.iter().for_each(|pid| common::signal(*pid, libc::SIGSTOP));
            scope.spawn(move || {
                (0..20).for_each(|_| assert_eq!(reader.call(&["GET", "k"]), "v"));
                done.send(()).unwrap();
            });
            let in_time = is_done.recv_timeout(std::time::Duration::from_millis(500)).is_ok();
            pids.iter().for_each(|pid| common::signal(*pid, libc::SIGCONT));
            in_time
        });
        (in_time && told() >= before + 20).then_some(())
    });
}
