//! The `simulate` command: runs seeds in parallel and reports the first violation.

use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};

use super::seeds::run_seed;
use crate::exit::{EXIT_DONE, EXIT_FAILED, EXIT_USAGE};
use electrode_replica::Durability;
use electrode_replica::internal::core::{PlantedBug, UnknownPlantedBug};
use electrode_replica::internal::simulate::{
    Case, Coverage, Outcome, PLANT_HINT, Programs, Setting, operator, panic_message,
};

type RunSeed = fn(u64, &Setting) -> Outcome;

/// Lines of the trace that are shown with a violation.
const TRACE_LINES: usize = 60;
/// The progress bar appears only after this delay.
const PROGRESS_AFTER: Duration = Duration::from_secs(2);

/// Options of `simulate`.
#[derive(Clone, Debug, Args)]
pub struct SimulateArgs {
    /// Number of seeds to run.
    #[arg(long, default_value_t = 2000, value_name = "N")]
    pub seeds: u64,
    /// First seed.
    #[arg(long, value_name = "S")]
    pub seed: Option<u64>,
    /// Inject a known bug; `list` prints their names.
    #[arg(long, value_name = "BUG")]
    pub plant: Option<String>,
    /// Replicas per group [default: 3 or 5, chosen by the seed].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=9))]
    pub replicas: Option<u8>,
    /// Durability mode [default: chosen by the seed].
    #[arg(long, value_enum)]
    pub durability: Option<Durability>,
    /// Maximum duration of fault injection, in virtual milliseconds; each seed chooses 1 to 6 seconds.
    #[arg(long, value_name = "MS")]
    pub faults_ms: Option<u64>,
    /// How kernel programs run.
    #[arg(long, value_enum, default_value_t)]
    pub fast_path: Programs,
    /// Show the whole trace of a violation, or of a single seed.
    #[arg(long)]
    pub trace: bool,
    /// Seeds to run in parallel [default: the number of CPUs].
    #[arg(long, value_name = "N")]
    pub threads: Option<usize>,
    /// Simulate an operator, who grows a group of 1 to 3 initial voters (or --replicas), replaces and restores its
    /// disks, and recovers it
    #[arg(long, conflicts_with_all = ["fast_path", "faults_ms"])]
    pub operator: bool,
}

