//! The `failover` command: repeatedly kills or stops the leader and measures the downtime.

mod probe;

use std::time::{Duration, Instant};

use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use hdrhistogram::Histogram;
use serde::Serialize;

use self::probe::Prober;
use crate::lab::args::FailoverArgs;
use crate::lab::bench::progress::Progress;
use crate::lab::bench::under_load::under_loads;
use crate::lab::cluster::{Cluster, ClusterError, Spec};
use crate::lab::error::BenchError;
use crate::lab::runner::{self, Results};
use crate::lab::stop::Stop;
use crate::lab::workload::Load;
use electrode_replica::RoleName;
use electrode_replica::internal::client::NodeStatus;

/// How long a group may take to recover. It normally needs about a second.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The group runs undisturbed for one to two times this duration before each kill.
const QUIET_PERIOD: Duration = Duration::from_millis(300);
/// Requests that the background load can have in flight.
const SESSIONS: usize = 512;

/// The report of `failover --json`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct FailoverReport {
    /// The format version, 1.
    pub schema: u32,
    pub kernel: String,
    pub cpus: usize,
    /// The network: `bridge` or `loopback`.
    pub fabric: String,
    pub backend: String,
    pub authentication: bool,
    pub replicas: usize,
    /// The number of leaders killed or stopped.
    pub kills: u32,
    /// Whether leaders were stopped gracefully.
    pub planned: bool,
    /// Requests per second of the background load, or 0.
    pub rate_rps: u32,
    /// Requests completed by the background load.
    pub requests: u64,
    /// Wrong or missing responses in the background load.
    pub errors: u64,
    pub leader_timeout_ms: u64,
    /// The longest gap between responses just before a graceful stop, as a baseline for the machine's noise.
    pub undisturbed_ms: Option<Downtime>,
    /// The time from a kill until any replica serves a request sent after it. For a graceful stop, the
    /// longest gap between responses.
    pub group_ms: Downtime,
    /// The time from a kill until a retrying client completes a request started after it. For a graceful
    /// stop, the highest latency.
    pub client_ms: Downtime,
}

/// Percentiles of the downtime, in milliseconds.
#[derive(Copy, Clone, Debug, PartialEq, Serialize)]
pub struct Downtime {
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    pub max: f64,
    /// `p99` divided by the leader timeout.
    pub p99_by_timeout: f64,
}

impl Downtime {
    fn of(us: &Histogram<u64>, timeout_ms: u64) -> Self {
        let ms = |us: u64| (us as f64 / 100.0).round() / 10.0;
        let at = |q: f64| ms(us.value_at_quantile(q));
        let p99_by_timeout = (at(0.99) / timeout_ms as f64 * 100.0).round() / 100.0;
        Self { p50: at(0.5), p90: at(0.9), p99: at(0.99), max: ms(us.max()), p99_by_timeout }
    }
}

/// Runs the measurement and returns the exit code.
pub fn run(args: &FailoverArgs, stop: &Stop) -> Result<u8, BenchError> {
    runner::run(args.kills as usize, args.json.as_deref(), |progress| measure(args, stop, progress))
}

