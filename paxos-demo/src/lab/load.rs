//! `paxos-demo load`: a group that runs already, wherever it is, under the load of [`workload`].

pub mod report;

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use self::report::{LoadReport, Window, counts};
use crate::cli::reach::{self, ReachError};
use crate::cli::stop::Stop;
use crate::cli::{EXIT_FAILED, EXIT_USAGE, LoadArgs};
use crate::lab::bench::plan::{distinct, optional, vary};
use crate::lab::bench::plot::KEEPS_UP;
use crate::lab::bench::progress::Progress;
use crate::lab::bench::table::{grouped, short, table};
use crate::lab::bench::under_load::{GLANCE, WARM_UP};
use crate::lab::bench::{self, BenchError};
use crate::lab::measure::process_cpu;
use crate::lab::report::{Batch, Latency, Report, Run, Setting, round};
use crate::lab::runner::Results;
use crate::lab::workload::{self, Control, LoadError, Phase};
use crate::store::client::{Client, ClientError, open_socket};
use crate::store::session::{Group, random_id};
use crate::store::{Command, Strings};
use electrode_replica::node::config::{ClusterConfig, ConfigError};
use electrode_replica::node::key_file::KeyFileError;
use electrode_replica::node::status_client::{leader, voters};

/// How the keys begin that it writes.
pub const PREFIX: &str = "electrode-load:";
/// How long each replica has to say how it is.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Keys that one request removes; their names fit a datagram.
const REMOVED_AT_ONCE: usize = 24;
/// From the end of a window to the begin of the next run, where several generators keep time.
const BETWEEN_RUNS: Duration = Duration::from_secs(2);
/// Longest wait for `--start-at`.
const AHEAD_MAX: Duration = Duration::from_secs(3600);

/// Why a group was not loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadRunError {
    /// The configuration.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The clients' key.
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    /// Its network.
    #[error(transparent)]
    Reach(#[from] ReachError),
    /// Nobody is there.
    #[error(
        "no replica of {} responds. Check that the group is running with this file and that its addresses are reachable from here", .0.display()
    )]
    Silent(PathBuf),
    /// Nobody serves.
    #[error(
        "the group of {config} has no leader. `paxos-demo client --config {config} status` shows which \
         replicas are reachable; add --wait safe to wait for them", config = .0.display()
    )]
    NoLeader(PathBuf),
    /// The generator failed.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// A report cannot be read, joined, written or drawn.
    #[error(transparent)]
    Report(#[from] BenchError),
}

/// Loads a group, or joins what several did; the exit code tells whether all was answered, and right.
pub fn run(args: &LoadArgs, stop: &Stop) -> Result<u8, LoadRunError> {
    let since_1970 = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let ahead = args.start_at.map(|at| Duration::from_secs(at).checked_sub(since_1970()).unwrap_or_default());
    if ahead.is_some_and(|ahead| ahead.is_zero() || ahead > AHEAD_MAX) {
        eprintln!(
            "error: --start-at takes a Unix time within the next hour, in seconds: it is {} now",
            since_1970().as_secs()
        );
        return Ok(EXIT_USAGE);
    }
    let start = ahead.map(|ahead| Instant::now() + ahead);
    let report = if args.join.is_empty() { drive(args, start, stop)? } else { join(&args.join)? };
    report
        .windows
        .iter()
        .flat_map(|window| &window.problems)
        .for_each(|problem| eprintln!("wrong: {problem}"));
    if stop.requested() {
        eprintln!("interrupted; no report was written");
        return Ok(EXIT_FAILED);
    }
    let (text, json, errors) = (show(&report), report.to_json(), Vec::from_iter(fault(&report.report)));
    let plot = args.plot.clone().zip(Some(report.report));
    Ok(Results { text, json, plot, errors, success: None }.publish(args.json.as_deref())?)
}

fn join(paths: &[PathBuf]) -> Result<LoadReport, BenchError> {
    LoadReport::join(&bench::read_reports(paths, LoadReport::from_json)?)
        .map_err(|(part, reason)| BenchError::Report { path: paths[part].clone(), reason })
}

/// Makes all runs, one after the other.
fn drive(args: &LoadArgs, start: Option<Instant>, stop: &Stop) -> Result<LoadReport, LoadRunError> {
    let config = ClusterConfig::load(&args.config)?;
    reach::enter(args.netns.as_deref(), &args.config, &config)?;
    let mut client =
        Client::open(Group::with_key_of(&config)?).map_err(BenchError::system("open a socket"))?;
    let statuses = client.statuses(ANSWER_TIMEOUT).map_err(BenchError::system("query the replicas"))?;
    if statuses.iter().all(Option::is_none) {
        return Err(LoadRunError::Silent(args.config.clone()));
    }
    let leads = leader(&statuses).and_then(|leader| statuses[leader.id.index()].as_ref());
    let node = &leads.ok_or_else(|| LoadRunError::NoLeader(args.config.clone()))?.node;

    let settings = settings(args, &config, voters(&statuses, config.voters()).len());
    let plan = (0..usize::from(args.repeat)).flat_map(|repeat| settings.iter().map(move |s| (repeat, *s)));
    let mut progress = Progress::new(usize::from(args.repeat) * settings.len());
    let generator = format!("{:016x}", random_id());
    let length = Duration::from_secs_f64(args.seconds);
    let (mut runs, mut windows) = (Vec::new(), Vec::new());
    for (number, (repeat, setting)) in (0..).zip(plan) {
        let start = start.map(|start| start + (length + BETWEEN_RUNS) * number);
        if stop.sleep(start.map_or(Duration::ZERO, |start| start.saturating_duration_since(Instant::now()))) {
            break;
        }
        progress.begin(&setting.to_string());
        let (outcome, mut window) = measure(&mut client, setting, length, stop, &mut progress)?;
        window.generators.push(generator.clone());
        progress.end(&format!("{} requests/s", grouped(outcome.rate())));
        windows.push(window);
        runs.push(Run { setting, repeat, ..Run::of(&outcome, node, config.offloads) });
    }
    let host = bench::host(runs.iter().map(|run| (run.hook.as_str(), "network")));
    Ok(LoadReport { report: Report::new(host, runs), windows })
}

