//! The `soak` command: a long load test that checks for resource growth, uncounted packets and incomplete cleanup.
//!
//! - [`sample`] reads each process's resource usage once per second, and [`leaks`] checks it for growth.
//! - [`counter_snapshot`] takes a consistent snapshot of all counters before and after the load, and [`accounting`] checks
//!   that they account for every packet sent.
//! - [`leftovers`] checks the machine after the cluster has stopped.

pub mod accounting;
pub mod counter_snapshot;
pub mod leaks;
pub mod leftovers;
pub mod sample;

use std::io;
use std::time::Duration;

use serde::Serialize;

use self::accounting::{Equation, balance};
use self::counter_snapshot::CounterSnapshot;
use self::leaks::{MEMORY_SECONDS_MIN, Series, can_check_memory, find_leaks};
use self::leftovers::Resources;
use self::sample::Usage;
use crate::lab::args::SoakArgs;
use crate::lab::bench::progress::Progress;
use crate::lab::bench::run::{STATUS_TIMEOUT, check_backend, converge};
use crate::lab::bench::table::format_thousands;
use crate::lab::bench::under_load::{LoadMonitor, under_load};
use crate::lab::cluster::{Cluster, ClusterError, Spec};
use crate::lab::error::BenchError;
use crate::lab::host::host;
use crate::lab::report::{Host, round};
use crate::lab::runner::{self, Results};
use crate::lab::stop::Stop;
use crate::lab::workload::{Load, Outcome};
use crate::server::choices::{BackendChoice, Switch};

/// The sampling interval. Short runs sample more often, to get [`SAMPLES_MIN`] samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLES_MIN: f64 = 12.0;
const PAYLOAD_BYTES: usize = 64;

/// A timestamped sample of one replica's resource usage.
#[derive(Clone, Debug, Serialize)]
pub struct Sample {
    /// Seconds since the load began.
    pub seconds: f64,
    /// The resource usage.
    #[serde(flatten)]
    pub holding: Usage,
}

/// The report of `soak --json`.
#[derive(Clone, Debug, Serialize)]
pub struct SoakReport {
    /// The format version, 1.
    pub schema: u32,
    pub host: Host,
    pub backend: String,
    pub replicas: usize,
    pub clients: usize,
    /// `1` or `auto`.
    pub batch: String,
    pub authentication: bool,
    /// Duration of the load.
    pub seconds: f64,
    /// Completed requests, all of which were checked.
    pub requests: u64,
    /// Wrong or missing responses.
    pub errors: u64,
    /// The samples of each replica, in order. The last one was taken after the load had ended.
    pub held: Vec<Vec<Sample>>,
    /// The packet accounting.
    pub equations: Vec<Equation>,
    /// Whether the run was long enough to check memory growth.
    pub memory_judged: bool,
    /// Descriptions of the failed checks.
    pub findings: Vec<String>,
}

/// Runs the test and returns the exit code.
pub fn run(args: &SoakArgs, stop: &Stop) -> Result<u8, BenchError> {
    runner::run(1, args.json.as_deref(), |progress| measure(args, stop, progress))
}

fn measure(args: &SoakArgs, stop: &Stop, progress: &mut Progress) -> Result<Results, BenchError> {
    let spec = spec(args).map_err(BenchError::system("locate this executable"))?;
    progress.begin(&format!("soak: {} s over {}", args.seconds, spec.backend));
    let report = soak(args, spec, stop, progress)?;
    progress.end(&format!("{} requests, {} findings", report.requests, report.findings.len()));
    let usage = report.held.iter().enumerate().map(|(id, samples)| describe_usage(id, samples));
    let equation =
        |equation: &Equation| format!("{} {equation}", if equation.holds { "ok   " } else { "WRONG" });
    let lines: Vec<_> = usage.chain(report.equations.iter().map(equation)).collect();
    let unchecked = format!(" (memory not checked in runs under {MEMORY_SECONDS_MIN:.0} s)");
    let success = format!(
        "{} requests in {} s: all responses correct, no resource growth{}, all packets accounted \
         for, nothing left behind.",
        format_thousands(report.requests as f64),
        report.seconds,
        if report.memory_judged { "" } else { &unchecked }
    );
    Ok(Results { success: Some(success), ..Results::new(lines.join("\n"), &report, report.findings.clone()) })
}

