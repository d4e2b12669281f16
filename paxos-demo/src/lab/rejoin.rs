//! The `rejoin` command: measures client latency while a restarted replica fetches the state.

use std::time::{Duration, Instant};

use serde::Serialize;

use super::bench::disk::RawDisk;
use super::bench::progress::Progress;
use super::bench::run::bytes_sent;
use super::bench::table::{format_rounded, format_thousands, table};
use super::bench::traffic::Traffic;
use super::bench::{self, BenchError};
use super::cluster::{Cluster, ClusterError, Spec};
use super::half_load::HalfLoad;
use super::measure;
use super::report::{Latency, median, round};
use super::workload::{Load, Outcome};
use crate::lab::args::RejoinArgs;
use crate::lab::runner::{self, Results};
use crate::lab::stop::Stop;
use crate::lab::testbed::RejoinOptions;
use crate::store::Strings;
use crate::store::command::Command;
use electrode_replica::internal::client::{NodeStatus, leader};
use electrode_replica::{Durability, RoleName};

/// The size of the values that fill the store.
const VALUE_BYTES: usize = 1000;
const KEYS_PER_WRITE: u64 = 900;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);
/// How often the status of an idle group is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The report of `rejoin --json`.
#[derive(Clone, Debug, Serialize)]
pub struct RejoinReport {
    /// The format version, 1.
    pub schema: u32,
    pub kernel: String,
    pub cpus: usize,
    pub backend: String,
    pub replicas: usize,
    pub clients: usize,
    pub state_mb: u64,
    /// The open-loop rate in requests per second: half of the closed-loop throughput.
    pub rate_rps: f64,
    /// One entry per repetition.
    pub rejoins: Vec<Rejoin>,
}

/// The measurements of one restart.
#[derive(Clone, Debug, Serialize)]
pub struct Rejoin {
    /// The latency with all replicas up.
    pub before_us: Latency,
    /// The latency during the state transfer.
    pub meanwhile_us: Latency,
    /// The median of the per-second 99th percentiles, before and during the transfer. 0 for a window under one second.
    pub usual_p99_us: [f64; 2],
    /// The per-second 99th percentiles, before and during the transfer.
    pub p99_by_second_us: [Vec<f64>; 2],
    /// The time from the restart until the replica caught up.
    pub seconds: f64,
    /// The leader's resident memory at the start of the transfer, and its peak.
    pub leader_mb: (u64, u64),
    /// Wrong or missing responses.
    pub errors: u64,
}

/// Runs the measurement and returns the exit code.
pub(crate) fn run(args: &RejoinArgs, options: &RejoinOptions, stop: &Stop) -> Result<u8, BenchError> {
    let windows = if options.idle { 1 } else { 2 };
    runner::run(1 + windows * usize::from(args.repeat), args.json.as_deref(), |progress| {
        measure(args, options, stop, progress)
    })
}

