//! A test harness for authenticated clusters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use paxos_demo::cli::BackendChoice;
use paxos_demo::client::Client;
use paxos_demo::cluster::{Cluster, Spec};
use paxos_demo::key_file::KeyIds;
use paxos_demo::key_file::edit::{self, Step};
use paxos_demo::node::NodeStatus;
use paxos_demo::workload::{self, Control, Load, Outcome, Phase};

use crate::common::{self, TIMEOUT};

pub const REPLICAS: usize = 3;
const CLIENTS: usize = 8;

pub struct Site {
    pub cluster: Cluster,
    status_client: Client,
}

/// Returns the spec of an authenticated cluster on virtual hosts.
pub fn spec(backend: BackendChoice) -> Spec {
    let mut spec = Spec::new(REPLICAS).unwrap();
    spec.program = common::program();
    spec.backend = backend;
    spec.authenticated = true;
    spec
}

impl Site {
    pub fn start(spec: Spec) -> Self {
        let cluster = common::start(spec);
        let status_client = cluster.client().unwrap();
        Self { cluster, status_client }
    }

    /// Reads the client key again.
    pub fn reconnect(&mut self) {
        self.status_client = self.cluster.client().unwrap();
    }

    /// Waits for the status of every replica.
    pub fn statuses(&mut self) -> Vec<NodeStatus> {
        self.wait("an answer of each replica", |statuses| statuses.iter().all(Option::is_some))
            .into_iter()
            .flatten()
            .collect()
    }

    /// Waits until the replicas' statuses satisfy the condition.
    pub fn wait(
        &mut self,
        what: &str,
        condition: impl Fn(&[Option<NodeStatus>]) -> bool,
    ) -> Vec<Option<NodeStatus>> {
        let since = Instant::now();
        loop {
            let statuses = self.status_client.statuses(Duration::from_secs(1)).unwrap();
            if condition(&statuses) {
                return statuses;
            }
            if let Err(error) = self.cluster.check_alive() {
                panic!("{error}");
            }
            let log = |id| self.cluster.log_tail(id).unwrap_or_default();
            assert!(
                since.elapsed() < TIMEOUT,
                "still waiting for {what}: {statuses:#?}\n{:?}",
                (0..REPLICAS).map(log).collect::<Vec<_>>()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits until all have applied the same ops, with the same result.
    pub fn await_agreement(&mut self) {
        self.wait("agreement", |statuses| {
            let replicas: Option<Vec<_>> = statuses.iter().map(|s| s.as_ref().map(|s| &s.replica)).collect();
            replicas.is_some_and(|replicas| {
                let first = replicas[0];
                let of = |r: &paxos_demo::status::Status| (r.view, r.applied, r.last_op, r.digest);
                replicas.iter().all(|r| of(r) == of(first) && r.applied == r.last_op)
            })
        });
    }

    /// Applies one rotation step to the shared key file.
    pub fn edit_keys(&self, step: Step) -> KeyIds {
        edit::apply_step(&self.cluster.key_file().unwrap(), step).unwrap()
    }

    pub fn sighup(&self, id: usize) {
        let pid = i32::try_from(self.cluster.pid(id).unwrap()).unwrap();
        // SAFETY: `kill` takes no pointers.
        assert_eq!(unsafe { libc::kill(pid, libc::SIGHUP) }, 0);
    }

    /// Makes a replica reload the key file, and waits until it reports `ids`.
    pub fn reload_keys(&mut self, id: usize, ids: &KeyIds) {
        self.sighup(id);
        self.wait("the new keys", |statuses| {
            statuses[id].as_ref().is_some_and(|status| status.node.keys.as_ref() == Some(ids))
        });
    }

    /// Sums a counter over all replicas.
    pub fn count(&mut self, name: &str) -> u64 {
        self.statuses().iter().map(|status| counts(status).get(name).copied().unwrap_or(0)).sum()
    }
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
        common::wait_for("answers", || (self.answered() >= target).then_some(()));
    }

    /// Stops the load and asserts that no response was wrong or missing.
    pub fn finish(self) -> Outcome {
        self.control.enter(Phase::Drain);
        let outcome = self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        assert_eq!(outcome.errors, 0, "{:?}", outcome.error_samples);
        outcome
    }
}

/// Runs a test over both backends, where this machine can.
macro_rules! on_both_backends {
    ($($run:ident: $udp:ident, $ebpf:ident;)*) => { $(
        #[test]
        fn $udp() {
            if $crate::common::privileged(stringify!($udp)) {
                $run(paxos_demo::cli::BackendChoice::Udp);
            }
        }

        #[cfg(feature = "ebpf")]
        #[test]
        fn $ebpf() {
            if $crate::common::privileged(stringify!($ebpf)) {
                $run(paxos_demo::cli::BackendChoice::Ebpf);
            }
        }
    )* };
}
pub(crate) use on_both_backends;
