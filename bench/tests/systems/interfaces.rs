//! Tests of the program `interfaces`. They run only rows that need no Redis.

use std::path::Path;
use std::process::{Command, Output};

use electrode_testkit::require_root;

fn measure(only: &str, report: &Path) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_interfaces"));
    command.args(["--only", only, "--seconds", "0.01", "--repeat", "2", "--json"]).arg(report);
    command.output().unwrap()
}

#[test]
fn systems_of_a_row_take_turns() {
    require_root!();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("report.json");
    let output = measure("Endpoint: round in memory 170 B", &file);
    assert!(output.status.success(), "{output:?}");
    let report: serde_json::Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let runs = report["runs"].as_array().unwrap();
    let systems: Vec<_> = runs.iter().map(|run| run["system"].as_str().unwrap()).collect();
    assert_eq!(systems, ["peer", "electrode", "electrode", "peer"]);
    assert!(runs.iter().all(|run| run["throughput_rps"].as_f64().unwrap() > 0.0));
}

#[test]
fn unknown_row_is_an_error() {
    require_root!();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("report.json");
    let output = measure("Memcached", &file);
    assert!(String::from_utf8_lossy(&output.stderr).contains("no row's name contains Memcached"));
    assert!(!output.status.success() && !file.exists());
}