/// An error that prevents a simulation from starting.
#[derive(Debug, thiserror::Error)]
pub enum SimulateError {
    #[error(transparent)]
    Plant(#[from] UnknownPlantedBug),
    /// The injected bug exists only in the Rust model of the eBPF programs, not in their bytecode.
    #[error("{0} is planted in the model of the kernel programs, so it cannot run with bytecode")]
    Modelled(PlantedBug),
    #[error(transparent)]
    Programs(#[from] electrode::Error),
}

/// Runs the command. The exit code indicates whether an invariant was violated.
pub fn simulate(args: &SimulateArgs) -> Result<u8, SimulateError> {
    if args.operator && args.durability == Some(Durability::Memory) {
        eprintln!("error: --operator needs durability process or disk");
        return Ok(EXIT_USAGE);
    }
    let (run_seed, command): (RunSeed, _) =
        if args.operator { (operator::run_seed, "simulate --operator") } else { (run_seed, "simulate") };
    let mut setting = Setting {
        replicas: args.replicas.map(usize::from),
        durability: args.durability,
        programs: args.fast_path,
        faults_ms: args.faults_ms,
        ..Setting::default()
    };
    match args.plant.as_deref() {
        Some("list") => {
            list_bugs();
            return Ok(EXIT_DONE);
        }
        Some(name) => match name.parse::<PlantedBug>() {
            Ok(bug) => setting.plants = bug.into(),
            Err(error) => {
                eprintln!("error: {error}; {PLANT_HINT}");
                return Ok(EXIT_USAGE);
            }
        },
        None => {}
    }
    if matches!(args.fast_path, Programs::Bytecode | Programs::Compare) {
        electrode::internal::simulation::kernel_programs()?;
        if let Some(bug) = PlantedBug::ALL.iter().find(|bug| setting.plants.has(**bug) && bug.is_modelled()) {
            return Err(SimulateError::Modelled(*bug));
        }
    }
    let started = Instant::now();
    let first = args.seed.unwrap_or(0);
    let summary = run_seeds(run_seed, first, args.seeds, &setting, args.threads);
    let seconds = started.elapsed().as_secs_f64();
    println!(
        "{} seeds starting at {first} in {seconds:.1} s: {} ops committed, {} requests completed, {:.0} s of virtual time",
        summary.seeds,
        summary.ops,
        summary.responses,
        summary.virtual_ns as f64 / 1e9
    );
    let [incarnations, views, installs, snapshots, replayed, voter_changes] = [
        Case::ProcessStart,
        Case::View,
        Case::LogInstall,
        Case::SnapshotInstall,
        Case::Replay,
        Case::VoterChange,
    ]
    .map(|case| summary.coverage[case]);
    if args.operator {
        println!("{incarnations} incarnations, {views} views started, {voter_changes} membership changes");
    } else {
        println!(
            "{incarnations} incarnations, {views} views started, {installs} logs installed, {snapshots} of them from a \
         snapshot, {replayed} frames of earlier incarnations replayed, {voter_changes} membership changes"
        );
    }
    match summary.violation {
        None if args.trace && args.seeds == 1 => {
            let outcome = run_seed(first, &Setting { trace: true, ..setting });
            outcome.lines.iter().for_each(|line| println!("{line}"));
            Ok(EXIT_DONE)
        }
        None => {
            println!("no invariant was violated");
            Ok(EXIT_DONE)
        }
        Some(outcome) => {
            report(run_seed, command, &outcome, args, &setting);
            Ok(EXIT_FAILED)
        }
    }
}

fn list_bugs() {
    for bug in PlantedBug::ALL {
        println!("{:<4} {:<4} {}", bug.name(), bug.rule(), bug.describe());
    }
}

/// Reruns a failed seed with tracing, and prints the trace and the command that reproduces it.
fn report(run_seed: RunSeed, command: &str, outcome: &Outcome, args: &SimulateArgs, setting: &Setting) {
    let rerun = run_seed(outcome.seed, &Setting { trace: true, ..*setting });
    let skip = if args.trace { 0 } else { rerun.lines.len().saturating_sub(TRACE_LINES) };
    if skip > 0 {
        println!("... {skip} earlier lines; --trace shows them");
    }
    rerun.lines.iter().skip(skip).for_each(|line| println!("{line}"));
    if rerun.trace_hash != outcome.trace_hash {
        println!("the rerun differed: the simulator is not deterministic");
    }
    if let Some(violation) = &outcome.violation {
        println!("seed {}: {violation}", outcome.seed);
    }
    let fast_path = args.fast_path.to_possible_value().filter(|_| args.fast_path != Programs::Stepped);
    let mut rerun = format!("paxos-demo {command} --seeds 1 --seed {} --trace", outcome.seed);
    for (flag, value) in [
        ("--plant", args.plant.clone()),
        ("--replicas", args.replicas.map(|n| n.to_string())),
        ("--durability", args.durability.map(|d| d.to_string())),
        ("--faults-ms", args.faults_ms.map(|ms| ms.to_string())),
        ("--fast-path", fast_path.map(|value| value.get_name().to_owned())),
    ] {
        if let Some(value) = value {
            rerun.push_str(&format!(" {flag} {value}"));
        }
    }
    println!("reproduce with: {rerun}");
}

/// The totals over many seeds.
#[derive(Debug, Default)]
pub(super) struct Summary {
    pub seeds: u64,
    pub ops: u64,
    pub responses: u64,
    pub coverage: Coverage,
    pub virtual_ns: u64,
    /// The outcome of the lowest failing seed.
    pub violation: Option<Outcome>,
}

/// Runs seeds in parallel until one violates an invariant.
pub(super) fn run_seeds(
    run_seed: RunSeed,
    first: u64,
    seeds: u64,
    setting: &Setting,
    threads: Option<usize>,
) -> Summary {
    let threads = threads.or_else(|| thread::available_parallelism().ok().map(NonZero::get)).unwrap_or(1);
    let next = AtomicU64::new(first);
    let end = first.saturating_add(seeds);
    let stop_at = AtomicU64::new(end);
    let (sender, outcomes) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            let sender = sender.clone();
            scope.spawn(|| {
                let sender = sender;
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    // Seeds below a failed one still run, so that the lowest failure is reported.
                    if seed >= stop_at.load(Ordering::Relaxed) {
                        return;
                    }
                    let outcome =
                        catch_unwind(AssertUnwindSafe(|| run_seed(seed, setting))).unwrap_or_else(|panic| {
                            eprintln!("seed {seed}: internal simulator error: {}", panic_message(&*panic));
                            stop_at.fetch_min(seed, Ordering::Relaxed);
                            resume_unwind(panic)
                        });
                    if outcome.violation.is_some() {
                        stop_at.fetch_min(seed, Ordering::Relaxed);
                    }
                    if sender.send(outcome).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        collect(&outcomes, seeds)
    })
}

fn collect(outcomes: &mpsc::Receiver<Outcome>, seeds: u64) -> Summary {
    let started = Instant::now();
    let bar = ProgressBar::hidden();
    bar.set_length(seeds);
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} seeds, {per_sec}, {eta} left");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    let mut shown = false;
    let mut summary = Summary::default();
    for outcome in outcomes {
        if !shown && started.elapsed() > PROGRESS_AFTER {
            shown = true;
            bar.set_draw_target(indicatif::ProgressDrawTarget::stderr());
        }
        bar.inc(1);
        summary.seeds += 1;
        summary.ops += outcome.ops;
        summary.responses += outcome.answers;
        summary.coverage += outcome.coverage;
        summary.virtual_ns += outcome.virtual_ns;
        let lower = summary.violation.as_ref().is_none_or(|known| outcome.seed < known.seed);
        if outcome.violation.is_some() && lower {
            summary.violation = Some(outcome);
        }
    }
    bar.finish_and_clear();
    summary
}