/// Describes a replica's resource usage after the warm-up and at the end.
fn describe_usage(id: usize, samples: &[Sample]) -> String {
    let end = samples.last().map_or(0.0, |last| last.seconds);
    let after_warm_up = samples.iter().find(|sample| sample.seconds > end / 4.0);
    let describe = |sample: Option<&Sample>| {
        sample.map_or_else(String::new, |Sample { holding: usage, .. }| {
            let (maps, programs, links) = (usage.maps.len(), usage.programs.len(), usage.links.len());
            format!(
                "{} KiB, {} descriptors, {} threads, BPF: {maps} maps, {programs} programs, {links} links",
                usage.resident_kib, usage.descriptors, usage.threads
            )
        })
    };
    format!(
        "replica {id}: after the warm-up {}; at the end {}",
        describe(after_warm_up),
        describe(samples.last())
    )
}

/// Returns the cluster parameters for `args`.
pub fn spec(args: &SoakArgs) -> io::Result<Spec> {
    let mut spec = Spec::new(args.replicas)?;
    spec.backend = args.backend.into();
    spec.hook = args.hook;
    spec.batching = args.batch.0;
    spec.authenticated = args.authentication == Switch::On;
    Ok(spec)
}

/// Starts, loads and checks a group.
pub fn soak(
    args: &SoakArgs,
    spec: Spec,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<SoakReport, BenchError> {
    let requested = spec.backend;
    let mut cluster = start(spec, stop)?;
    let environment = backend(&cluster, requested)?;
    let before = CounterSnapshot::take(&cluster, stop)?;
    let duration = Duration::from_secs_f64(args.seconds);
    let loaded = load(&mut cluster, args.clients, duration, stop, progress)?;
    close(cluster, &before, loaded, environment, args, stop)
}

/// Checks the samples and the final state, and stops the cluster. A check that cannot run becomes a finding
/// instead of an error, so that the samples of a long run are not lost.
pub fn close(
    mut cluster: Cluster,
    before: &CounterSnapshot,
    Loaded { outcome, series, ended_early }: Loaded,
    (backend, host): (String, Host),
    args: &SoakArgs,
    stop: &Stop,
) -> Result<SoakReport, BenchError> {
    let mut findings = outcome.error_samples;
    let alive = ended_early.map_or_else(|| Ok(cluster.check_alive()?), Err);
    let after = alive.and_then(|()| {
        findings.extend(converge(&cluster, stop)?.err());
        CounterSnapshot::take(&cluster, stop)
    });
    let after = or_finding(after, "cannot complete the packet accounting", &mut findings)?;
    let equations = after.map_or_else(Vec::new, |after| balance(before, &after));
    let wrong = equations.iter().filter(|equation| !equation.holds);
    findings.extend(wrong.map(|equation| format!("packet counters do not balance: {equation}")));

    let final_usage =
        or_finding(settled_usage(&cluster), "cannot sample the final resource usage", &mut findings)?;
    let final_usage = final_usage.unwrap_or_default();
    for (id, (series, end)) in series.iter().zip(&final_usage).enumerate() {
        findings.extend(find_leaks(id, series, end));
    }
    let samples = final_usage.iter().chain(series.iter().flatten().map(|(_, usage)| usage));
    let resources =
        or_finding(Resources::of(&cluster, samples), "cannot list the cluster's resources", &mut findings)?;
    drop(cluster);
    if let Some(resources) = resources {
        let leftovers = resources.left().map_err(BenchError::system("scan for leftover resources"));
        let leftovers = or_finding(leftovers, "cannot check the cleanup", &mut findings)?;
        findings.extend(leftovers.unwrap_or_default());
    }

    let seconds = round(outcome.seconds, 3);
    let memory_checked = series.iter().all(can_check_memory);
    let mut final_usage = final_usage.into_iter();
    let samples = |series: Series| {
        let all = series.into_iter().chain(final_usage.next().map(|end| (outcome.seconds, end)));
        all.map(|(seconds, sampled_usage)| Sample { seconds: round(seconds, 2), holding: sampled_usage })
            .collect()
    };
    Ok(SoakReport {
        schema: 1,
        host,
        backend,
        replicas: args.replicas,
        clients: args.clients,
        batch: args.batch.to_string(),
        authentication: args.authentication == Switch::On,
        seconds,
        requests: outcome.checked,
        errors: outcome.errors,
        held: series.into_iter().map(samples).collect(),
        equations,
        memory_judged: memory_checked,
        findings,
    })
}

/// Records an error as a finding. Only an interruption is propagated.
fn or_finding<T>(
    result: Result<T, BenchError>,
    what: &str,
    findings: &mut Vec<String>,
) -> Result<Option<T>, BenchError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error @ BenchError::Cluster(ClusterError::Interrupted)) => Err(error),
        Err(error) => {
            findings.push(format!("{what}: {error}"));
            Ok(None)
        }
    }
}

