//! A single benchmark run: starts a fresh group, loads it and measures the cost per request.

use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::progress::Progress;
use super::traffic::{self, Traffic};
use super::under_load::under_loads;
use crate::lab::cluster::{Cluster, ClusterError, Spec};
use crate::lab::error::BenchError;
use crate::lab::measure::{MachineCpu, ProcessCpu, process_cpu};
use crate::lab::report::{self, Run, Setting, round};
use crate::lab::stop::Stop;
use crate::lab::sync_delay::DiskArgs;
use crate::lab::testbed::{BenchOptions, LinkArgs, Testbed};
use crate::lab::workload::Outcome;
use crate::server::choices::{BackendChoice, HookChoice};
use electrode_replica::RoleName;
use electrode_replica::internal::client::NodeStatus;
use electrode_replica::internal::config::OffloadChoice;

/// How long replicas may take to reach the same state after the load ends.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The warm-up grows by this many emulated syncs, because `process` needs several to switch to or from early acks (D19).
const WARM_UP_SYNCS: u32 = 20;
/// The leader timeouts between a follower's failure and the measurement. The group notices it after the first.
const FAILURE_TIMEOUTS: u64 = 3;

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct RunSpec {
    pub backend: BackendChoice,
    /// The parameters that comparable runs share.
    pub setting: Setting,
    /// With `None`, each offload runs where it pays.
    pub offloads: Option<OffloadChoice>,
    /// Where the ingress programs are attached.
    pub hook: HookChoice,
    /// Duration of the measurement window.
    pub seconds: f64,
    /// Index of the repetition.
    pub repeat: usize,
    /// The replicas' executable. Defaults to the current one.
    pub program: Option<PathBuf>,
}

impl RunSpec {
    /// Returns a short description of the run.
    pub fn title(&self) -> String {
        let name = report::name(self.backend.as_str(), &self.offloads.unwrap_or_default().names());
        format!("{name}: {}", self.setting)
    }

    /// Returns the parameters of the run's group.
    pub(super) fn cluster(&self) -> Result<Spec, BenchError> {
        let mut spec =
            Spec::new(self.setting.replicas).map_err(BenchError::system("locate this executable"))?;
        spec.backend = self.backend;
        spec.hook = self.hook;
        spec.offloads = self.offloads;
        spec.durability = self.setting.durability;
        spec.batching = self.setting.batch.0;
        spec.authenticated = self.setting.authentication;
        spec.encrypted = self.setting.encryption;
        spec.log_slots = self.setting.log_slots;
        spec.mtu = self.setting.mtu.unwrap_or(spec.mtu);
        spec.read_leases = !self.setting.no_leases;
        spec.kernel_reads = !self.setting.no_kernel_reads;
        spec.leader_threads = 1 + u8::from(self.setting.two_threads);
        if let Some(program) = &self.program {
            spec.program.clone_from(program);
        }
        Ok(spec)
    }
}

/// The measurements and check results of a run.
#[derive(Clone, Debug)]
pub struct Measured {
    pub run: Run,
    /// The number of responses checked.
    pub checked: u64,
    /// Descriptions of wrong or missing responses and of diverged states.
    pub problems: Vec<String>,
    /// The network: `bridge` or `loopback`.
    pub fabric: &'static str,
}

/// Starts a group, loads it, checks it and removes it.
pub fn measure(spec: &RunSpec, stop: &Stop, progress: &mut Progress) -> Result<Measured, BenchError> {
    Ok(measure_on(spec, &LinkArgs::default(), stop, progress)?.0)
}

