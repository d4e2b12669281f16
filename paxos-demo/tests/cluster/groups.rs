//! Several groups on the same hosts and interfaces.
#![cfg(feature = "ebpf")]

use std::process::Command;
use std::time::Duration;

use crate::common::{privileged, program};
use paxos_demo::cli::{BackendChoice, Leaders};
use paxos_demo::config::Batching;
use paxos_demo::groups::run::{self, Spec};
use paxos_demo::report::Batch;
use paxos_demo::stop::Stop;

const BACKENDS: [BackendChoice; 2] = [BackendChoice::Ebpf, BackendChoice::Udp];

#[test]
fn groups_on_same_hosts_are_isolated() {
    if !privileged("groups_on_same_hosts_are_isolated") {
        return;
    }
    for (backend, leaders) in BACKENDS.into_iter().zip([Leaders::Spread, Leaders::Together]) {
        let spec = Spec {
            backend,
            groups: 2,
            leaders,
            replicas: 3,
            clients: 1,
            batch: Batch(Batching::One),
            seconds: 1.0,
            repeat: 0,
        };
        let mut cluster_spec = paxos_demo::cluster::Spec::new(3).unwrap();
        cluster_spec.program = program();
        let clusters = run::start(&spec, &cluster_spec, &Stop::default()).unwrap();
        for (cluster, value) in clusters.iter().zip(["one", "two"]) {
            cluster.client().unwrap().put(b"whose", value.as_bytes()).unwrap();
        }
        for (cluster, value) in clusters.iter().zip(["one", "two"]) {
            let mut client = cluster.client().unwrap();
            assert_eq!(client.get(b"whose").unwrap().as_deref(), Some(value.as_bytes()), "{backend}");
            let statuses = cluster.statuses(Duration::from_secs(5)).unwrap();
            let statuses: Vec<_> = statuses.into_iter().map(Option::unwrap).collect();
            assert_eq!(run::misdelivered_packets(&statuses), 0);
            assert_eq!(statuses.iter().map(|s| s.replica.keys).max(), Some(1), "its own key, and no other");
            let foreign_packets =
                |s: &paxos_demo::node::NodeStatus| s.node.verdicts.get("pass_foreign").copied().unwrap_or(0);
            let saw_foreign = statuses.iter().map(foreign_packets).sum::<u64>() > 0;
            assert_eq!(
                saw_foreign,
                backend == BackendChoice::Ebpf,
                "the programs pass the other group's packets"
            );
        }
        let hosts = |i: usize| clusters[i].config().replicas[0].ip();
        assert_eq!(hosts(0) == hosts(1), leaders == Leaders::Together);
    }
}

#[test]
fn groups_benchmark_reports_each_group() {
    if !privileged("groups_benchmark_reports_each_group") {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let json = directory.path().join("groups.json");
    let output = Command::new(program())
        .args(["groups", "--groups", "1,2", "--clients", "4", "--seconds", "0.5", "--repeat", "1", "--json"])
        .arg(&json)
        .env("ELECTRODE_COMMIT", "abcdef")
        .output()
        .unwrap();
    let text =
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(output.status.success(), "{text}");
    let report: serde_json::Value = serde_json::from_str(&std::fs::read_to_string(json).unwrap()).unwrap();
    assert_eq!(report["host"]["commit"], "abcdef");
    let runs = report["runs"].as_array().unwrap();
    assert_eq!(runs.len(), 4);
    for run in runs {
        let groups = run["groups"].as_u64().unwrap() as usize;
        let rates = run["by_group_rps"].as_array().unwrap();
        assert_eq!(rates.len(), groups);
        assert!(rates.iter().all(|rate| rate.as_f64().unwrap() > 0.0), "{run}");
        assert_eq!(run["errors"], 0, "{text}");
    }
    let backends: Vec<_> = runs.iter().map(|run| run["backend"].as_str().unwrap()).collect();
    assert_eq!(backends, ["udp", "ebpf", "udp", "ebpf"]);
}
