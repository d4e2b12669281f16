//! The program behind `scripts/bench --peers`.

use std::process::Command;

use electrode_testkit::require_root;
use serde_json::Value;

fn peers(options: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_peers"));
    command.args("--replicas 3 --durability disk --reads 0 --seconds 0.5 --repeat 1".split(' '));
    command.args(options.split(' '));
    command
}

/// Runs raft-rs, and openraft if it is built, and returns the runs of the report.
fn runs(options: &str) -> Vec<Value> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let output =
        peers(options).args(["--systems", "raft-tcp,openraft", "--json"]).arg(file.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&std::fs::read(file.path()).unwrap()).unwrap();
    let runs = report["runs"].as_array().unwrap();
    assert_eq!(runs.len(), 1 + usize::from(cfg!(feature = "openraft")));
    runs.clone()
}

/// A slow machine cannot break this lower bound.
#[test]
fn stalls_delay_the_writes_of_every_system() {
    require_root!();
    for run in runs("--clients 1 --sync-us 0 --stall-one-in 1 --stall-us 10000") {
        assert!(run["requests"] == 0 || run["latency_us"]["p50"].as_f64().unwrap() >= 10_000.0, "{run}");
        assert!(run["disks"]["stall_one_in"] == 1 && run["disks"]["stall_us"] == 10_000, "{run}");
    }
}

/// One client completes at most 100 writes per second, so nine in ten requests queue until the run ends.
#[test]
fn latency_at_a_fixed_rate_includes_the_wait_for_a_client() {
    require_root!();
    for run in runs("--clients 1 --sync-us 10000 --rate 1000") {
        let half_of_window_us = run["seconds"].as_f64().unwrap() * 1e6 / 2.0;
        assert!(run["latency_us"]["max"].as_f64().unwrap() >= half_of_window_us, "{run}");
        assert_eq!(run["rate_rps"], 1000);
    }
}

#[test]
fn invalid_options_are_rejected() {
    for (options, expected) in [
        ("--stall-one-in 9 --stall-us 9", "--sync-us"),
        ("--sync-us 1 --slow-member 3 --slow-us 9", "members are 0 to 2"),
        ("--rate 0", "1..=10000000"),
    ] {
        let output = peers(options).output().unwrap();
        assert!(
            !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(expected),
            "{output:?}"
        );
    }
}
