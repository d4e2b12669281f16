//! Errors that abort a benchmark's load.

use paxos_demo::lab::bench::BenchError;
use paxos_demo::lab::bench::progress::Progress;
use paxos_demo::lab::bench::under_load::{LoadMonitor, under_load};
use paxos_demo::lab::cluster::ClusterError;
use paxos_demo::lab::workload::Load;

use crate::harness::*;

/// Starts `groups` clusters, runs the callback `watch` while they are under load, and returns the error that aborts the load.
fn load_error(
    groups: usize,
    stop: &Stop,
    watch: impl FnOnce(&mut LoadMonitor<'_>) -> Result<(), BenchError>,
) -> BenchError {
    let mut clusters: Vec<_> = (0..groups).map(|_| start(loopback(3))).collect();
    let load = Load::closed(2, 8);
    under_load(&mut clusters, load, stop, &mut Progress::new(1), watch).unwrap_err()
}

/// Returns a callback that kills a replica after the warm-up and waits for the resulting error.
fn kill(group: usize, replica: usize) -> impl FnOnce(&mut LoadMonitor<'_>) -> Result<(), BenchError> {
    move |monitor| {
        monitor.warm_up()?;
        monitor.begin(TIMEOUT);
        signal(monitor.clusters()[group].pid(replica).unwrap(), libc::SIGKILL);
        monitor.until(TIMEOUT)
    }
}

#[test]
fn replica_exit_aborts_load() {
    let error = load_error(1, &Stop::default(), kill(0, 1));
    assert!(matches!(error, BenchError::Cluster(ClusterError::Died { id: 1, .. })), "{error}");
    assert!(error.to_string().starts_with("replica 1 exited with signal: 9"), "{error}");
    // With several groups, the error also names the group.
    let error = load_error(2, &Stop::default(), kill(1, 0)).to_string();
    assert!(error.starts_with("group 2: replica 0 exited with signal: 9"), "{error}");
}

#[test]
fn interruption_takes_precedence_over_replica_exit() {
    let stop = Stop::default();
    let error = load_error(1, &stop, |monitor| {
        stop.request();
        kill(0, 2)(monitor)
    });
    assert!(matches!(error, BenchError::Cluster(ClusterError::Interrupted)), "{error}");
}