/// Starts a group with GSO disabled, because the eBPF programs would count a batch of datagrams as one packet.
pub fn start(spec: Spec, stop: &Stop) -> Result<Cluster, BenchError> {
    let cluster = Cluster::start(spec, stop)?;
    if let Some(fabric) = cluster.fabric() {
        (0..fabric.hosts().len())
            .try_for_each(|host| fabric.disable_gso(host))
            .map_err(ClusterError::from)?;
    }
    Ok(cluster)
}

/// Checks that the requested backend runs, and returns its name and the machine's description.
pub fn backend(cluster: &Cluster, requested: BackendChoice) -> Result<(String, Host), BenchError> {
    let statuses: Vec<_> = cluster.statuses(STATUS_TIMEOUT)?.into_iter().flatten().collect();
    check_backend(requested, &statuses)?;
    let host = host(statuses.iter().map(|status| (status.node.hook.as_str(), cluster.fabric_name())));
    Ok((statuses.first().map_or_else(String::new, |status| status.node.backend.clone()), host))
}

/// The observations made under load.
#[derive(Debug)]
pub struct Loaded {
    pub outcome: Outcome,
    /// The samples, by replica.
    pub series: Vec<Series>,
    /// The error that ended the load early: a replica exited or could not be sampled.
    pub ended_early: Option<BenchError>,
}

/// Loads the group for `duration` while sampling it, and then drains the load.
pub fn load(
    cluster: &mut Cluster,
    clients: usize,
    duration: Duration,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<Loaded, BenchError> {
    let mut series = vec![Series::new(); cluster.config().replicas.len()];
    let load = Load::closed(clients, PAYLOAD_BYTES);
    let (ended_early, mut outcomes) =
        under_load(std::slice::from_mut(cluster), load, stop, progress, |monitor| {
            match sample(monitor, duration, &mut series) {
                Ok(()) => Ok(None),
                Err(error @ BenchError::Cluster(ClusterError::Interrupted)) => Err(error),
                // The samples so far are kept.
                Err(error) => {
                    monitor.abort();
                    Ok(Some(error))
                }
            }
        })?;
    Ok(Loaded { outcome: outcomes.remove(0), series, ended_early })
}

/// Samples all processes for `duration`.
fn sample(
    monitor: &mut LoadMonitor<'_>,
    duration: Duration,
    series: &mut [Series],
) -> Result<(), BenchError> {
    let interval = SAMPLE_INTERVAL.min(duration.div_f64(SAMPLES_MIN));
    monitor.begin(duration);
    loop {
        // Always take a sample at the end, however short the run.
        monitor.until((monitor.elapsed() + interval).min(duration))?;
        let elapsed = monitor.elapsed();
        for (samples, usage) in series.iter_mut().zip(current_usage(&monitor.clusters()[0])?) {
            samples.push((elapsed.as_secs_f64(), usage));
        }
        if elapsed >= duration {
            return Ok(());
        }
    }
}

/// Returns each replica's lowest usage in several samples, because a probe of its volume briefly adds a thread and a file.
fn settled_usage(cluster: &Cluster) -> Result<Vec<Usage>, BenchError> {
    let mut lowest = current_usage(cluster)?;
    for _ in 0..8 {
        std::thread::sleep(Duration::from_millis(70));
        for (lowest, now) in lowest.iter_mut().zip(current_usage(cluster)?) {
            lowest.threads = lowest.threads.min(now.threads);
            lowest.descriptors = lowest.descriptors.min(now.descriptors);
        }
    }
    Ok(lowest)
}

/// Returns the current resource usage of each replica.
fn current_usage(cluster: &Cluster) -> Result<Vec<Usage>, BenchError> {
    let read = |id: usize| {
        let usage = cluster.pid(id).map_or_else(|| Err(io::ErrorKind::NotFound.into()), Usage::read);
        usage.map_err(|error| io::Error::new(error.kind(), format!("replica {id}: {error}")))
    };
    (0..cluster.config().replicas.len())
        .map(read)
        .collect::<io::Result<_>>()
        .map_err(BenchError::system("sample a replica's resource usage"))
}