/// Like [`measure`], with these links between the replicas.
pub fn measure_on(
    spec: &RunSpec,
    links: &LinkArgs,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<(Measured, Traffic), BenchError> {
    measure_on_disks(spec, links, DiskArgs::default(), stop, progress)
}

/// Like [`measure_on`], with these disks.
pub fn measure_on_disks(
    spec: &RunSpec,
    links: &LinkArgs,
    disks: DiskArgs,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<(Measured, Traffic), BenchError> {
    let testbed = Testbed { links: *links, ..Testbed::default() };
    let options = BenchOptions { testbed, disks, ..BenchOptions::default() };
    measure_with(spec, &options, stop, progress)
}

pub(super) fn measure_with(
    spec: &RunSpec,
    options: &BenchOptions,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<(Measured, Traffic), BenchError> {
    let mut cluster =
        Cluster::start_with(spec.cluster()?, &options.testbed.links, options.disks, false, stop)?;
    let Setting { clients, keys, generators, .. } = spec.setting;
    let duration = Duration::from_secs_f64(spec.seconds);
    // Split the load among the generator threads.
    let loads = spec.setting.load().parts(generators.map_or(1, usize::from));
    let ((before, after), outcomes, written) =
        under_loads(std::slice::from_mut(&mut cluster), &loads, stop, progress, |monitor| {
            // Wait until the generators have written every key once.
            monitor.until_answered(
                keys.map_or(0, |keys| u64::from(keys.share(clients).count) * clients as u64),
            )?;
            monitor.warm_up()?;
            if options.fail_follower {
                let pause = fail_follower(&mut monitor.clusters_and_progress().0[0])?;
                monitor.until(monitor.elapsed() + pause)?;
            }
            monitor.until(monitor.elapsed() + warm_up_for_syncs(options))?;
            let before = Sample::take(&monitor.clusters()[0], || monitor.answered())?;
            monitor.begin(duration);
            monitor.until(duration)?;
            Ok((before, Sample::take(&monitor.clusters()[0], || monitor.answered())?))
        })?;
    let outcome = outcomes.into_iter().reduce(Outcome::join).expect("there is a generator");
    conclude(spec, &cluster, [&before, &after], &outcome, written, stop)
}

/// Checks a group whose load has ended, and computes the results. `written` is the size of all values written to it.
pub(super) fn conclude(
    spec: &RunSpec,
    cluster: &Cluster,
    [before, after]: [&Sample; 2],
    outcome: &Outcome,
    written: u64,
    stop: &Stop,
) -> Result<(Measured, Traffic), BenchError> {
    check_backend(spec.backend, &after.statuses)?;
    let mut problems = outcome.error_samples.clone();
    let mut errors = outcome.errors;
    if let Err(text) = converge(cluster, stop)? {
        errors += 1;
        problems.push(text);
    }
    let cost = Cost::between(before, after);
    let run = Run {
        setting: spec.setting,
        repeat: spec.repeat,
        errors,
        cpu_us_per_request: round(cost.machine_us, 2),
        leader_cpu_us_per_request: round(cost.leader_us, 2),
        leader_user_us_per_request: round(cost.leader_user_us, 2),
        follower_cpu_us_per_request: round(cost.follower_us, 2),
        leader_syscalls_per_request: round(cost.leader_syscalls, 4),
        follower_syscalls_per_request: round(cost.follower_syscalls, 4),
        ..Run::of(outcome, &after.statuses[0].node, cluster.config())
    };
    // Compute the network overhead (bytes sent / bytes to replicate) over the whole run. Within the
    // measurement window, the writes in flight at its start and end would skew the ratio.
    let traffic = Traffic::new(
        outcome.rate() * spec.setting.payload_bytes as f64,
        bytes_sent(cluster)?,
        written * (spec.setting.replicas as u64 - 1),
    )
    .with_syncs(cost.syncs_per_write);
    Ok((Measured { run, checked: outcome.checked, problems, fabric: cluster.fabric_name() }, traffic))
}

pub(super) fn warm_up_for_syncs(options: &BenchOptions) -> Duration {
    WARM_UP_SYNCS * options.disks.slowest_sync()
}

/// Kills the last follower. Returns how long to keep up the load while the group reacts.
pub(super) fn fail_follower(cluster: &mut Cluster) -> Result<Duration, BenchError> {
    let failed = BenchError::system("kill a follower");
    let follower = statuses(cluster)?.into_iter().rfind(|status| status.replica.role == RoleName::Follower);
    let follower = follower.ok_or_else(|| failed(io::Error::other("the group has none")))?;
    cluster.kill(follower.replica.id.index()).map_err(failed)?;
    Ok(Duration::from_millis(FAILURE_TIMEOUTS * cluster.config().timeouts.leader_timeout_ms))
}

/// Returns the bytes that the replicas have sent to each other, or `None` on loopback.
pub(crate) fn bytes_sent(cluster: &Cluster) -> Result<Option<u64>, ClusterError> {
    Ok(cluster.fabric().map(traffic::between_replicas).transpose()?)
}

/// Counters and CPU times at one instant.
pub(super) struct Sample {
    completed: u64,
    machine: MachineCpu,
    processes: Vec<ProcessCpu>,
    pub statuses: Vec<NodeStatus>,
    /// How often each replica has synced its log, or 0 if it does not say.
    log_syncs: Vec<u64>,
}

impl Sample {
    /// Samples a group. `answered` returns the number of requests that it has completed.
    pub(crate) fn take(cluster: &Cluster, answered: impl FnOnce() -> u64) -> Result<Self, BenchError> {
        let system = BenchError::system;
        let (statuses, log_syncs): (Vec<_>, _) = statuses_and_syncs(cluster)?.into_iter().unzip();
        let processes = statuses
            .iter()
            .map(|status| {
                cluster.pid(status.replica.id.index()).map_or(Ok(ProcessCpu::default()), process_cpu)
            })
            .collect::<io::Result<_>>()
            .map_err(system("read the CPU time of a replica"))?;
        let machine = MachineCpu::now().map_err(system("read the machine's CPU time"))?;
        Ok(Self { completed: answered(), machine, processes, statuses, log_syncs })
    }
}

/// The cost per request between two samples.
#[derive(Debug, Default)]
struct Cost {
    machine_us: f64,
    leader_us: f64,
    leader_user_us: f64,
    follower_us: f64,
    leader_syscalls: f64,
    follower_syscalls: f64,
    /// The mean over the replicas, if they have synced.
    syncs_per_write: Option<f64>,
}

impl Cost {
    fn between(before: &Sample, after: &Sample) -> Self {
        let requests = (after.completed - before.completed).max(1) as f64;
        let machine_us = after.machine.since(before.machine).as_secs_f64() * 1e6 / requests;
        let mut cost = Self { machine_us, ..Self::default() };
        let total_syncs = |sample: &Sample| sample.log_syncs.iter().sum::<u64>();
        let total_writes = |sample: &Sample| -> u64 {
            sample.statuses.iter().map(|status| status.replica.counters.requests_accepted).sum()
        };
        let [syncs, writes] = [total_syncs, total_writes]
            .map(|total: fn(&Sample) -> u64| total(after).saturating_sub(total(before)));
        cost.syncs_per_write =
            (syncs > 0 && writes > 0).then(|| syncs as f64 / (writes * after.statuses.len() as u64) as f64);
        let followers = (after.statuses.len() - 1).max(1) as f64;
        for (id, status) in after.statuses.iter().enumerate() {
            let cpu = after.processes[id].since(before.processes[id]);
            let per_request = |time: Duration| time.as_secs_f64() * 1e6 / requests;
            let calls =
                status.node.syscalls.saturating_sub(before.statuses[id].node.syscalls) as f64 / requests;
            if status.replica.role == RoleName::Leader {
                cost.leader_us += per_request(cpu.total());
                cost.leader_user_us += per_request(cpu.user);
                cost.leader_syscalls += calls;
            } else {
                cost.follower_us += per_request(cpu.total()) / followers;
                cost.follower_syscalls += calls / followers;
            }
        }
        cost
    }
}

/// Fails if a replica fell back to another backend, which would mislabel the results.
pub(crate) fn check_backend(requested: BackendChoice, statuses: &[NodeStatus]) -> Result<(), BenchError> {
    let differs =
        |status: &&NodeStatus| requested != BackendChoice::Auto && status.node.backend != requested.as_str();
    match statuses.iter().find(differs) {
        None => Ok(()),
        Some(status) => Err(BenchError::WrongBackend {
            asked: requested,
            id: status.replica.id.index(),
            got: status.node.backend.clone(),
            reason: status.node.fallback.clone().unwrap_or_else(|| "no reason reported".to_owned()),
        }),
    }
}

/// A replica's status, and how often it has synced its log.
type Reply = (NodeStatus, u64);

/// Returns the ID and the reply of every replica that the benchmark has not killed.
fn query_running(cluster: &Cluster) -> Result<Vec<(usize, Option<Reply>)>, BenchError> {
    let failed = BenchError::system("query the status");
    let is_running = |id| cluster.pid(id).is_some();
    // A query waits its whole timeout for a killed replica, which would prolong the measurement window.
    let all_run = (0..cluster.config().replicas.len()).all(is_running);
    let mut timeout = if all_run { STATUS_TIMEOUT } else { Duration::from_millis(5) };
    loop {
        let client = cluster.client()?.status_client().map_err(&failed)?;
        let replies = client.statuses(timeout).map_err(&failed)?.into_iter().zip(client.last_acks());
        let replies = replies.map(|(status, acks)| Some((status?, acks.map_or(0, |acks| acks.log_syncs))));
        let found: Vec<_> = replies.enumerate().filter(|(id, _)| is_running(*id)).collect();
        if timeout >= STATUS_TIMEOUT || found.iter().all(|(_, status)| status.is_some()) {
            return Ok(found);
        }
        timeout *= 2;
    }
}

/// Returns the status of every running replica. Fails if one does not respond.
pub(crate) fn statuses(cluster: &Cluster) -> Result<Vec<NodeStatus>, BenchError> {
    Ok(statuses_and_syncs(cluster)?.into_iter().map(|(status, _)| status).collect())
}

fn statuses_and_syncs(cluster: &Cluster) -> Result<Vec<Reply>, BenchError> {
    let no_response = |id| {
        let text = format!("replica {id} does not respond");
        let source = io::Error::new(io::ErrorKind::TimedOut, text);
        BenchError::System { action: "query the status", source }
    };
    query_running(cluster)?.into_iter().map(|(id, status)| status.ok_or_else(|| no_response(id))).collect()
}

/// Fails if a status lacks its counters, which would otherwise read as zeros.
pub(crate) fn check_counters(statuses: &[NodeStatus]) -> io::Result<()> {
    statuses.iter().find(|status| !status.node.has_counters()).map_or(Ok(()), |status| {
        let id = status.replica.id.index();
        Err(io::Error::other(format!("replica {id}: its counters do not fit a status reply")))
    })
}

/// Waits until all running replicas have applied the same ops, then compares their states.
pub(crate) fn converge(cluster: &Cluster, stop: &Stop) -> Result<Result<(), String>, BenchError> {
    let start = Instant::now();
    loop {
        let statuses: Vec<_> = query_running(cluster)?.into_iter().map(|(_, reply)| Some(reply?.0)).collect();
        if let Some(verdict) = same_state(&statuses) {
            return Ok(verdict);
        }
        if start.elapsed() > CONVERGE_TIMEOUT {
            let applied: Vec<_> = statuses
                .iter()
                .map(|s| s.as_ref().map(|s| (s.replica.applied.0, s.replica.last_op.0)))
                .collect();
            return Ok(Err(format!(
                "after {} s without load the replicas have (applied, logged) {applied:?}",
                start.elapsed().as_secs()
            )));
        }
        stop.pause(Duration::from_millis(20))?;
    }
}

/// Compares the replicas' states. Returns `None` while a replica has ops to apply or does not respond.
fn same_state(statuses: &[Option<NodeStatus>]) -> Option<Result<(), String>> {
    let replicas: Vec<_> = statuses.iter().flatten().map(|status| &status.replica).collect();
    let last_op = replicas.iter().map(|replica| replica.last_op).max()?;
    if replicas.len() != statuses.len() || replicas.iter().any(|replica| replica.applied != last_op) {
        return None;
    }
    Some(if replicas.iter().all(|replica| replica.digest == replicas[0].digest) {
        Ok(())
    } else {
        let digests = replicas.iter().map(|replica| replica.digest.to_string()).collect::<Vec<_>>();
        Err(format!("after op {last_op} the replicas' states differ: {}", digests.join(", ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(id: u8, applied: u64, contents: u64, syscalls: u64) -> NodeStatus {
        let NodeStatus { mut replica, mut node } = crate::lab::fixtures::status(id);
        (replica.last_op.0, replica.applied.0) = (applied, applied);
        replica.digest.contents = contents;
        node.syscalls = syscalls;
        NodeStatus { replica, node }
    }

    #[test]
    fn states_are_compared_once_all_ops_are_applied() {
        let all = |list: &[NodeStatus]| list.iter().cloned().map(Some).collect::<Vec<_>>();
        let same = all(&[status(0, 9, 7, 0), status(1, 9, 7, 0)]);
        assert_eq!(same_state(&same), Some(Ok(())));
        let differ = all(&[status(0, 9, 7, 0), status(1, 9, 8, 0)]);
        assert!(same_state(&differ).unwrap().unwrap_err().contains("after op 9"));
        let behind = all(&[status(0, 9, 7, 0), status(1, 8, 7, 0)]);
        assert_eq!(same_state(&behind), None, "a replica is still applying");
        assert_eq!(same_state(&[same[0].clone(), None]), None, "a replica does not respond");
        assert_eq!(same_state(&[]), None);
    }

    #[test]
    fn costs_are_per_request_and_follower() {
        let machine = MachineCpu::now().unwrap();
        let sample = |completed, cpu: [u64; 3], calls: [u64; 3]| Sample {
            completed,
            machine,
            // A quarter of the time is user time.
            processes: cpu
                .map(|us| ProcessCpu {
                    user: Duration::from_micros(us) / 4,
                    system: Duration::from_micros(us) * 3 / 4,
                })
                .to_vec(),
            statuses: (0..3).map(|id| status(id, 1, 1, calls[usize::from(id)])).collect(),
            log_syncs: vec![completed / 10; 3],
        };
        let before = sample(1000, [8, 8, 8], [10, 10, 10]);
        let mut after = sample(2000, [4008, 1008, 3008], [3010, 10, 30]);
        after.statuses[0].replica.counters.requests_accepted += 500;
        let cost = Cost::between(&before, &after);
        assert_eq!(cost.syncs_per_write, Some(0.2));
        assert_eq!((cost.leader_us, cost.leader_user_us, cost.follower_us), (4.0, 1.0, 2.0));
        assert_eq!((cost.leader_syscalls, cost.follower_syscalls), (3.0, 0.01));
    }

    #[test]
    fn missing_counters_are_an_error() {
        let mut replica = status(1, 1, 1, 0);
        assert!(check_counters(&[replica.clone()]).unwrap_err().to_string().contains("replica 1"));
        replica.node.endpoint = [("received".to_owned(), 1)].into();
        assert!(check_counters(&[replica.clone()]).is_ok());
        replica.node.hook = "tc".to_owned();
        assert!(check_counters(&[replica.clone()]).is_err(), "the status request itself must have a verdict");
        replica.node.verdicts = [("pass_message".to_owned(), 1)].into();
        assert!(check_counters(&[replica]).is_ok());
    }

    #[test]
    fn wrong_backend_is_rejected() {
        let statuses = [status(0, 1, 1, 0), status(1, 1, 1, 0)];
        assert!(check_backend(BackendChoice::Udp, &statuses).is_ok());
        assert!(check_backend(BackendChoice::Auto, &statuses).is_ok());
        let error = check_backend(BackendChoice::Ebpf, &statuses).unwrap_err().to_string();
        assert!(error.contains("ebpf backend was requested") && error.contains("runs udp"), "{error}");
    }
}