/// Every combination of what the flags list, of a group that is as it is.
fn settings(args: &LoadArgs, config: &ClusterConfig, replicas: usize) -> Vec<Setting> {
    let group = Setting {
        replicas,
        batch: Batch(config.batching),
        durability: config.durability,
        authentication: config.key_file.is_some(),
        log_slots: config.log_slots,
        mtu: super::report::jumbo(config.mtu),
        no_leases: !config.read_leases,
        no_kernel_reads: !config.kernel_reads,
        two_threads: config.leader_threads > 1,
        apart: args.apart,
        ..Setting::default()
    };
    let settings = vary(vec![group], &args.clients, |s, clients| s.clients = clients);
    let settings = vary(settings, &optional(&args.rate), |s, rate| s.rate_rps = rate);
    let settings = vary(settings, &optional(&args.reads), |s, reads| s.reads = reads);
    distinct(vary(settings, &args.payload_bytes, |s, bytes| s.payload_bytes = bytes))
}

/// One run, whose keys are removed in the end. It is shorter if the user does not want it any more.
fn measure(
    client: &mut Client,
    setting: Setting,
    length: Duration,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<(workload::Outcome, Window), LoadRunError> {
    let control = Control::with_prefix(PREFIX);
    let group = client.group().clone();
    let socket = open_socket(&group).map_err(BenchError::system("open a socket"))?;
    let cpu = || process_cpu(std::process::id()).map_err(BenchError::system("read this process's CPU time"));
    let (outcome, began, cpu) = std::thread::scope(|scope| {
        let generator = scope.spawn(|| workload::run(socket, &group, setting.load(), &control));
        stop.sleep(WARM_UP);
        let (before, began, begin) = (cpu(), SystemTime::now(), Instant::now());
        control.enter(Phase::Measure);
        let answered = control.answered();
        while begin.elapsed() < length && !stop.requested() && !generator.is_finished() {
            stop.sleep(GLANCE.min(length.saturating_sub(begin.elapsed())));
            let (passed, so_far) = (begin.elapsed().as_secs_f64(), control.answered() - answered);
            progress.moved(passed / length.as_secs_f64(), so_far as f64 / passed);
        }
        let after = cpu();
        control.enter(Phase::Drain);
        let outcome = generator.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        (outcome, began, before.and_then(|before| Ok(after?.since(before).total())))
    });
    let removed = remove(client, &control.keys());
    let mut outcome = outcome?;
    if let Err(error) = removed {
        outcome.errors += 1;
        outcome.error_samples.push(format!("keys with the prefix {PREFIX} may remain: {error}"));
    }
    let window = Window {
        generators: Vec::new(),
        began_ms: began.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64),
        generator_cpu: round(cpu?.as_secs_f64() / outcome.seconds.max(0.001), 2),
        problems: std::mem::take(&mut outcome.error_samples),
        latency_ns: counts(&outcome.latency),
    };
    Ok((outcome, window))
}

fn remove(client: &mut Client, keys: &[Vec<u8>]) -> Result<(), ClientError> {
    for some in keys.chunks(REMOVED_AT_ONCE) {
        let (names, mut command) = (some.iter().map(Vec::as_slice).collect::<Vec<_>>(), Vec::new());
        Command::DelMany { keys: Strings::new(&names) }.encode(&mut command)?;
        client.request(&command)?;
    }
    Ok(())
}

/// What all runs have in common, and a row for each.
fn show(LoadReport { report, windows }: &LoadReport) -> String {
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
            grouped(run.throughput_rps),
        ]);
        row.extend([p50, p99, p999, max].map(short));
        row.extend([run.retries, run.errors].map(|count| count.to_string()));
        row.push(format!("{:.0} %", window.generator_cpu * 100.0));
        row
    };
    let rows = table(header, 0, report.runs.iter().zip(windows).map(row).collect());
    let Some((run, window)) = report.runs.iter().zip(windows).next() else { return rows.to_string() };
    let Setting { replicas, batch, durability, authentication, .. } = run.setting;
    let (backend, keys) = (&run.backend, if authentication { ", authenticated" } else { "" });
    let generators = match window.generators.len() {
        1 => String::new(),
        count => format!("; {count} generators, CPU of the busiest"),
    };
    format!(
        "{replicas} replicas over {backend}, batch {batch}, durability {durability}{keys}{generators}\n{rows}"
    )
}

/// What was not as it should be.
fn fault(report: &Report) -> Option<String> {
    if report.errors() > 0 {
        return Some(format!("{} responses were wrong or missing (see above)", report.errors()));
    }
    report.runs.iter().find_map(|run| {
        let rate = run.setting.rate_rps.map(f64::from);
        // One request may just miss the window.
        let due = rate.map_or(1.0, |rate| KEEPS_UP * rate * run.seconds - 1.0);
        if run.requests as f64 >= due {
            return None;
        }
        let Some(rate) = rate.filter(|_| run.requests > 0) else {
            return Some(format!("no request completed in a measurement window ({})", run.setting));
        };
        Some(format!(
            "{} requests/s arrived but only {} completed, so latencies reflect a growing queue: lower --rate, \
             or raise concurrency with --clients ({})",
            grouped(rate),
            grouped(run.throughput_rps),
            run.setting
        ))
    })
}
