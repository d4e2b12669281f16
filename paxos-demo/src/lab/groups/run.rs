//! A single run of `groups`: several groups on the same hosts, each with its own load generator.

use std::sync::Arc;
use std::time::Duration;

use electrode::fabric::{Fabric, FabricConfig};

use super::report::GroupsRun;
use crate::lab::args::Leaders;
use crate::lab::bench::progress::Progress;
use crate::lab::bench::run::{self, check_backend, check_counters, converge};
use crate::lab::bench::under_load::under_load;
use crate::lab::cluster::{self, Cluster, ClusterError, Placement};
use crate::lab::error::BenchError;
use crate::lab::measure::MachineCpu;
use crate::lab::report::{Batch, Latency, round};
use crate::lab::stop::Stop;
use crate::lab::workload::{Load, Outcome};
use crate::server::choices::BackendChoice;
use electrode_replica::internal::client::NodeStatus;

const PAYLOAD_BYTES: usize = 64;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Spec {
    pub backend: BackendChoice,
    pub groups: u16,
    pub leaders: Leaders,
    /// Members per group.
    pub replicas: usize,
    /// Clients per group.
    pub clients: usize,
    /// Requests per Prepare.
    pub batch: Batch,
    /// Duration of the measurement window.
    pub seconds: f64,
    /// Index of the repetition.
    pub repeat: usize,
}

impl std::fmt::Display for Spec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { backend, groups, replicas, clients, batch, .. } = self;
        let leaders = format!("{:?}", self.leaders).to_lowercase();
        write!(
            f,
            "{backend}: {groups} groups of {replicas}, leaders {leaders}, {clients} clients each, batch {batch}"
        )
    }
}

/// The measurements and check results of a run.
#[derive(Clone, Debug)]
pub struct Measured {
    pub run: GroupsRun,
    /// Descriptions of the failed checks.
    pub problems: Vec<String>,
    /// Ingress hook; empty without eBPF.
    pub hook: String,
    /// The network: `bridge` or `loopback`.
    pub fabric: &'static str,
}

/// Starts the groups of `spec`, one after the other, on hosts that they share.
pub fn start(spec: &Spec, template: &cluster::Spec, stop: &Stop) -> Result<Vec<Cluster>, BenchError> {
    let hosts = FabricConfig { hosts: spec.replicas + 1, ..FabricConfig::default() };
    let failed = |source| ClusterError::Fabric { backend: spec.backend, source };
    let fabric = Fabric::new(hosts).and_then(Fabric::with_multicast_routes).map_err(failed)?;
    let fabric = Arc::new(fabric);
    let group = |number: u16| {
        let mut template = template.clone();
        template.backend = spec.backend;
        template.batching = spec.batch.0;
        // Replica 0 leads the first view, so rotating the replicas across the hosts spreads the leaders.
        let rotation = if spec.leaders == Leaders::Spread { usize::from(number) } else { 0 };
        template.site = Some(Placement { fabric: Arc::clone(&fabric), number, turn: rotation });
        Ok(Cluster::start(template, stop)?)
    };
    (0..spec.groups).map(group).collect()
}

/// Starts the groups, loads them, checks them and removes them.
pub fn measure(spec: &Spec, stop: &Stop, progress: &mut Progress) -> Result<Measured, BenchError> {
    let template = cluster::Spec::new(spec.replicas).map_err(BenchError::system("locate this executable"))?;
    let mut clusters = start(spec, &template, stop)?;
    let before = statuses(&clusters)?;
    before.iter().try_for_each(|group| check_backend(spec.backend, group))?;
    let (busy, outcomes) = load(&mut clusters, spec, stop, progress)?;
    let converged = clusters.iter().map(|cluster| converge(cluster, stop)).collect::<Result<Vec<_>, _>>()?;
    let after = statuses(&clusters)?;
    let observed =
        Observations { outcomes: &outcomes, converged: &converged, before: &before, after: &after };
    let (problems, errors) = observed.problems();

    let rates: Vec<f64> = outcomes.iter().map(Outcome::rate).collect();
    let Outcome { requests, checked, latency, .. } =
        outcomes.iter().cloned().reduce(Outcome::join).expect("there is a group");
    let window_requests = requests.max(1) as f64;
    // The counters cover the whole run, which has more requests than the measurement window.
    let all_requests = checked.max(1) as f64;
    let run = GroupsRun {
        backend: spec.backend.as_str().to_owned(),
        groups: spec.groups,
        leaders: spec.leaders,
        replicas: spec.replicas,
        clients: spec.clients,
        batch: spec.batch,
        repeat: spec.repeat,
        requests,
        errors,
        throughput_rps: round(rates.iter().sum(), 1),
        by_group_rps: rates.iter().map(|rate| round(*rate, 1)).collect(),
        latency_us: Latency::of(&latency),
        cpu_us_per_request: round(busy.as_secs_f64() * 1e6 / window_requests, 2),
        foreign_per_request: round(observed.increase(foreign_packets) as f64 / all_requests, 2),
        view_changes: observed.increase(view_changes),
    };
    let hook = before[0][0].node.hook.clone();
    Ok(Measured { run, problems, hook, fabric: clusters[0].fabric_name() })
}

