//! Tests of `paxos-demo soak`, whose packet accounting checks that every packet sent was counted as received or dropped.
//!
//! An `Equation` compares sent and received packets between two snapshots of all counters. A "verdict" is the
//! counted outcome of one packet. In the JSON report, "held" lists each replica's resource usage samples, and
//! "memory_judged" is whether the run was long enough to check for memory growth.
#![cfg(feature = "ebpf")]

use std::process;
use std::time::Duration;

use clap::{Args, FromArgMatches};
use electrode::fabric::LinkFaults;
use electrode::inspect::{ObjectKind, still_loaded};
use paxos_demo::lab::args::SoakArgs;
use paxos_demo::lab::bench::progress::Progress;
use paxos_demo::lab::measure::process_cpu;
use paxos_demo::lab::report::Host;
use paxos_demo::lab::soak;
use paxos_demo::lab::soak::accounting::{Equation, balance};
use paxos_demo::lab::soak::counter_snapshot::CounterSnapshot;
use paxos_demo::lab::soak::leftovers::Resources;
use paxos_demo::lab::soak::sample::Usage;

use crate::harness::*;

/// Runs the command, asserts success and returns its report.
fn run_soak(options: &[&str]) -> serde_json::Value {
    json_report(cli("soak --replicas 3 --clients 16").args(options).env("ELECTRODE_COMMIT", "abcdef")).0
}

#[test]
fn short_soak_has_no_findings() {
    require_root!();
    for (options, equations) in [
        (&["--backend", "ebpf", "--seconds", "2"][..], 3 * 6 + 5),
        (&["--backend", "ebpf", "--batch", "1", "--authentication", "on", "--seconds", "2"], 3 * 6 + 5),
        (&["--backend", "udp", "--seconds", "0.1"], 3 * 2 + 5),
    ] {
        let report = run_soak(options);
        assert_eq!(report["backend"], options[1]);
        assert_eq!(report["findings"], serde_json::json!([]));
        assert_eq!((&report["host"]["fabric"], &report["memory_judged"]), (&"bridge".into(), &false.into()));
        assert_eq!(report["host"]["commit"], "abcdef");
        assert!(report["requests"].as_u64().unwrap() > 0);
        assert_eq!(report["equations"].as_array().unwrap().len(), equations);
        let usage = report["held"].as_array().unwrap();
        assert!(
            usage.len() == 3 && usage.iter().all(|samples| samples.as_array().unwrap().len() > 1),
            "{usage:?}"
        );
    }
}

const PREPARES: &str = "every Prepare and Commit got one verdict at a follower";
const ACKS: &str = "every ack got one verdict at the leader";
const MESSAGES: &str = "every message between members was read";

/// Returns the accounting equations after one link has silently lost at least ten Prepares or acks.
fn equations_with_lossy_link(backend: BackendChoice, from: usize, to: usize) -> Vec<Equation> {
    let stop = Stop::default();
    // Long timeouts prevent a view change, after which the link would carry other kinds of packets.
    let spec = with_long_timeouts(virtual_hosts(3, backend));
    let mut cluster = soak::start(spec, &stop).unwrap();
    let faults = cluster.fabric().unwrap().faults().unwrap();
    let before = CounterSnapshot::take(&cluster, &stop).unwrap();
    let mut progress = Progress::new(1);
    let others = [MESSAGES, if from == 0 { ACKS } else { PREPARES }];
    for _ in 0..60 {
        faults.set(from, to, &LinkFaults { loss: 0.01, ..LinkFaults::default() }).unwrap();
        soak::load(&mut cluster, 16, Duration::from_secs(1), &stop, &mut progress).unwrap();
        faults.heal().unwrap();
        let equations = balance(&before, &CounterSnapshot::take(&cluster, &stop).unwrap());
        // Subtract all missing packets of other kinds, even those dropped elsewhere (by a socket overflow,
        // for example). The accounting accepts such drops as an explanation for missing packets of any kind,
        // so they could mask the ten losses.
        let other_losses = equations.iter().filter(|equation| others.contains(&equation.name.as_str()));
        let other_losses: i128 = other_losses.map(|equation| equation.difference).sum();
        if i128::from(faults.counts().unwrap().lost) >= 10 + other_losses {
            return equations;
        }
    }
    panic!("the link lost too few packets");
}

fn violated(equations: &[Equation]) -> Vec<&str> {
    equations.iter().filter(|equation| !equation.holds).map(|equation| equation.name.as_str()).collect()
}

#[test]
#[ignore = "release tier"]
fn uncounted_packet_loss_is_detected() {
    require_root!();
    for backend in [BackendChoice::Ebpf, BackendChoice::Udp] {
        // The link may also lose other messages, so further equations may fail.
        let equations = equations_with_lossy_link(backend, 0, 1);
        let found = violated(&equations);
        assert!(found.contains(&PREPARES) && !found.contains(&ACKS), "{backend}: {found:?}");
        let equations = equations_with_lossy_link(backend, 2, 0);
        let found = violated(&equations);
        assert!(found.contains(&ACKS) && !found.contains(&PREPARES), "{backend}: {found:?}");
    }
}

/// A cluster whose soak load has ended.
struct FinishedSoak {
    cluster: Cluster,
    before: CounterSnapshot,
    loaded: soak::Loaded,
    environment: (String, Host),
    args: SoakArgs,
}

