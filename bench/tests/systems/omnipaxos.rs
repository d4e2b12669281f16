//! The node over OmniPaxos as `scripts/bench --peers` runs it, over batched and over plain sockets: three of them in
//! namespaces, every answer checked.

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::privileged::privileged;
use bench::peers::{Shape, System};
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

/// Far beyond what it takes.
const PATIENCE: Duration = Duration::from_secs(60);
const NODE: &str = env!("CARGO_BIN_EXE_omnipaxos_node");

fn answers_right_and_ends_in_one_state(system: System, backend: &str) {
    let shape = Shape { replicas: 3, clients: 4, payload_bytes: 64, seconds: 0.3, ..Shape::default() };
    let spec = system.run_spec(&shape, 0, PathBuf::from(NODE));
    let measured = run::measure(&spec, &Stop::default(), &mut Progress::new(1))
        .unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(measured.problems, Vec::<String>::new());
    assert_eq!(measured.run.errors, 0);
    assert_eq!(measured.run.backend, backend);
    assert_eq!(measured.fabric, "bridge");
    assert!(measured.checked > 200, "{} requests are too few", measured.checked);
}

#[test]
fn a_group_answers_right_and_ends_in_one_state() {
    if privileged("a_group_answers_right_and_ends_in_one_state") {
        answers_right_and_ends_in_one_state(System::Omnipaxos, "udp");
    }
}

#[test]
fn a_group_on_the_fast_path_answers_right_and_ends_in_one_state() {
    if privileged("a_group_on_the_fast_path_answers_right_and_ends_in_one_state") {
        answers_right_and_ends_in_one_state(System::OmnipaxosEbpf, "ebpf");
    }
}

#[test]
fn a_plain_group_answers_right_and_ends_in_one_state() {
    if privileged("a_plain_group_answers_right_and_ends_in_one_state") {
        answers_right_and_ends_in_one_state(System::OmnipaxosPlain, "udp-sendto");
    }
}

/// What three nodes that were asked for a backend say of themselves once 64 clients at once have had so many answers.
fn statuses_under_load(backend: BackendChoice, answers: u64) -> Vec<NodeStatus> {
    let spec = Spec { backend, program: PathBuf::from(NODE), ..Spec::new(3).unwrap() };
    let mut cluster = Cluster::start(spec, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
    let (socket, group) = (cluster.client_socket().unwrap(), cluster.group());
    let load = Load::closed(64, 64);
    let control = Control::default();
    let outcome = std::thread::scope(|scope| {
        let generator = scope.spawn(|| workload::run(socket, &group, load, &control));
        while control.answered() < answers && !generator.is_finished() && cluster.check_alive().is_ok() {
            std::thread::sleep(Duration::from_millis(5));
        }
        control.enter(Phase::Drain);
        generator.join().unwrap().unwrap()
    });
    assert_eq!(outcome.error_samples, Vec::<String>::new());
    assert!(outcome.checked >= answers);
    let statuses = cluster.statuses(Duration::from_secs(10)).unwrap();
    statuses.into_iter().map(|status| status.expect("it runs")).collect()
}

/// Five nodes, of which two are killed, each while it leads, the first one over a network that loses, doubles and delays packets. (With no
/// more than a majority left the library needs a network that does not: each lost heartbeat has it elect somebody else.) Every answer is
/// checked: whatever was acknowledged is there, and executed once.
#[test]
fn on_the_fast_path_nothing_is_lost_with_leaders_that_die() {
    if !privileged("on_the_fast_path_nothing_is_lost_with_leaders_that_die") {
        return;
    }
    let spec = Spec { backend: BackendChoice::Ebpf, program: PathBuf::from(NODE), ..Spec::new(5).unwrap() };
    let mut cluster = Cluster::start(spec, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
    let faults = cluster.fabric().unwrap().faults().unwrap();
    let noise = LinkFaults { loss: 0.01, duplication: 0.02, delay: 0.02, ..LinkFaults::default() };
    faults.set_all(&noise).unwrap();
    // Elections take as long as they take.
    let (socket, group) = (cluster.client_socket().unwrap(), cluster.group().with_timeout(PATIENCE));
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
        let wait_for_answers = |more: u64| {
            let until = control.answered() + more;
            while control.answered() < until && !generator.is_finished() {
                std::thread::sleep(Duration::from_millis(5));
            }
        };
        for _ in 0..2 {
            wait_for_answers(3000);
            let statuses = cluster.statuses(Duration::from_millis(500)).unwrap();
            let leads = |status: &&NodeStatus| status.replica.role == RoleName::Leader;
            let leader = statuses.iter().flatten().filter(leads).max_by_key(|status| status.replica.view);
            let leader = leader.expect("somebody has answered").replica.id.index();
            cluster.kill(leader).unwrap();
            dead.push(leader);
            wait_for_answers(1000);
            faults.heal().unwrap();
        }
        wait_for_answers(3000);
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
    let end = Instant::now() + PATIENCE;
    loop {
        let statuses: Vec<_> =
            cluster.statuses(Duration::from_secs(1)).unwrap().into_iter().flatten().collect();
        let is_one = |pair: &[NodeStatus]| {
            (pair[0].replica.applied, pair[0].replica.digest)
                == (pair[1].replica.applied, pair[1].replica.digest)
        };
        if statuses.len() == 3 && statuses.windows(2).all(is_one) {
            assert!(statuses.iter().map(|status| status.node.verdicts["tx_ack"]).sum::<u64>() > 1000);
            break;
        }
        assert!(Instant::now() < end, "{dead:?} are dead, the others differ: {statuses:?}");
    }
}

/// Whatever a plain node sent or received took a call of its own. A call that moved several, or that had the stack cut a
/// large one apart, would be missing here.
#[test]
fn a_plain_node_makes_a_system_call_for_each_datagram() {
    if !privileged("a_plain_node_makes_a_system_call_for_each_datagram") {
        return;
    }
    let answers = 5_000;
    for NodeStatus { replica, node } in statuses_under_load(BackendChoice::UdpSendto, answers) {
        let (sent, received) = (node.endpoint["sent"], node.endpoint["received"]);
        assert!(node.syscalls >= sent + received, "{}: {sent} + {received}: {node:?}", replica.id);
        assert!(replica.id.0 > 0 || sent.min(received) > answers, "member 0 leads: {node:?}");
        // Two for each request, if each travelled alone.
        assert!(node.endpoint["sent_message"] < answers, "{}: requests share messages: {node:?}", replica.id);
    }
}

#[test]
fn sockets_that_a_node_does_not_have_are_refused() {
    let out = Command::new(NODE)
        .args(["replica", "--config", "/nowhere", "--id", "0", "--backend", "udp-multicast"])
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&out.stderr);
    assert_eq!(out.status.code(), Some(EXIT_USAGE.into()), "{text}");
    assert!(text.contains("udp-multicast") && text.contains("--backend udp-sendto"), "{text}");
}
