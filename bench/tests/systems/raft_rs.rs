//! Tests of the raft-rs nodes: correctness over each of the benchmark's three networks, and `electrode-raft` under faults.

use std::time::Duration;

use bench::peers::System;
use electrode::fabric::LinkFaults;
use electrode_replica::Durability;
use electrode_server::server::choices::BackendChoice;
use electrode_testkit::{by_tier, require_root};
use paxos_demo::lab::cluster::Cluster;
use paxos_demo::simulate::linearize::{BUDGET, check_keys};
use rustix::process::{Pid, Signal, kill_process};

use crate::harness::*;
use crate::recorder::{Recorder, read_all};

const NODE: &str = env!("CARGO_BIN_EXE_raft_node");

fn signal(cluster: &Cluster, id: usize, signal: Signal) {
    kill_process(Pid::from_raw(cluster.pid(id).unwrap() as i32).unwrap(), signal).unwrap();
}

#[test]
fn each_network_is_correct() {
    require_root!();
    for system in [System::RaftEbpf, System::RaftUdp, System::RaftTcp] {
        assert_correct_under_load(system, 32, 64);
    }
}

/// The commands exceed the clients' initial window, and the final reads return them in fragments.
#[test]
fn largest_values_are_read_back() {
    require_root!();
    assert_correct_under_load(System::RaftTcp, 4, 32 << 10);
}

/// The followers are paused, so only their kernels log and acknowledge the write. All members are then
/// killed, and only the followers restart. They must recover the write from their pinned kernel logs (X4).
#[test]
fn write_survives_kill_between_ack_and_drain() {
    require_root!();
    let mut cluster = start(NODE, 3, BackendChoice::Ebpf, Durability::Process);
    let group = cluster.group().with_timeout(TIMEOUT);
    let mut client = electrode_store::client::Client::over(cluster.client_socket().unwrap(), group);
    // Write until the kernels of both followers send acks (`tx_ack`).
    eventually(&mut cluster, |cluster| {
        client.put(b"key", b"old").unwrap();
        (statuses(cluster).iter().filter(|status| status.node.verdicts.contains_key("tx_ack")).count() >= 2)
            .then_some(())
    });
    let leader = leader(&mut cluster);
    let followers = [1, 2].map(|offset| (leader + offset) % 3);
    followers.iter().for_each(|id| signal(&cluster, *id, Signal::STOP));
    client.put(b"key", b"new").unwrap();
    (0..3).for_each(|id| cluster.kill(id).unwrap());
    followers.iter().for_each(|id| cluster.restart(*id).unwrap());
    assert_eq!(client.get(b"key").unwrap().as_deref(), Some(&b"new"[..]));
}

/// Checks linearizability under kills, partitions and pauses, on a network that loses, duplicates and
/// reorders packets. Each fault lasts until the clients have received a fixed number of responses.
fn stays_linearizable(backend: BackendChoice, durability: Durability) {
    const MEMBERS: usize = 5;
    require_root!();
    let (rounds, responses, operations_min) = by_tier((5, 500, 4000), (20, 5500, 200_000));
    let mut cluster = start(NODE, MEMBERS, backend, durability);
    let faults = cluster.fabric().unwrap().faults().unwrap();
    let noise = LinkFaults { loss: 0.01, duplication: 0.01, delay: 0.01, ..LinkFaults::default() };
    faults.set_all(&noise).unwrap();
    let recorder = Recorder::start(&cluster, 0, 32, Duration::ZERO, 49);
    let await_responses = |cluster: &mut Cluster| {
        let until = recorder.answered() + responses;
        eventually(cluster, |_| (recorder.answered() >= until).then_some(()));
    };
    for round in 0..rounds {
        await_responses(&mut cluster);
        let leader = leader(&mut cluster);
        let members: Vec<usize> = (leader..leader + MEMBERS).map(|id| id % MEMBERS).collect();
        let (minority, majority) = members.split_at(2);
        match round % 5 {
            0 | 1 => {
                // If all members are killed, the next leader must recover some entries from the transport's
                // journal and the pinned kernel log.
                let others = if round % 5 == 0 { &[] } else { majority };
                others.iter().chain(minority).for_each(|id| cluster.kill(*id).unwrap());
                others.iter().for_each(|id| cluster.restart(*id).unwrap());
                await_responses(&mut cluster);
                minority.iter().for_each(|id| cluster.restart(*id).unwrap());
            }
            2 | 3 => {
                for (&inside, &outside) in minority.iter().flat_map(|a| majority.iter().map(move |b| (a, b)))
                {
                    faults.cut(outside, inside).unwrap();
                    if round % 5 == 2 {
                        faults.cut(inside, outside).unwrap();
                    }
                }
                await_responses(&mut cluster);
                faults.set_all(&noise).unwrap();
            }
            _ => {
                minority.iter().for_each(|id| signal(&cluster, *id, Signal::STOP));
                await_responses(&mut cluster);
                minority.iter().for_each(|id| signal(&cluster, *id, Signal::CONT));
            }
        }
    }
    faults.heal().unwrap();
    let mut history = recorder.finish();
    read_all(&cluster, &mut history);
    let keys = history.keys.iter().map(|(key, operations)| (*key, operations.as_slice()));
    let operations = check_keys(keys, BUDGET).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{operations} operations are linearizable");
    assert!(operations >= operations_min);
    let all = eventually(&mut cluster, |cluster| {
        Some(statuses(cluster)).filter(|all| {
            all.iter().filter(|member| member.replica.digest == all[0].replica.digest).count() == MEMBERS
        })
    });
    let logged_by_kernel =
        all.iter().filter_map(|status| status.node.endpoint.get("logged_by_kernel")).sum::<u64>();
    assert_eq!(logged_by_kernel > 0, backend == BackendChoice::Ebpf && durability == Durability::Process);
}

#[test]
fn kernel_acks_stay_linearizable_under_faults() {
    stays_linearizable(BackendChoice::Ebpf, Durability::Process);
}

#[test]
#[ignore = "release tier"]
fn synced_acks_stay_linearizable_under_faults() {
    stays_linearizable(BackendChoice::Ebpf, Durability::Disk);
}

#[test]
#[ignore = "release tier"]
fn udp_stays_linearizable_under_faults() {
    stays_linearizable(BackendChoice::Udp, Durability::Process);
}
