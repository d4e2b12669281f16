//! Tests of the OmniPaxos node of `scripts/bench --peers`, on virtual hosts.

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::privileged::privileged;
use bench::peers::{RunParams, System};
use electrode::fabric::LinkFaults;
use paxos_demo::bench::progress::Progress;
use paxos_demo::bench::run;
use paxos_demo::cli::{BackendChoice, EXIT_USAGE};
use paxos_demo::client::Client;
use paxos_demo::cluster::{Cluster, Spec};
use paxos_demo::node::NodeStatus;
use paxos_demo::status::RoleName;
use paxos_demo::stop::Stop;
use paxos_demo::workload::{self, Control, Load, Phase};

const TIMEOUT: Duration = Duration::from_secs(60);
const NODE: &str = env!("CARGO_BIN_EXE_omnipaxos_node");

fn assert_correct_under_load(system: System, backend: &str) {
    let params =
        RunParams { replicas: 3, clients: 4, payload_bytes: 64, seconds: 0.3, ..RunParams::default() };
    let spec = system.run_spec(&params, 0, PathBuf::from(NODE));
    let measured = run::measure(&spec, &Stop::default(), &mut Progress::new(1))
        .unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(measured.problems, Vec::<String>::new());
    assert_eq!(measured.run.errors, 0);
    assert_eq!(measured.run.backend, backend);
    assert_eq!(measured.fabric, "bridge");
    assert!(measured.checked > 200, "{} requests are too few", measured.checked);
}

#[test]
fn udp_group_is_correct() {
    if privileged("udp_group_is_correct") {
        assert_correct_under_load(System::Omnipaxos, "udp");
    }
}

#[test]
fn ebpf_group_is_correct() {
    if privileged("ebpf_group_is_correct") {
        assert_correct_under_load(System::OmnipaxosEbpf, "ebpf");
    }
}

#[test]
fn plain_udp_group_is_correct() {
    if privileged("plain_udp_group_is_correct") {
        assert_correct_under_load(System::OmnipaxosPlain, "udp-sendto");
    }
}

/// Runs 64 clients against three nodes until they have `responses` responses, and returns the nodes' statuses.
fn statuses_under_load(backend: BackendChoice, responses: u64) -> Vec<NodeStatus> {
    let spec = Spec { backend, program: PathBuf::from(NODE), ..Spec::new(3).unwrap() };
    let mut cluster = Cluster::start(spec, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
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
fn acked_writes_survive_failovers() {
    if !privileged("acked_writes_survive_failovers") {
        return;
    }
    let spec = Spec { backend: BackendChoice::Ebpf, program: PathBuf::from(NODE), ..Spec::new(5).unwrap() };
    let mut cluster = Cluster::start(spec, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
    let faults = cluster.fabric().unwrap().faults().unwrap();
    let noise = LinkFaults { loss: 0.01, duplication: 0.02, delay: 0.02, ..LinkFaults::default() };
    faults.set_all(&noise).unwrap();
    // Elections can outlast the default timeout.
    let (socket, group) = (cluster.client_socket().unwrap(), cluster.group().with_timeout(TIMEOUT));
    let load = Load::closed(16, 64);
    let control = Control::default();
    let mut dead = Vec::new();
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
            let statuses = cluster.statuses(Duration::from_millis(500)).unwrap();
            let is_leader = |status: &&NodeStatus| status.replica.role == RoleName::Leader;
            let leader = statuses.iter().flatten().filter(is_leader).max_by_key(|status| status.replica.view);
            let leader = leader.expect("there is a leader").replica.id.index();
            cluster.kill(leader).unwrap();
            dead.push(leader);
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
    assert!(outcome.checked >= 9000, "{} answers", outcome.checked);
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let statuses: Vec<_> =
            cluster.statuses(Duration::from_secs(1)).unwrap().into_iter().flatten().collect();
        let states_match = |pair: &[NodeStatus]| {
            (pair[0].replica.applied, pair[0].replica.digest)
                == (pair[1].replica.applied, pair[1].replica.digest)
        };
        if statuses.len() == 3 && statuses.windows(2).all(states_match) {
            assert!(statuses.iter().map(|status| status.node.verdicts["tx_ack"]).sum::<u64>() > 1000);
            break;
        }
        assert!(Instant::now() < deadline, "{dead:?} are dead, the others differ: {statuses:?}");
    }
}

/// `sendmmsg`, `recvmmsg` or GSO would make the system calls fewer than the datagrams.
#[test]
fn plain_node_makes_one_syscall_per_datagram() {
    if !privileged("plain_node_makes_one_syscall_per_datagram") {
        return;
    }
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
