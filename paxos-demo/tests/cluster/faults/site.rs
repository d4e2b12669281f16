//! A cluster on virtual hosts with link fault injection.

use std::time::{Duration, Instant};

use electrode::fabric::Faults;
use paxos_demo::client::Client;
use paxos_demo::cluster::{Cluster, Spec};
use paxos_demo::node::NodeStatus;
use paxos_demo::status::RoleName;

use crate::common::{self, TIMEOUT};

pub struct Site {
    // Dropped before the cluster's fabric.
    pub faults: Faults,
    pub cluster: Cluster,
    status_client: Client,
}

impl Site {
    pub fn start(spec: Spec) -> Self {
        let cluster = common::start(spec);
        let faults =
            cluster.fabric().expect("tests on virtual hosts").faults().unwrap_or_else(|e| panic!("{e}"));
        let status_client = cluster.client().unwrap();
        Self { faults, cluster, status_client }
    }

    pub fn replicas(&self) -> usize {
        self.cluster.config().replicas.len()
    }

    /// Returns the statuses that arrive within a short timeout.
    pub fn statuses(&mut self) -> Vec<Option<NodeStatus>> {
        self.status_client.statuses(Duration::from_millis(200)).unwrap()
    }

    /// Returns the leader of the highest view among the replicas that respond.
    pub fn leader(&mut self) -> Option<usize> {
        let statuses = self.statuses();
        let is_leader = |s: &&NodeStatus| s.replica.role == RoleName::Leader;
        let leaders = statuses.iter().flatten().filter(is_leader);
        leaders.max_by_key(|status| status.replica.view).map(|status| status.replica.id.index())
    }

    /// Waits until `at_least` replicas are in normal operation in one view.
    pub fn await_normal(&mut self, at_least: usize) {
        self.wait(|statuses| {
            let serving = || statuses.iter().flatten().filter(|s| serves(s));
            let view = serving().map(|s| s.replica.view).max();
            serving().filter(|s| Some(s.replica.view) == view).count() >= at_least
        });
    }

    /// Waits until all replicas have applied the same ops, with the same result.
    pub fn await_agreement(&mut self) {
        self.wait(|statuses| {
            let replicas: Option<Vec<_>> = statuses.iter().map(|s| s.as_ref().map(|s| &s.replica)).collect();
            replicas.is_some_and(|replicas| {
                let first = &replicas[0];
                replicas.iter().filter(|r| r.role == RoleName::Leader).count() == 1
                    && statuses.iter().flatten().all(serves)
                    && replicas.iter().all(|r| {
                        (r.view, r.applied, r.digest) == (first.view, first.applied, first.digest)
                            && r.applied == r.last_op
                    })
            })
        });
    }

    fn wait(&mut self, condition: impl Fn(&[Option<NodeStatus>]) -> bool) {
        let since = Instant::now();
        loop {
            let statuses = self.statuses();
            if condition(&statuses) {
                return;
            }
            if let Err(error) = self.cluster.check_alive() {
                panic!("{error}");
            }
            assert!(
                since.elapsed() < TIMEOUT,
                "the group does not come to rest:\n{}",
                self.describe(&statuses)
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    fn describe(&self, statuses: &[Option<NodeStatus>]) -> String {
        let line = |(id, status): (usize, &Option<NodeStatus>)| {
            let log = self.cluster.log_tail(id).unwrap_or_else(|| "(it is not running)".to_owned());
            match status {
                Some(status) => format!("replica {id}: {:?} {:?}\n{log}\n", status.replica, status.node),
                None => format!("replica {id} does not answer\n{log}\n"),
            }
        };
        statuses.iter().enumerate().map(line).collect()
    }
}

pub fn serves(status: &NodeStatus) -> bool {
    matches!(status.replica.role, RoleName::Leader | RoleName::Follower)
}
