//! Helpers for authenticated clusters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;

use electrode_replica::internal::config::edit::Step;
use electrode_replica::internal::config::{KeyIds, edit};
use paxos_demo::lab::workload::{self, Control, Load, Outcome, Phase};

use crate::harness::*;

pub const REPLICAS: usize = 3;
const CLIENTS: usize = 8;

/// Returns the spec of an authenticated cluster on virtual hosts.
pub fn spec(backend: BackendChoice) -> Spec {
    Spec { authenticated: true, ..virtual_hosts(REPLICAS, backend) }
}

/// Applies one rotation step to the shared key file.
pub fn edit_keys(cluster: &Cluster, step: Step) -> KeyIds {
    edit::apply_step(&cluster.key_file().unwrap(), step).unwrap()
}

/// Makes a replica reload the key file, and waits until it reports `ids`.
pub fn reload_keys(cluster: &Cluster, id: usize, ids: &KeyIds) {
    signal(cluster.pid(id).unwrap(), libc::SIGHUP);
    wait_for("the new keys", || poll_statuses(cluster).remove(id)?.node.keys.filter(|keys| keys == ids));
}

/// Sums the named counter over all replicas, in both the kernel and user space.
pub fn sum_counter(cluster: &Cluster, name: &str) -> u64 {
    statuses(cluster).iter().filter_map(|status| counts(status).remove(name)).sum()
}

/// Merges a replica's kernel and user-space counters.
pub fn counts(status: &NodeStatus) -> BTreeMap<String, u64> {
    let mut all = status.node.verdicts.clone();
    for (name, n) in &status.node.endpoint {
        *all.entry(name.clone()).or_default() += n;
    }
    all
}

/// Background clients that check every response.
pub struct Writers {
    control: Arc<Control>,
    thread: JoinHandle<Outcome>,
}

impl Writers {
    pub fn start(cluster: &Cluster) -> Self {
        let (socket, group) = (cluster.client_socket().unwrap(), cluster.group());
        let control = Arc::new(Control::default());
        let shared = Arc::clone(&control);
        let load = Load::closed(CLIENTS, 64);
        let thread = std::thread::spawn(move || workload::run(socket, &group, load, &shared).unwrap());
        Self { control, thread }
    }

    pub fn answered(&self) -> u64 {
        self.control.answered()
    }

    /// Waits for `more` further responses.
    pub fn wait_for_responses(&self, more: u64) {
        let target = self.answered() + more;
        wait_until("responses", || self.answered() >= target);
    }

    /// Stops the load and asserts that no response was wrong or missing.
    pub fn finish(self) -> Outcome {
        self.control.enter(Phase::Drain);
        let outcome = self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        assert_eq!(outcome.errors, 0, "{:?}", outcome.error_samples);
        outcome
    }
}
