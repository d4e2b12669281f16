//! The 0.1.0 API for measurement, load generation and reports.

use std::time::Duration;

use paxos_demo::arena::Arena;
use paxos_demo::config::{Batching, Durability};
use paxos_demo::measure::{MachineCpu, cpus, process_cpu};
use paxos_demo::report::{self, Batch, Host, Latency, Report, Run};
use paxos_demo::state_machine::KvStore;
use paxos_demo::stop::Stop;
use paxos_demo::workload::model::Model;
use paxos_demo::workload::{Control, Phase};

#[test]
fn arena_copies_and_builds() {
    let mut arena = Arena::default();
    let (one, two) = (arena.copy(b"one"), arena.build(3, |out| out.extend_from_slice(b"two")));
    assert_eq!((&one[..], &two[..]), (&b"one"[..], &b"two"[..]));
}

#[test]
fn cpu_time_is_read() {
    let before = MachineCpu::now().unwrap();
    let own = process_cpu(std::process::id()).unwrap();
    assert!(cpus() > 0 && own.total() >= own.user);
    assert!(MachineCpu::now().unwrap().since(before) < Duration::from_secs(3600));
}

#[test]
fn stop_is_shared_between_clones() {
    let stop = Stop::default();
    assert!(!stop.clone().requested());
    stop.clone().request();
    assert!(stop.requested() && stop.sleep(Duration::MAX / 4));
}

#[test]
fn store_matches_workload_model() {
    let (mut store, mut model) = (KvStore::default(), Model::new(1, 16));
    for _ in 0..100 {
        let (mut command, mut result) = (Vec::new(), Vec::new());
        model.next(&mut command);
        store.apply(&command, &mut result);
        assert_eq!(model.check(&result), Ok(()));
    }
    let control = Control::default();
    control.enter(Phase::Measure);
    control.count(3);
    assert_eq!((control.phase(), control.answered()), (Phase::Measure, 3));
}

fn run(backend: &str, rps: f64) -> Run {
    Run {
        backend: backend.to_owned(),
        offloads: Vec::new(),
        hook: String::new(),
        setting: report::Setting {
            reads: None,
            no_leases: false,
            no_kernel_reads: false,
            two_threads: false,
            apart: false,
            generators: None,
            mtu: None,
            keys: None,
            replicas: 3,
            clients: 1,
            rate_rps: None,
            payload_bytes: 64,
            batch: Batch(Batching::One),
            durability: Durability::Memory,
            authentication: false,
            log_slots: 16_384,
        },
        repeat: 0,
        seconds: 1.0,
        requests: 100,
        errors: 0,
        retries: 0,
        throughput_rps: rps,
        latency_us: Latency { p50: 1.0, p90: 2.0, p99: 3.0, p999: 4.0, max: 5.0 },
        cpu_us_per_request: 1.0,
        leader_cpu_us_per_request: 1.0,
        leader_user_us_per_request: 1.0,
        follower_cpu_us_per_request: 1.0,
        leader_syscalls_per_request: 1.0,
        follower_syscalls_per_request: 1.0,
    }
}

#[test]
fn report_summarises_runs() {
    let host = Host {
        kernel: "6.1".to_owned(),
        cpus: 2,
        hook: String::new(),
        fabric: "bridge".to_owned(),
        commit: String::new(),
    };
    let report = Report::new(host, vec![run("udp", 10.0), run("ebpf", 20.0)]);
    assert_eq!(report.summary[0].throughput_ratio, 2.0);
    assert_eq!(Report::from_json(&report.to_json()), Ok(report));
}
