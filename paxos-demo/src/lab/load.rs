//! The `load` command: runs the [`workload`] against an existing group, local or remote.

mod backend;
pub(crate) mod comparison;
pub mod report;

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use self::report::{LoadReport, Window, counts};
use crate::admin::connect::{self, NamespaceError};
use crate::exit::{EXIT_FAILED, EXIT_USAGE};
use crate::lab::args::LoadArgs;
use crate::lab::bench::plan::{optional, vary};
use crate::lab::bench::plot::COMPLETED_SHARE_MIN;
use crate::lab::bench::progress::Progress;
use crate::lab::bench::table::{format_rounded, format_thousands, table};
use crate::lab::bench::under_load::{POLL_INTERVAL, WARM_UP};
use crate::lab::distinct::distinct;
use crate::lab::error::BenchError;
use crate::lab::host::{REMOTE_FABRIC, host};
use crate::lab::measure::process_cpu;
use crate::lab::report::{Batch, Latency, Report, Run, Setting, round};
use crate::lab::report_files;
use crate::lab::runner::Results;
use crate::lab::stop::Stop;
use crate::lab::workload::{self, Control, LoadError, Phase};
use crate::store::client::{Client, ClientError, open_socket};
use crate::store::session::{Group, random_id};
use crate::store::{Command, Strings};
use electrode_replica::ConfigError;
use electrode_replica::internal::client::{leader, voters};
use electrode_replica::internal::config::KeyFile;
use electrode_replica::internal::config::KeyFileError;

/// The prefix of the generator's keys.
pub const PREFIX: &str = "electrode-load:";
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Keys per cleanup request, few enough to fit one datagram.
const KEYS_PER_DELETE: usize = 24;
/// The gap between runs with `--start-at`, which keeps several generators in step.
const BETWEEN_RUNS: Duration = Duration::from_secs(2);
/// Longest wait for `--start-at`.
const START_DELAY_MAX: Duration = Duration::from_secs(3600);

/// An error of `load`.
#[derive(Debug, thiserror::Error)]
pub enum LoadRunError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    #[error(transparent)]
    Reach(#[from] NamespaceError),
    /// No replica responds.
    #[error(
        "no replica of {} responds. Check that the group is running with this file and that its addresses are reachable from here", .0.display()
    )]
    Silent(PathBuf),
    /// The group has no leader.
    #[error(
        "the group of {config} has no leader. `paxos-demo client --config {config} status` shows which \
         replicas are reachable; add --wait safe to wait for them", config = .0.display()
    )]
    NoLeader(PathBuf),
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    Report(#[from] BenchError),
}

/// Loads a group, or merges the reports of several generators. The exit code indicates whether every request
/// got a correct response.
pub fn run(args: &LoadArgs, stop: &Stop) -> Result<u8, LoadRunError> {
    let unix_time = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let delay = args.start_at.map(|at| Duration::from_secs(at).checked_sub(unix_time()).unwrap_or_default());
    if delay.is_some_and(|delay| delay.is_zero() || delay > START_DELAY_MAX) {
        eprintln!(
            "error: --start-at takes a Unix time within the next hour, in seconds: it is {} now",
            unix_time().as_secs()
        );
        return Ok(EXIT_USAGE);
    }
    let start = delay.map(|delay| Instant::now() + delay);
    let report = if args.join.is_empty() { run_all(args, start, stop)? } else { merge(&args.join)? };
    report
        .windows
        .iter()
        .flat_map(|window| &window.problems)
        .for_each(|problem| eprintln!("wrong: {problem}"));
    if stop.requested() {
        eprintln!("interrupted; no report was written");
        return Ok(EXIT_FAILED);
    }
    let (text, json, errors) =
        (format_report(&report), report.to_json(), Vec::from_iter(failure(&report.report)));
    let plot = args.plot.clone().zip(Some(report.report));
    Ok(Results { text, json, plot, errors, success: None }.publish(args.json.as_deref())?)
}

fn merge(paths: &[PathBuf]) -> Result<LoadReport, BenchError> {
    LoadReport::join(&report_files::read(paths, LoadReport::from_json)?)
        .map_err(|(index, reason)| BenchError::Report { path: paths[index].clone(), reason })
}