fn measure(args: &FailoverArgs, stop: &Stop, progress: &mut Progress) -> Result<Results, BenchError> {
    let system = ClusterError::system;
    let mut spec = Spec::of(args.replicas, &args.group).map_err(system("locate this executable"))?;
    spec.authenticated = args.authenticated;
    spec.timeouts.leader_timeout_ms = args.leader_timeout_ms;

    let mut cluster = Cluster::start(spec, stop)?;
    let probes = Prober::probes(cluster.client_socket()?, cluster.group()).map_err(system("start probes"))?;
    let client = Prober::client(cluster.client()?).map_err(system("start a client"))?;
    let longest_us = 2 * RECOVERY_TIMEOUT.as_micros() as u64;
    let histogram = || Histogram::<u64>::new_with_max(longest_us, 3).expect("three digits are possible");
    let (mut group_us, mut client_us, mut undisturbed_us) = (histogram(), histogram(), histogram());
    let mut backend = String::new();
    let mut fail_over = |kill: u32, cluster: &mut Cluster, progress: &mut Progress| {
        cluster.await_ready(RECOVERY_TIMEOUT, stop)?;
        stop.pause(QUIET_PERIOD + QUIET_PERIOD.mul_f64(fastrand::f64()))?;
        let leader = leader(cluster, stop)?;
        backend.clone_from(&leader.node.backend);
        let id = leader.replica.id.index();
        progress.begin(&format!("leader was replica {id}"));
        let killed = Instant::now();
        if args.planned {
            let undisturbed = probes.max_gap_and_latency(killed - QUIET_PERIOD).0;
            undisturbed_us.saturating_record(undisturbed.as_micros() as u64);
            cluster.stop_gracefully(id);
        } else {
            cluster.kill(id).map_err(system("kill the leader"))?;
        }
        let timed_out = || ClusterError::System {
            action: format!(
                "continue: the group is still unavailable {RECOVERY_TIMEOUT:?} after kill {kill}"
            ),
            source: std::io::ErrorKind::TimedOut.into(),
        };
        let (group, client) = if args.planned {
            // The old leader keeps serving until it transfers leadership, so the downtime is the longest gap between responses.
            stop.sleep(QUIET_PERIOD);
            (probes.max_gap_and_latency(killed).0, client.max_gap_and_latency(killed).1)
        } else {
            let first = |prober: &Prober| Some(prober.first_response(killed, RECOVERY_TIMEOUT)? - killed);
            (first(&probes).ok_or_else(timed_out)?, first(&client).ok_or_else(timed_out)?)
        };
        group_us.saturating_record(group.as_micros() as u64);
        client_us.saturating_record(client.as_micros() as u64);
        progress.end(&format!("downtime {group:.0?} for the group, {client:.0?} for a client"));
        Ok(cluster.restart(id)?)
    };
    let load = args.rate.map(|rate| Load { rate: Some(rate.into()), ..Load::closed(SESSIONS, 64) });
    let ((), mut outcomes, _) =
        under_loads(std::slice::from_mut(&mut cluster), load.as_slice(), stop, progress, |monitor| {
            monitor.begin(QUIET_PERIOD * args.kills);
            let (clusters, progress) = monitor.clusters_and_progress();
            (1..=args.kills).try_for_each(|kill| fail_over(kill, &mut clusters[0], progress))
        })?;
    let background = outcomes.pop();
    let errors = background.as_ref().map_or(0, |outcome| outcome.errors);
    for error in background.iter().flat_map(|outcome| &outcome.error_samples) {
        progress.note(error);
    }
    let report = FailoverReport {
        schema: 1,
        kernel: crate::lab::measure::kernel_release(),
        cpus: crate::lab::measure::cpus(),
        fabric: cluster.fabric_name().to_owned(),
        backend,
        authentication: args.authenticated,
        replicas: args.replicas,
        kills: args.kills,
        planned: args.planned,
        rate_rps: args.rate.unwrap_or(0),
        requests: background.as_ref().map_or(0, |outcome| outcome.requests),
        errors,
        leader_timeout_ms: args.leader_timeout_ms,
        undisturbed_ms: args.planned.then(|| Downtime::of(&undisturbed_us, args.leader_timeout_ms)),
        group_ms: Downtime::of(&group_us, args.leader_timeout_ms),
        client_ms: Downtime::of(&client_us, args.leader_timeout_ms),
    };
    Ok(Results::new(table(&report), &report, runner::bad_responses(errors)))
}

/// Waits for a leader. A busy machine may briefly have none, even without a kill.
fn leader(cluster: &Cluster, stop: &Stop) -> Result<NodeStatus, ClusterError> {
    let started = Instant::now();
    loop {
        let statuses = cluster.statuses(Duration::from_secs(1))?;
        let leaders = statuses.into_iter().flatten().filter(|s| s.replica.role == RoleName::Leader);
        if let Some(leader) = leaders.max_by_key(|status| status.replica.view) {
            return Ok(leader);
        }
        stop.pause(Duration::from_millis(10))?;
        if started.elapsed() > RECOVERY_TIMEOUT {
            return Err(ClusterError::system("find the leader")(std::io::ErrorKind::TimedOut.into()));
        }
    }
}

fn table(report: &FailoverReport) -> String {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header(["downtime, ms", "p50", "p90", "p99", "max", "p99 / timeout"]);
    let undisturbed = report.undisturbed_ms.map(|downtime| ("baseline, before failover", downtime));
    let measured =
        [("the group (any replica)", report.group_ms), ("a client with retries", report.client_ms)];
    for (name, downtime) in measured.into_iter().chain(undisturbed) {
        let times = [downtime.p50, downtime.p90, downtime.p99, downtime.max].map(|ms| format!("{ms:.1}"));
        let row = std::iter::once(name.to_owned()).chain(times);
        table.add_row(row.chain([format!("{:.2}", downtime.p99_by_timeout)]));
    }
    let load = match report.rate_rps {
        0 => String::new(),
        rate => format!(
            " Background load of {} requests at {rate} per second: {} responses were wrong or missing.",
            report.requests, report.errors
        ),
    };
    format!(
        "{table}\n{} {} of the leader, {} replicas, {}, leader_timeout_ms = {}. Target: the group's p99 is at \
         most three timeouts.{load}",
        report.kills,
        if report.planned { "planned stops" } else { "kills" },
        report.replicas,
        report.backend,
        report.leader_timeout_ms
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_in_ms_and_relative_to_timeout() {
        let mut us = Histogram::new_with_max(120_000_000, 3).unwrap();
        (1..=100).for_each(|ms| us.record(ms * 1000).unwrap());
        let downtime = Downtime::of(&us, 50);
        assert_eq!((downtime.p50.round(), downtime.p90.round(), downtime.max.round()), (50.0, 90.0, 100.0));
        assert!((downtime.p99_by_timeout - 1.98).abs() < 0.02, "{downtime:?}");
    }
}
