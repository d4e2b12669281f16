//! `paxos-demo failover`: kills the leader again and again, or has it stop, and measures for how long nobody is served.

mod probe;

use std::time::{Duration, Instant};

use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use hdrhistogram::Histogram;
use serde::Serialize;

use self::probe::Prober;
use crate::cli::FailoverArgs;
use crate::cli::stop::Stop;
use crate::lab::bench::BenchError;
use crate::lab::bench::progress::Progress;
use crate::lab::bench::under_load::under_loads;
use crate::lab::cluster::{Cluster, ClusterError, Spec};
use crate::lab::runner::{self, Results};
use crate::lab::workload::Load;
use electrode_replica::core::status::RoleName;
use electrode_replica::node::process::NodeStatus;

/// How long a group may take to be whole again, or to serve; it is a matter of a second.
const PATIENCE: Duration = Duration::from_secs(60);
/// The group runs undisturbed for so long before the next kill, and up to as long again.
const CALM: Duration = Duration::from_millis(300);
/// Requests that the background load can have in flight.
const SESSIONS: usize = 512;

/// `failover --json`.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct FailoverReport {
    /// 1.
    pub schema: u32,
    /// Kernel release.
    pub kernel: String,
    /// CPUs of the machine.
    pub cpus: usize,
    /// What carries the packets: `bridge` or `loopback`.
    pub fabric: String,
    /// The backend in use.
    pub backend: String,
    /// The members had keys.
    pub authentication: bool,
    /// Members of the group.
    pub replicas: usize,
    /// Leaders killed, or asked to stop.
    pub kills: u32,
    /// They were asked to.
    pub planned: bool,
    /// Requests a second that others asked all the while; 0: none.
    pub rate_rps: u32,
    /// Their requests.
    pub requests: u64,
    /// Wrong or missing answers among them.
    pub errors: u64,
    /// The configured time after which a silent leader is suspected.
    pub leader_timeout_ms: u64,
    /// The longest time without an answer just before a planned stop, while nothing happened: what else the machine does.
    pub undisturbed_ms: Option<Waits>,
    /// From a kill to the first answer to a request that was sent after it, to any replica. Around a planned stop: the longest
    /// time without an answer.
    pub group_ms: Waits,
    /// From a kill to the first answer to a request that a client with retries began after it. Around a planned stop: the
    /// longest time that one request took.
    pub client_ms: Waits,
}

/// Percentiles in milliseconds.
#[derive(Copy, Clone, Debug, PartialEq, Serialize)]
pub struct Waits {
    /// Median.
    pub p50: f64,
    /// 90 of 100 are shorter.
    pub p90: f64,
    /// 99 of 100 are shorter.
    pub p99: f64,
    /// The longest.
    pub max: f64,
    /// p99 by the configured timeout.
    pub p99_by_timeout: f64,
}

impl Waits {
    fn of(us: &Histogram<u64>, timeout_ms: u64) -> Self {
        let ms = |us: u64| (us as f64 / 100.0).round() / 10.0;
        let at = |q: f64| ms(us.value_at_quantile(q));
        let p99_by_timeout = (at(0.99) / timeout_ms as f64 * 100.0).round() / 100.0;
        Self { p50: at(0.5), p90: at(0.9), p99: at(0.99), max: ms(us.max()), p99_by_timeout }
    }
}