fn run_all(args: &LoadArgs, start: Option<Instant>, stop: &Stop) -> Result<LoadReport, LoadRunError> {
    let config = electrode_replica::Group::load_partial(&args.config)?;
    connect::enter_netns(args.netns.as_deref(), &args.config, &config)?;
    let mut client =
        Client::open(Group::with_key_of(&config)?).map_err(BenchError::system("open a socket"))?;
    let mut statuses = client.statuses(STATUS_TIMEOUT).map_err(BenchError::system("query the replicas"))?;
    if statuses.iter().all(Option::is_none) {
        return Err(LoadRunError::Silent(args.config.clone()));
    }
    let leader_status = leader(&statuses).and_then(|leader| statuses[leader.id.index()].as_ref());
    let node = leader_status.ok_or_else(|| LoadRunError::NoLeader(args.config.clone()))?.node.clone();

    let voters = voters(&statuses, config.voters());
    let settings = settings(args, &config, voters.len());
    let plan = (0..usize::from(args.repeat)).flat_map(|repeat| settings.iter().map(move |s| (repeat, *s)));
    let mut progress = Progress::new(usize::from(args.repeat) * settings.len());
    let generator = format!("{:016x}", random_id());
    let duration = Duration::from_secs_f64(args.seconds);
    let (mut runs, mut windows) = (Vec::new(), Vec::new());
    for (number, (repeat, setting)) in (0..).zip(plan) {
        let start = start.map(|start| start + (duration + BETWEEN_RUNS) * number);
        if stop.sleep(start.map_or(Duration::ZERO, |start| start.saturating_duration_since(Instant::now()))) {
            break;
        }
        progress.begin(&setting.to_string());
        let (outcome, mut window) = measure(&mut client, setting, duration, stop, &mut progress)?;
        window.generators.push(generator.clone());
        progress.end(&format!("{} requests/s", format_thousands(outcome.rate())));
        windows.push(window);
        let mut run = Run { setting, repeat, ..Run::of(&outcome, &node, &config) };
        // A replica detects a bypassed fast path only under load. A failed query counts as no response, so
        // that the measurements are not lost.
        let after = client.statuses(STATUS_TIMEOUT).unwrap_or_default();
        for warning in backend::check(&mut run, &voters, [&statuses, &after]) {
            progress.note(&format!("warning: {warning}"));
        }
        statuses = after;
        runs.push(run);
    }
    let host = host(runs.iter().map(|run| (run.hook.as_str(), REMOTE_FABRIC)));
    Ok(LoadReport { report: Report::new(host, runs), windows })
}

/// Returns every combination of the options, completed from the group's configuration.
fn settings(args: &LoadArgs, config: &electrode_replica::Group, replicas: usize) -> Vec<Setting> {
    let base = Setting {
        replicas,
        batch: Batch(config.batching),
        durability: config.durability,
        authentication: config.key_file.is_some(),
        encryption: (config.client_key_file.iter().flat_map(|file| KeyFile::load(file)))
            .any(|file| file.keys().any_encrypts()),
        log_slots: config.log_slots,
        mtu: super::report::non_default_mtu(config.mtu),
        no_leases: !config.read_leases,
        no_kernel_reads: !config.kernel_reads,
        two_threads: config.leader_threads > 1,
        // `--no-gso`: clients send each request in its own packet.
        no_gso: args.no_gso,
        ..Setting::default()
    };
    let settings = vary(vec![base], &args.clients, |s, clients| s.clients = clients);
    let settings = vary(settings, &optional(&args.rate), |s, rate| s.rate_rps = rate);
    let settings = vary(settings, &optional(&args.reads), |s, reads| s.reads = reads);
    distinct(vary(settings, &args.payload_bytes, |s, bytes| s.payload_bytes = bytes))
}

/// Executes one run and then deletes its keys. A stop request ends the run early.
fn measure(
    client: &mut Client,
    setting: Setting,
    duration: Duration,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<(workload::Outcome, Window), LoadRunError> {
    let control = Control::with_prefix(PREFIX);
    let group = client.group().clone();
    let socket = open_socket(&group).map_err(BenchError::system("open a socket"))?;
    let cpu = || process_cpu(std::process::id()).map_err(BenchError::system("read this process's CPU time"));
    let (outcome, wall_start, cpu) = std::thread::scope(|scope| {
        let generator = scope.spawn(|| workload::run(socket, &group, setting.load(), &control));
        stop.sleep(WARM_UP);
        let (before, wall_start, started) = (cpu(), SystemTime::now(), Instant::now());
        control.enter(Phase::Measure);
        let completed_before = control.answered();
        while started.elapsed() < duration && !stop.requested() && !generator.is_finished() {
            stop.sleep(POLL_INTERVAL.min(duration.saturating_sub(started.elapsed())));
            let (elapsed, completed) =
                (started.elapsed().as_secs_f64(), control.answered() - completed_before);
            progress.update(elapsed / duration.as_secs_f64(), completed as f64 / elapsed);
        }
        let after = cpu();
        control.enter(Phase::Drain);
        let outcome = generator.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        (outcome, wall_start, before.and_then(|before| Ok(after?.since(before).total())))
    });
    let removed = delete_keys(client, &control.keys());
    let mut outcome = outcome?;
    if let Err(error) = removed {
        outcome.errors += 1;
        outcome.error_samples.push(format!("keys with the prefix {PREFIX} may remain: {error}"));
    }
    let window = Window {
        generators: Vec::new(),
        began_ms: wall_start.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64),
        generator_cpu: round(cpu?.as_secs_f64() / outcome.seconds.max(0.001), 2),
        problems: std::mem::take(&mut outcome.error_samples),
        latency_ns: counts(&outcome.latency),
    };
    Ok((outcome, window))
}