impl FinishedSoak {
    /// Runs the load for `seconds`, or until a replica dies. Calls `meanwhile` on another thread, with the last replica's PID.
    fn run(seconds: f64, meanwhile: impl FnOnce(u32) + Send) -> Self {
        let line = format!("soak --replicas 3 --clients 4 --backend udp --seconds {seconds}");
        let matches =
            SoakArgs::augment_args(clap::Command::new("soak")).get_matches_from(line.split_whitespace());
        let args = SoakArgs::from_arg_matches(&matches).unwrap();
        let stop = Stop::default();
        let spec = Spec { program: program(), ..soak::spec(&args).unwrap() };
        let mut cluster = soak::start(spec, &stop).unwrap();
        let environment = soak::backend(&cluster, BackendChoice::Udp).unwrap();
        let before = CounterSnapshot::take(&cluster, &stop).unwrap();
        let (pid, length) = (cluster.pid(2).unwrap(), Duration::from_secs_f64(args.seconds));
        let loaded = std::thread::scope(|scope| {
            scope.spawn(move || meanwhile(pid));
            soak::load(&mut cluster, args.clients, length, &stop, &mut Progress::new(1)).unwrap()
        });
        Self { cluster, before, loaded, environment, args }
    }

    /// Returns the report, and asserts that it names the dead replica.
    fn report(self) -> soak::SoakReport {
        let Self { cluster, before, loaded, environment, args } = self;
        let report = soak::close(cluster, &before, loaded, environment, &args, &Stop::default()).unwrap();
        let dead = "cannot complete the packet accounting: replica 2 exited with signal: 9";
        assert!(report.findings.iter().any(|text| text.starts_with(dead)), "{report:?}");
        report
    }
}

#[test]
fn samples_are_kept_when_accounting_fails() {
    require_root!();
    let mut finished = FinishedSoak::run(0.2, |_| {});
    signal(finished.cluster.pid(2).unwrap(), libc::SIGKILL);
    wait_until("the replica to exit", || finished.cluster.has_ended(2));
    assert!(finished.report().held.iter().all(|usage| !usage.is_empty()));
}

#[test]
#[ignore = "release tier"]
fn samples_are_kept_when_replica_dies_under_load() {
    require_root!();
    // A busy machine can delay the first sample, so retry with later kills. Each kill falls between two
    // samples, which are one second apart.
    for seconds in [2.5, 4.5, 8.5, 16.5, 32.5] {
        let finished = FinishedSoak::run(600.0, move |pid| {
            std::thread::sleep(Duration::from_secs_f64(seconds));
            signal(pid, libc::SIGKILL);
        });
        let report = finished.report();
        assert!(report.seconds < 600.0 && report.requests > 0, "{report:?}");
        if report.held.iter().all(|usage| !usage.is_empty()) {
            return;
        }
    }
    panic!("no sample was kept");
}

#[test]
#[ignore = "release tier"]
fn interrupted_soak_cleans_up() {
    require_root!();
    // Interrupt the soak run during startup and under load.
    for cpu_time in [Duration::ZERO, Duration::from_millis(by_tier(300, 700))] {
        let temp = tempfile::tempdir().unwrap();
        let json = temp.path().join("soak.json");
        let soak = process::Command::new(program())
            .args(["soak", "--replicas", "3", "--seconds", "600", "--json"])
            .arg(&json)
            .env("TMPDIR", temp.path())
            .stdout(process::Stdio::null())
            .stderr(process::Stdio::piped())
            .spawn()
            .unwrap();
        let replicas = wait_for("busy replicas", || {
            let replicas = children(soak.id());
            let busy = |pid: &u32| process_cpu(*pid).is_ok_and(|cpu| cpu.total() >= cpu_time);
            (replicas.len() == 3 && replicas.iter().all(busy)).then_some(replicas)
        });
        let usage: Vec<_> = replicas.iter().filter_map(|pid| Usage::read(*pid).ok()).collect();
        assert!(cpu_time.is_zero() || usage.iter().all(|usage| !usage.maps.is_empty()), "{usage:?}");
        signal(soak.id(), libc::SIGINT);
        let output = soak.wait_with_output().unwrap();
        let error = stderr(&output);
        assert_eq!(output.status.code(), Some(1), "{error}");
        assert!(error.contains("interrupted; all temporary resources were removed"), "{error}");
        assert!(replicas.iter().all(|pid| !alive(*pid)));
        assert_eq!(
            std::fs::read_dir(temp.path()).unwrap().count(),
            0,
            "no files and no partial report are left"
        );
        wait_until("the maps to be freed", || {
            let maps = usage.iter().flat_map(|usage| usage.maps.iter().copied());
            still_loaded(ObjectKind::Map, maps).unwrap().is_empty()
        });
    }
}

#[test]
fn leftover_resources_are_detected() {
    require_root!();
    let spec = virtual_hosts(3, BackendChoice::Ebpf);
    let cluster = soak::start(spec, &Stop::default()).unwrap();
    let usage: Vec<_> = (0..3).map(|id| Usage::read(cluster.pid(id).unwrap()).unwrap()).collect();
    for usage in &usage {
        assert!(!usage.maps.is_empty() && !usage.programs.is_empty() && usage.descriptors > 3, "{usage:?}");
    }
    let resources = Resources::of(&cluster, usage.iter()).unwrap();
    let leftovers = resources.left_now().unwrap();
    for what in ["process", "directory", "namespace", "BPF program", "BPF map", "BPF link"] {
        assert!(leftovers.iter().any(|text| text.contains(what)), "{what}: {leftovers:?}");
    }
    drop(cluster);
    assert_eq!(resources.left().unwrap(), [""; 0]);
}
