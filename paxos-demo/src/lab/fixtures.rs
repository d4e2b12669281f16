//! Test data that the lab's unit tests share.

use electrode_replica::RoleName;
use electrode_replica::internal::client::NodeStatus;
use electrode_replica::internal::config::OffloadChoice;

use super::report::{Host, Latency, Run, Setting};

pub(crate) fn setting() -> Setting {
    Setting { replicas: 5, clients: 16, ..Setting::default() }
}

/// Returns a run whose latency and CPU time are inversely proportional to `rps`.
pub(crate) fn run(backend: &str, repeat: usize, rps: f64) -> Run {
    let us = 1e6 / rps;
    Run {
        backend: backend.to_owned(),
        offloads: if backend == "ebpf" { OffloadChoice::ALL.names() } else { vec![] },
        setting: setting(),
        repeat,
        seconds: 5.0,
        requests: (rps * 5.0) as u64,
        throughput_rps: rps,
        latency_us: Latency { p50: us, p90: 2.0 * us, p99: 3.0 * us, p999: 4.0 * us, max: 5.0 * us },
        cpu_us_per_request: 2.0 * us,
        leader_syscalls_per_request: 3.0,
        follower_syscalls_per_request: 0.5,
        ..Run::default()
    }
}

pub(crate) fn host() -> Host {
    Host { kernel: "6.18.44".into(), cpus: 2, hook: "tc".into(), fabric: "bridge".into(), commit: "c".into() }
}

/// Returns the status of a member of a group that replica 0 leads.
pub(crate) fn status(id: u8) -> NodeStatus {
    let role = if id == 0 { RoleName::Leader } else { RoleName::Follower };
    let json = serde_json::json!({
        "id": id, "view": 0, "last_normal_view": 0, "role": role, "leader": 0, "last_op": 1, "commit": 1,
        "applied": 1, "digest": "0".repeat(32), "log_first_op": 1, "log_bytes": 0, "keys": 0,
        "client_sessions": 0, "counters": {}, "node": { "backend": "udp" },
    });
    serde_json::from_value(json).unwrap()
}