/// The observations of a run, indexed by group.
struct Observations<'a> {
    outcomes: &'a [Outcome],
    converged: &'a [Result<(), String>],
    before: &'a [Vec<NodeStatus>],
    after: &'a [Vec<NodeStatus>],
}

impl Observations<'_> {
    /// Returns the descriptions of the failed checks, and the error count.
    fn problems(&self) -> (Vec<String>, u64) {
        let (mut problems, mut errors) = (Vec::new(), 0);
        let groups = self.outcomes.iter().zip(self.converged).zip(self.after);
        for (number, ((outcome, converged), after)) in (1..).zip(groups) {
            let mut report = |text: &str, count: u64| {
                problems.push(format!("group {number}: {text}"));
                errors += count;
            };
            outcome.error_samples.iter().for_each(|text| report(text, 0));
            if outcome.requests == 0 {
                report("no response in the measurement window", 1);
            }
            if let Err(text) = converged {
                report(text, 1);
            }
            let misdelivered = misdelivered_packets(after);
            if misdelivered > 0 {
                report(&format!("received {misdelivered} packets of another group"), misdelivered);
            }
            errors += outcome.errors;
        }
        let changes = self.increase(view_changes);
        if changes > 0 {
            problems.push(format!("{changes} view changes under load"));
        }
        (problems, errors)
    }

    /// Returns the increase of a counter, summed over all replicas.
    fn increase(&self, count: fn(&NodeStatus) -> u64) -> u64 {
        let sum = |all: &[Vec<NodeStatus>]| all.iter().flatten().map(count).sum::<u64>();
        sum(self.after).saturating_sub(sum(self.before))
    }
}

fn view_changes(status: &NodeStatus) -> u64 {
    status.replica.counters.view_changes
}

/// Counts the packets that a replica's eBPF program passed on because they were addressed to another socket.
fn foreign_packets(status: &NodeStatus) -> u64 {
    status.node.verdicts.get("pass_foreign").copied().unwrap_or(0)
}

/// Counts the packets that reached a replica although their header names another group or configuration.
pub fn misdelivered_packets(statuses: &[NodeStatus]) -> u64 {
    let count = |status: &NodeStatus| {
        let mismatches = |counters: &std::collections::BTreeMap<String, u64>| {
            counters.get("pass_config").copied().unwrap_or(0)
        };
        // Take the maximum instead of the sum: user space counts a packet again after the eBPF program has passed it up.
        mismatches(&status.node.verdicts).max(mismatches(&status.node.endpoint))
    };
    statuses.iter().map(count).sum()
}

/// Returns the status of every replica, indexed by group.
fn statuses(clusters: &[Cluster]) -> Result<Vec<Vec<NodeStatus>>, BenchError> {
    let system = BenchError::system("read the counters");
    let query = |cluster: &Cluster| {
        let all = run::statuses(cluster)?;
        check_counters(&all).map_err(&system)?;
        Ok(all)
    };
    clusters.iter().map(query).collect()
}

/// Loads all groups at once. Returns the machine's busy time in the window, and each generator's outcome.
fn load(
    clusters: &mut [Cluster],
    spec: &Spec,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<(Duration, Vec<Outcome>), BenchError> {
    let load = Load::closed(spec.clients, PAYLOAD_BYTES);
    let duration = Duration::from_secs_f64(spec.seconds);
    let cpu = || MachineCpu::now().map_err(BenchError::system("read the machine's CPU time"));
    under_load(clusters, load, stop, progress, |monitor| {
        monitor.warm_up()?;
        let before = cpu()?;
        monitor.begin(duration);
        monitor.until(duration)?;
        Ok(cpu()?.since(before))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_are_counted_and_name_their_group() {
        let mut outcomes = vec![Outcome { requests: 7, ..Outcome::default() }; 2];
        let mut before = vec![vec![crate::lab::fixtures::status(0)]; 2];
        // View changes before the load do not count.
        before[0][0].replica.counters.view_changes = 1;
        let problems = |outcomes: &[_], converged: &[_], after: &[_]| {
            Observations { outcomes, converged, before: &before, after }.problems()
        };
        assert_eq!(problems(&outcomes, &[Ok(()), Ok(())], &before), (vec![], 0));

        outcomes[0].errors = 3;
        outcomes[0].error_samples.push("timeout".to_owned());
        outcomes[1].requests = 0;
        let mut after = before.clone();
        after[1][0].node.verdicts.insert("pass_config".to_owned(), 4);
        after[1][0].replica.counters.view_changes = 2;
        let (texts, errors) = problems(&outcomes, &[Err("diverged".to_owned()), Ok(())], &after);
        let expected = [
            "group 1: timeout",
            "group 1: diverged",
            "group 2: no response in the measurement window",
            "group 2: received 4 packets of another group",
            "2 view changes under load",
        ];
        assert_eq!(texts, expected);
        assert_eq!(errors, 3 + 1 + 1 + 4);
    }
}
