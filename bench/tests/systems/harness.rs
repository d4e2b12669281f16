//! Helpers for clusters of the benchmarks' own node binaries.

use std::path::Path;
use std::time::{Duration, Instant};

use bench::peers::{RunParams, System};
use electrode_replica::internal::client::NodeStatus;
use electrode_replica::{Durability, RoleName};
use electrode_server::server::choices::BackendChoice;
use paxos_demo::lab::bench::progress::Progress;
use paxos_demo::lab::bench::run;
use paxos_demo::lab::cluster::{Cluster, Spec};
use paxos_demo::lab::stop::Stop;

pub const TIMEOUT: Duration = Duration::from_secs(90);

pub fn start(node: &str, members: usize, backend: BackendChoice, durability: Durability) -> Cluster {
    let spec = Spec { backend, durability, program: node.into(), ..Spec::new(members).unwrap() };
    Cluster::start(spec, &Stop::default()).unwrap_or_else(|error| panic!("{error}"))
}

pub fn statuses(cluster: &Cluster) -> Vec<NodeStatus> {
    cluster.statuses(Duration::from_millis(200)).unwrap().into_iter().flatten().collect()
}

#[track_caller]
pub fn eventually<T>(cluster: &mut Cluster, mut attempt: impl FnMut(&Cluster) -> Option<T>) -> T {
    let started = Instant::now();
    electrode_testkit::retry(TIMEOUT, || {
        cluster.check_alive().unwrap_or_else(|error| panic!("{error}"));
        // Only the error after the timeout is printed, so only that one queries the statuses.
        attempt(cluster).ok_or_else(|| (started.elapsed() >= TIMEOUT).then(|| statuses(cluster)))
    })
}

pub fn leader(cluster: &mut Cluster) -> usize {
    eventually(cluster, |cluster| {
        let leaders = statuses(cluster).into_iter().filter(|status| status.replica.role == RoleName::Leader);
        Some(leaders.max_by_key(|status| status.replica.view)?.replica.id.index())
    })
}

/// Runs a short benchmark, which checks every response. Returns the backend that the nodes report.
pub fn assert_correct_under_load(system: System, clients: usize, payload_bytes: usize) -> String {
    let params = RunParams { replicas: 3, clients, payload_bytes, seconds: 0.3, ..RunParams::default() };
    let node = Path::new(env!("CARGO_BIN_EXE_raft_node")).with_file_name(system.program());
    let spec = system.run_spec(&params, 0, node);
    let measured = run::measure(&spec, &Stop::default(), &mut Progress::new(1)).unwrap();
    assert_eq!((measured.problems, measured.run.errors), (Vec::new(), 0), "{system:?}");
    assert!(measured.checked > 0, "{system:?}");
    measured.run.backend
}