/// Runs it and returns the exit code.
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
    let longest_us = 2 * PATIENCE.as_micros() as u64;
    let histogram = || Histogram::<u64>::new_with_max(longest_us, 3).expect("three digits are possible");
    let (mut group_us, mut client_us, mut undisturbed_us) = (histogram(), histogram(), histogram());
    let mut backend = String::new();
    let mut fail_over = |kill: u32, cluster: &mut Cluster, progress: &mut Progress| {
        cluster.await_ready(PATIENCE, stop)?;
        stop.pause(CALM + CALM.mul_f64(fastrand::f64()))?;
        let leader = leader(cluster, stop)?;
        backend.clone_from(&leader.node.backend);
        let id = leader.replica.id.index();
        progress.begin(&format!("leader was replica {id}"));
        let killed = Instant::now();
        if args.planned {
            let undisturbed = probes.longest_waits(killed - CALM).0;
            undisturbed_us.saturating_record(undisturbed.as_micros() as u64);
            cluster.leave(id);
        } else {
            cluster.kill(id).map_err(system("kill the leader"))?;
        }
        let silent = || ClusterError::System {
            action: format!("continue: the group is still unavailable {PATIENCE:?} after kill {kill}"),
            source: std::io::ErrorKind::TimedOut.into(),
        };
        let (group, client) = if args.planned {
            // It served until another one did: what counts is the longest time without an answer.
            stop.sleep(CALM);
            (probes.longest_waits(killed).0, client.longest_waits(killed).1)
        } else {
            let first = |prober: &Prober| Some(prober.first_answer(killed, PATIENCE)? - killed);
            (first(&probes).ok_or_else(silent)?, first(&client).ok_or_else(silent)?)
        };
        group_us.saturating_record(group.as_micros() as u64);
        client_us.saturating_record(client.as_micros() as u64);
        progress.end(&format!("downtime {group:.0?} for the group, {client:.0?} for a client"));
        Ok(cluster.restart(id)?)
    };
    let load = args.rate.map(|rate| Load { rate: Some(rate.into()), ..Load::closed(SESSIONS, 64) });
    let ((), mut outcomes, _) =
        under_loads(std::slice::from_mut(&mut cluster), load.as_slice(), stop, progress, |watch| {
            watch.begin(CALM * args.kills);
            let (clusters, progress) = watch.parts();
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
        undisturbed_ms: args.planned.then(|| Waits::of(&undisturbed_us, args.leader_timeout_ms)),
        group_ms: Waits::of(&group_us, args.leader_timeout_ms),
        client_ms: Waits::of(&client_us, args.leader_timeout_ms),
    };
    Ok(Results::new(table(&report), &report, runner::bad_responses(errors)))
}

/// Who leads. On a busy machine nobody may for a moment, without any kill.
fn leader(cluster: &Cluster, stop: &Stop) -> Result<NodeStatus, ClusterError> {
    let since = Instant::now();
    loop {
        let statuses = cluster.statuses(Duration::from_secs(1))?;
        let leaders = statuses.into_iter().flatten().filter(|s| s.replica.role == RoleName::Leader);
        if let Some(leader) = leaders.max_by_key(|status| status.replica.view) {
            return Ok(leader);
        }
        stop.pause(Duration::from_millis(10))?;
        if since.elapsed() > PATIENCE {
            return Err(ClusterError::system("find the leader")(std::io::ErrorKind::TimedOut.into()));
        }
    }
}

fn table(report: &FailoverReport) -> String {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_header(["downtime, ms", "p50", "p90", "p99", "max", "p99 / timeout"]);
    let undisturbed = report.undisturbed_ms.map(|waits| ("baseline, before failover", waits));
    let measured =
        [("the group (any replica)", report.group_ms), ("a client with retries", report.client_ms)];
    for (name, waits) in measured.into_iter().chain(undisturbed) {
        let times = [waits.p50, waits.p90, waits.p99, waits.max].map(|ms| format!("{ms:.1}"));
        let row = std::iter::once(name.to_owned()).chain(times);
        table.add_row(row.chain([format!("{:.2}", waits.p99_by_timeout)]));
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
    fn percentiles_are_in_milliseconds_and_compared_with_the_timeout() {
        let mut us = Histogram::new_with_max(120_000_000, 3).unwrap();
        (1..=100).for_each(|ms| us.record(ms * 1000).unwrap());
        let waits = Waits::of(&us, 50);
        assert_eq!((waits.p50.round(), waits.p90.round(), waits.max.round()), (50.0, 90.0, 100.0));
        assert!((waits.p99_by_timeout - 1.98).abs() < 0.02, "{waits:?}");
    }
}