fn measure(
    args: &RejoinArgs,
    options: &RejoinOptions,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<Results, BenchError> {
    let system = ClusterError::system;
    let testbed = &options.testbed;
    let mut spec = Spec::of(args.replicas, &args.group).map_err(system("locate this executable"))?;
    spec.program = testbed.program.clone().unwrap_or(spec.program);
    let mut cluster = Cluster::start(spec, stop)?;
    fill(&cluster, args.state_mb, stop)?;
    // Enable link emulation only now. Filling the store is not measured, and would take long on slow links.
    cluster.emulate_links(&testbed.links)?;

    let duration = Duration::from_secs_f64(args.seconds);
    let load = Load::closed(args.clients, options.payload_bytes.unwrap_or(64) as usize);
    let mut half_load = HalfLoad::calibrate(&mut cluster, load, duration, stop, progress)?;

    let (mut rejoins, mut traffic) = (Vec::new(), Vec::new());
    for _ in 0..args.repeat {
        let before = half_load.measure_baseline(&mut cluster, duration)?;
        let (id, keys) = follower(&cluster)?;
        // Estimate the state size. Any keys that `fill` did not write were written by the load generator.
        let filled = args.state_mb * 1_000_000;
        let state_bytes =
            filled + keys.saturating_sub(filled / VALUE_BYTES as u64) * load.payload_bytes as u64;
        cluster.kill(id).map_err(system("kill a follower"))?;
        if options.wipe {
            cluster.wipe(id).map_err(system("delete a follower's data directory"))?;
        }
        stop.pause(Duration::from_secs(args.downtime_s.into()))?;
        let sent_before = bytes_sent(&cluster)?.unwrap_or_default();
        let started = Instant::now();
        cluster.restart(id)?;
        let (((seconds, leader_mb), sent, written), during) = if options.idle {
            let caught_up = await_catch_up(id, started, || {
                stop.pause(POLL_INTERVAL)?;
                cluster.check_alive()?;
                Ok(cluster.statuses(POLL_INTERVAL)?)
            })?;
            ((caught_up, bytes_sent(&cluster)?, 0), Outcome::default())
        } else {
            half_load.measure_during(&mut cluster, |window| {
                let caught_up = await_catch_up(id, started, || window.poll())?;
                Ok((
                    caught_up,
                    bytes_sent(&window.monitor().clusters()[0])?,
                    window.monitor().written_bytes(),
                ))
            })?
        };
        // A follower that kept its log fetches only the new writes.
        let fetched = if options.wipe || args.group.durability.is_none_or(|mode| mode == Durability::Memory) {
            state_bytes
        } else {
            0
        };
        traffic.push(Traffic::new(
            (fetched + written) as f64 / seconds,
            sent.map(|sent| sent.saturating_sub(sent_before)),
            fetched + written * (args.replicas as u64 - 1),
        ));
        rejoins.push(Rejoin {
            before_us: Latency::of(&before.latency),
            meanwhile_us: Latency::of(&during.latency),
            usual_p99_us: [&before, &during]
                .map(|window| round(median(&window.p99_by_second).unwrap_or_default() / 1e3, 1)),
            p99_by_second_us: [&before, &during]
                .map(|window| window.p99_by_second.iter().map(|ns| round(ns / 1e3, 0)).collect()),
            seconds: round(seconds, 2),
            leader_mb,
            errors: before.errors + during.errors,
        });
    }
    let rate = half_load.rate();

    let statuses = cluster.statuses(Duration::from_secs(2))?;
    let report = RejoinReport {
        schema: 1,
        kernel: measure::kernel_release(),
        cpus: measure::cpus(),
        backend: statuses.into_iter().flatten().next().map_or_else(String::new, |s| s.node.backend),
        replicas: args.replicas,
        clients: args.clients,
        state_mb: args.state_mb,
        rate_rps: round(rate, 0),

        rejoins,
    };
    let errors = report.rejoins.iter().map(|rejoin| rejoin.errors).sum();
    drop(cluster);
    let on_disk = args.group.durability == Some(Durability::Disk);
    let disk = on_disk.then(|| RawDisk::measure(args.replicas, args.seconds)).transpose()?;
    let mut json = serde_json::json!(report);
    for (name, value) in bench::json_fields(&traffic, testbed, disk) {
        json[name] = value;
    }
    let titled: Vec<_> = traffic.into_iter().map(|run| ("catching up".to_owned(), run)).collect();
    let text = if options.idle { format_idle_report(&report) } else { format_report(&report) };
    let text = format!("{text}\n{}", bench::format_traffic_and_testbed(&titled, &testbed.links, disk));
    Ok(Results::new(text, &json, runner::bad_responses(errors)))
}

/// Fills the store with `state_mb` MB of values.
fn fill(cluster: &Cluster, state_mb: u64, stop: &Stop) -> Result<(), BenchError> {
    let system = BenchError::system("fill the store");
    let mut client = cluster.client()?;
    let keys = state_mb * 1_000_000 / VALUE_BYTES as u64;
    let mut command = Vec::new();
    for first in (0..keys).step_by(KEYS_PER_WRITE as usize) {
        let pairs: Vec<[Vec<u8>; 2]> = (first..keys.min(first + KEYS_PER_WRITE))
            .map(|key| [format!("state-{key}").into_bytes(), key.to_le_bytes().repeat(VALUE_BYTES / 8)])
            .collect();
        let strings: Vec<&[u8]> = pairs.iter().flatten().map(Vec::as_slice).collect();
        command.clear();
        Command::MSet { pairs: Strings::new(&strings) }.encode(&mut command).expect("it is short enough");
        client.request(&command).map_err(|error| system(std::io::Error::other(error)))?;
        if stop.requested() {
            return Err(ClusterError::Interrupted.into());
        }
    }
    Ok(())
}

/// Returns the ID of a follower and the number of its keys.
fn follower(cluster: &Cluster) -> Result<(usize, u64), BenchError> {
    let statuses = cluster.statuses(Duration::from_secs(2))?;
    let found = statuses.iter().flatten().find(|status| status.replica.role == RoleName::Follower);
    let source = std::io::ErrorKind::TimedOut.into();
    found
        .map(|status| (status.replica.id.index(), status.replica.keys))
        .ok_or(BenchError::System { action: "find a follower", source })
}

/// The op that a follower must apply to count as caught up: the leader's commit number at the previous poll.
/// The current commit number would not work, because under load even a healthy follower trails it.
#[derive(Default)]
struct CatchUpTarget(Option<u64>);

impl CatchUpTarget {
    /// Returns whether the follower has applied the previous poll's commit number, and records the current one.
    fn is_reached(&mut self, applied: Option<u64>, commit: Option<u64>) -> bool {
        let target = std::mem::replace(&mut self.0, commit).or(commit);
        target.is_some() && applied >= target
    }
}

/// Waits until a replica has caught up. Returns the seconds taken, and the leader's initial and peak memory.
fn await_catch_up(
    id: usize,
    started: Instant,
    mut poll: impl FnMut() -> Result<Vec<Option<NodeStatus>>, BenchError>,
) -> Result<(f64, (u64, u64)), BenchError> {
    let system = BenchError::system;
    let resident =
        |status: &NodeStatus| resident_mb(status.node.pid).map_err(system("read the leader's memory"));
    let mut memory: Option<(u64, u64)> = None;
    let mut target = CatchUpTarget::default();
    loop {
        let statuses = poll()?;
        for leader in statuses.iter().flatten().filter(|status| status.replica.role == RoleName::Leader) {
            let now = resident(leader)?;
            let (first, peak) = memory.unwrap_or((now, now));
            memory = Some((first, peak.max(now)));
        }
        let follower = statuses[id].as_ref().filter(|status| status.replica.role == RoleName::Follower);
        let commit = leader(&statuses).map(|leader| leader.commit.0);
        if target.is_reached(follower.map(|status| status.replica.applied.0), commit) {
            return Ok((started.elapsed().as_secs_f64(), memory.unwrap_or_default()));
        }
        if started.elapsed() > CATCH_UP_TIMEOUT {
            return Err(system("wait for the replica")(std::io::ErrorKind::TimedOut.into()));
        }
    }
}

fn resident_mb(pid: u32) -> std::io::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.split_ascii_whitespace().next()?.parse::<u64>().ok());
    kib.map(|kib| kib * 1024 / 1_000_000).ok_or_else(|| std::io::Error::other("no VmRSS"))
}

