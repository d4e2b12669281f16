//! Tests of the OmniPaxos node of `scripts/bench --peers`, on virtual hosts.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bench::peers::System;
use electrode::fabric::LinkFaults;
use electrode_replica::Durability;
use electrode_replica::internal::client::NodeStatus;
use electrode_server::exit::EXIT_USAGE;
use electrode_server::server::choices::BackendChoice;
use electrode_store::client::Client;
use electrode_testkit::require_root;
use paxos_demo::lab::workload::{self, Control, Load, Phase};

use crate::harness::*;

const NODE: &str = env!("CARGO_BIN_EXE_omnipaxos_node");

#[test]
fn each_backend_is_correct() {
    require_root!();
    assert_eq!(assert_correct_under_load(System::Omnipaxos, 4, 64), "udp");
    assert_eq!(assert_correct_under_load(System::OmnipaxosEbpf, 4, 64), "ebpf");
    assert_eq!(assert_correct_under_load(System::OmnipaxosPlain, 4, 64), "udp-sendto");
}

/// Runs 64 clients against three nodes until they have `responses` responses, and returns the nodes' statuses.
fn statuses_under_load(backend: BackendChoice, responses: u64) -> Vec<NodeStatus> {
    let mut cluster = start(NODE, 3, backend, Durability::Memory);
    let (socket, group) = (cluster.client_socket().unwrap(), cluster.group());
    let load = Load::closed(64, 64);
    let control = Control::default();
    let outcome = std::thread::scope(|scope| {
        let generator = scope.spawn(|| workload::run(socket, &group, load, &control));
        while control.answered() < responses && !generator.is_finished() && cluster.check_alive().is_ok() {
            std::thread::sleep(Duration::from_millis(5));
        }
        control.enter(Phase::Drain);
        generator.join().unwrap().unwrap()
    });
    assert_eq!(outcome.error_samples, Vec::<String>::new());
    assert!(outcome.checked >= responses);
    let statuses = cluster.statuses(Duration::from_secs(10)).unwrap();
    statuses.into_iter().map(|status| status.expect("the node is running")).collect()
}

/// Kills two leaders of five nodes, and checks that acknowledged writes are applied exactly once. Only the
/// first failover has packet loss, duplication and delay: with a bare majority, OmniPaxos would hold an
/// election for each lost heartbeat.
#[test]
#[ignore = "release tier"]
fn acked_writes_survive_failovers() {
    require_root!();
    let mut cluster = start(NODE, 5, BackendChoice::Ebpf, Durability::Memory);
    let faults = cluster.fabric().unwrap().faults().unwrap();
    let noise = LinkFaults { loss: 0.01, duplication: 0.02, delay: 0.02, ..LinkFaults::default() };
    faults.set_all(&noise).unwrap();
    // Elections can outlast the default timeout.
    let (socket, group) = (cluster.client_socket().unwrap(), cluster.group().with_timeout(TIMEOUT));
    let load = Load::closed(16, 64);
    let control = Control::default();
    let mut writer = Client::over(cluster.client_socket().unwrap(), group.clone());
    let done = AtomicBool::new(false);
    let (outcome, written) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut written = 0_u32;
            while !done.load(Ordering::Relaxed) {
                writer.put(&written.to_le_bytes(), b"acknowledged").unwrap();
                written += 1;
            }
            written
        });
        let generator = scope.spawn(|| workload::run(socket, &group, load, &control));
        let wait_for_responses = |more: u64| {
            let until = control.answered() + more;
            while control.answered() < until && !generator.is_finished() {
                std::thread::sleep(Duration::from_millis(5));
            }
        };
        for _ in 0..2 {
            wait_for_responses(3000);
            let leader = leader(&mut cluster);
            cluster.kill(leader).unwrap();
            wait_for_responses(1000);
            faults.heal().unwrap();
        }
        wait_for_responses(3000);
        control.enter(Phase::Drain);
        done.store(true, Ordering::Relaxed);
        (generator.join().unwrap().unwrap(), writer.join().unwrap())
    });
    let mut reader = cluster.client().unwrap();
    for key in 0..written {
        let value = reader.get(&key.to_le_bytes()).unwrap();
        assert_eq!(value.as_deref(), Some(&b"acknowledged"[..]), "{key} of {written}");
    }
    assert_eq!(outcome.error_samples, Vec::<String>::new());
    assert!(outcome.checked >= 9000, "{} responses", outcome.checked);
    let state = |status: &NodeStatus| (status.replica.applied, status.replica.digest);
    let survivors = eventually(&mut cluster, |cluster| {
        let all = statuses(cluster);
        (all.len() == 3 && all.iter().all(|status| state(status) == state(&all[0]))).then_some(all)
    });
    // `tx_ack` counts the acks that the kernel sent.
    assert!(survivors.iter().map(|status| status.node.verdicts["tx_ack"]).sum::<u64>() > 1000);
}

/// If the node used `sendmmsg`, `recvmmsg` or GSO, it would make fewer system calls than it sends and receives datagrams.
#[test]
fn plain_node_makes_one_syscall_per_datagram() {
    require_root!();
    let responses = 5_000;
    for NodeStatus { replica, node } in statuses_under_load(BackendChoice::UdpSendto, responses) {
        let (sent, received) = (node.endpoint["sent"], node.endpoint["received"]);
        assert!(node.syscalls >= sent + received, "{}: {sent} + {received}: {node:?}", replica.id);
        assert!(replica.id.0 > 0 || sent.min(received) > responses, "member 0 leads: {node:?}");
        // Without batching there would be two messages per request.
        assert!(
            node.endpoint["sent_message"] < responses,
            "{}: requests share messages: {node:?}",
            replica.id
        );
    }
}

#[test]
fn multicast_backend_is_rejected() {
    let out = Command::new(NODE)
        .args(["replica", "--config", "/nowhere", "--id", "0", "--backend", "udp-multicast"])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&out.stderr);
    assert_eq!(out.status.code(), Some(EXIT_USAGE.into()), "{text}");
    assert!(text.contains("udp-multicast") && text.contains("--backend udp-sendto"), "{text}");
}