fn delete_keys(client: &mut Client, keys: &[Vec<u8>]) -> Result<(), ClientError> {
    for chunk in keys.chunks(KEYS_PER_DELETE) {
        let (names, mut command) = (chunk.iter().map(Vec::as_slice).collect::<Vec<_>>(), Vec::new());
        Command::DelMany { keys: Strings::new(&names) }.encode(&mut command)?;
        client.request(&command)?;
    }
    Ok(())
}

/// Formats the common parameters and one row per run.
fn format_report(LoadReport { report, windows }: &LoadReport) -> String {
    let header = [
        "clients",
        "bytes",
        "reads %",
        "requests/s",
        "p50 us",
        "p99 us",
        "p99.9 us",
        "max us",
        "retries",
        "errors",
        "generator CPU",
    ];
    let row = |(run, window): (&Run, &Window)| {
        let Setting { clients, rate_rps, payload_bytes, reads, .. } = run.setting;
        let Latency { p50, p99, p999, max, .. } = run.latency_us;
        let rate = rate_rps.map(|rate| format!(" at {rate}/s")).unwrap_or_default();
        let mut row = vec![format!("{clients}{rate}"), payload_bytes.to_string()];
        row.extend([
            reads.map_or("usual".to_owned(), |percent| percent.to_string()),
            format_thousands(run.throughput_rps),
        ]);
        row.extend([p50, p99, p999, max].map(format_rounded));
        row.extend([run.retries, run.errors].map(|count| count.to_string()));
        row.push(format!("{:.0} %", window.generator_cpu * 100.0));
        row
    };
    let rows = table(header, 0, report.runs.iter().zip(windows).map(row).collect());
    let Some((run, window)) = report.runs.iter().zip(windows).next() else { return rows.to_string() };
    let Setting { replicas, batch, durability, authentication, .. } = run.setting;
    let backend = distinct(report.runs.iter().map(|run| run.backend.as_str())).join(" and ");
    let auth = if authentication { ", authenticated" } else { "" };
    let generators = match window.generators.len() {
        1 => String::new(),
        count => format!("; {count} generators, CPU of the busiest"),
    };
    format!(
        "{replicas} replicas over {backend}, batch {batch}, durability {durability}{auth}{generators}\n{rows}"
    )
}

/// Returns an error message if a response was wrong or the group did not keep up.
fn failure(report: &Report) -> Option<String> {
    if report.errors() > 0 {
        return Some(format!("{} responses were wrong or missing (see above)", report.errors()));
    }
    report.runs.iter().find_map(|run| {
        let rate = run.setting.rate_rps.map(f64::from);
        // Allow for one request that completes just after the window ends.
        let expected = rate.map_or(1.0, |rate| COMPLETED_SHARE_MIN * rate * run.seconds - 1.0);
        // A generator that gets no CPU time during the window measures nothing.
        if run.requests as f64 >= expected && run.seconds > 0.0 {
            return None;
        }
        let Some(rate) = rate.filter(|_| run.requests > 0) else {
            return Some(format!("no request completed in a measurement window ({})", run.setting));
        };
        Some(format!(
            "{} requests/s arrived but only {} completed, so latencies reflect a growing queue: lower --rate, \
             or raise concurrency with --clients ({})",
            format_thousands(rate),
            format_thousands(run.throughput_rps),
            run.setting
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_that_the_generator_missed_is_a_failure() {
        let run = Run { setting: Setting { rate_rps: Some(1000), ..Setting::default() }, ..Run::default() };
        let message = failure(&Report::new(host([("", "network")].into_iter()), vec![run]));
        assert!(message.unwrap().starts_with("no request completed"));
    }
}