fn format_idle_report(report: &RejoinReport) -> String {
    let RejoinReport { replicas, state_mb, backend, rejoins, .. } = report;
    let seconds =
        median(&rejoins.iter().map(|rejoin| rejoin.seconds).collect::<Vec<_>>()).unwrap_or_default();
    format!(
        "One of {replicas} idle replicas rejoined with a state of {state_mb} MB ({backend}): median {seconds:.2} s."
    )
}

fn format_report(report: &RejoinReport) -> String {
    let ratio = |rejoin: &Rejoin| rejoin.meanwhile_us.p99 / rejoin.before_us.p99.max(0.1);
    let row = |rejoin: &Rejoin| {
        let Rejoin {
            before_us,
            meanwhile_us: during_us,
            usual_p99_us: median_p99_us,
            seconds,
            leader_mb,
            errors,
            ..
        } = rejoin;
        vec![
            format_rounded(before_us.p50),
            format_rounded(during_us.p50),
            format_rounded(before_us.p99),
            format_rounded(during_us.p99),
            format!("x{:.2}", ratio(rejoin)),
            format_rounded(median_p99_us[0]),
            format_rounded(median_p99_us[1]),
            format_rounded(during_us.max),
            format!("{seconds:.1}"),
            format!("{} to {}", leader_mb.0, leader_mb.1),
            errors.to_string(),
        ]
    };
    let header = [
        "p50 before, us",
        "during",
        "p99 before",
        "during",
        "",
        "median 1 s p99",
        "during",
        "max",
        "seconds",
        "leader, MB",
        "errors",
    ];
    let rows = report.rejoins.iter().map(row).collect();
    format!(
        "{}\nOne of {} replicas fetched a state of {} MB while {} clients sent {} requests/s ({}): median p99 ratio x{:.2}.",
        table(header, 11, rows),
        report.replicas,
        report.state_mb,
        report.clients,
        format_thousands(report.rate_rps),
        report.backend,
        median(&report.rejoins.iter().map(ratio).collect::<Vec<_>>()).unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follower_must_reach_previous_commit() {
        let mut target = CatchUpTarget::default();
        assert!(!target.is_reached(None, Some(10)));
        assert!(!target.is_reached(Some(9), None));
        assert!(!target.is_reached(Some(10), None), "an older poll does not count");
        assert!(!target.is_reached(Some(19), Some(20)));
        assert!(!target.is_reached(Some(19), Some(30)));
        assert!(target.is_reached(Some(30), Some(40)));
    }
}
