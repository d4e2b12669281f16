//! Tests of several consensus groups that share the same hosts and network interfaces.
#![cfg(feature = "ebpf")]

use electrode_replica::Batching;
use paxos_demo::lab::args::Leaders;
use paxos_demo::lab::groups::run;
use paxos_demo::lab::groups::run::Spec;
use paxos_demo::lab::report::Batch;

use crate::harness::*;

const BACKENDS: [BackendChoice; 2] = [BackendChoice::Ebpf, BackendChoice::Udp];

#[test]
fn groups_on_same_hosts_are_isolated() {
    require_root!();
    // `Spread` puts the groups' leaders on different hosts, and `Together` on the same host.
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
        let mut cluster_spec = paxos_demo::lab::cluster::Spec::new(3).unwrap();
        cluster_spec.program = program();
        let clusters = run::start(&spec, &cluster_spec, &Stop::default()).unwrap();
        for (cluster, value) in clusters.iter().zip(["one", "two"]) {
            cluster.client().unwrap().put(b"whose", value.as_bytes()).unwrap();
        }
        for (cluster, value) in clusters.iter().zip(["one", "two"]) {
            let mut client = cluster.client().unwrap();
            assert_eq!(client.get(b"whose").unwrap().as_deref(), Some(value.as_bytes()), "{backend}");
            let statuses = statuses(cluster);
            assert_eq!(run::misdelivered_packets(&statuses), 0);
            assert_eq!(
                statuses.iter().map(|s| s.replica.keys).max(),
                Some(1),
                "each group holds only its own key"
            );
            let foreign_packets = |s: &NodeStatus| s.node.verdicts.get("pass_foreign").copied().unwrap_or(0);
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
    require_root!();
    let mut command = cli("groups --groups 1,2 --clients 4 --seconds 0.5 --repeat 1");
    let (report, output) = json_report::<serde_json::Value>(command.env("ELECTRODE_COMMIT", "abcdef"));
    assert_eq!(report["host"]["commit"], "abcdef");
    let runs = report["runs"].as_array().unwrap();
    assert_eq!(runs.len(), 4);
    for run in runs {
        let groups = run["groups"].as_u64().unwrap() as usize;
        let rates = run["by_group_rps"].as_array().unwrap();
        assert_eq!(rates.len(), groups);
        assert!(rates.iter().all(|rate| rate.as_f64().unwrap() > 0.0), "{run}");
        assert_eq!(run["errors"], 0, "{output:?}");
    }
    let backends: Vec<_> = runs.iter().map(|run| run["backend"].as_str().unwrap()).collect();
    assert_eq!(backends, ["udp", "ebpf", "udp", "ebpf"]);
}
