//! `paxos-demo bench`: backends side by side on this machine.
//!
//! A fresh group for every run. Within one repeat of one setting the backends run back to back, in turning
//! order, so that a slow minute of the machine hits both sides of a ratio ([`crate::lab::report`]).

pub mod disk;
pub(crate) mod plan;
pub mod plot;
pub mod progress;
pub mod run;
pub mod table;
pub mod traffic;
pub mod under_load;
mod verdict;

use std::io;
use std::path::{Path, PathBuf};

use serde_json::json;

use self::disk::RawDisk;
use self::progress::Progress;
use self::run::{Measured, RunSpec};
use self::traffic::Traffic;
pub(super) use self::verdict::results;
pub use self::verdict::verdict;
use crate::cli::stop::Stop;
use crate::cli::testbed::Testbed;
use crate::cli::{BackendChoice, BenchArgs, EXIT_DONE, EXIT_USAGE, LinkArgs, PlotArgs};
use crate::lab::cluster::ClusterError;
use crate::lab::measure;
use crate::lab::report::{Host, Report};
use crate::lab::runner::{self, Results};
use crate::lab::workload::LoadError;
use crate::store::VALUE_BYTES_MAX;
use electrode_replica::node::config::Durability;

/// Why a comparison was not made.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    /// A group did not run.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// One of several groups did not run.
    #[error("group {group}: {source}")]
    InGroup {
        /// Its number, from 1.
        group: usize,
        /// Why.
        source: ClusterError,
    },
    /// The load generator failed.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// Another backend than the one asked for runs.
    #[error("the {asked} backend was requested, but replica {id} runs {got}: {reason}")]
    WrongBackend {
        /// Asked for.
        asked: BackendChoice,
        /// The replica.
        id: usize,
        /// What it runs.
        got: String,
        /// What it says about that.
        reason: String,
    },
    /// A file cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A file cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A file is no report.
    #[error("{}: {reason}", path.display())]
    Report {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The reports are not of one series of runs.
    #[error("these reports cannot be plotted together: {reason}; plot each series separately")]
    Apart {
        /// What differs.
        reason: String,
    },
    /// A picture cannot be drawn.
    #[error("cannot plot {}: {reason}", path.display())]
    Draw {
        /// The file.
        path: PathBuf,
        /// What the library said.
        reason: String,
    },
    /// The system refused something.
    #[error("cannot {action}: {source}")]
    System {
        /// What was tried.
        action: &'static str,
        /// What the system said.
        source: io::Error,
    },
}

impl BenchError {
    pub(super) fn system(action: &'static str) -> impl Fn(io::Error) -> Self {
        move |source| Self::System { action, source }
    }
}

/// Runs the comparison; the exit code tells whether every answer was right.
pub fn run(args: &BenchArgs, stop: &Stop) -> Result<u8, BenchError> {
    run_on(args, &Testbed::default(), stop)
}

pub(crate) fn run_on(args: &BenchArgs, testbed: &Testbed, stop: &Stop) -> Result<u8, BenchError> {
    if let Some(reason) = wrong_use(args) {
        eprintln!("error: {reason}");
        return Ok(EXIT_USAGE);
    }
    let mut plan = plan::plan(args);
    plan.iter_mut().for_each(|spec| spec.program.clone_from(&testbed.program));
    runner::run(plan.len(), args.json.as_deref(), |progress| {
        let (measured, traffic) = run_all_on(&plan, &testbed.links, stop, progress)?;
        let writers = args.replicas.iter().max().filter(|_| args.durability.contains(&Durability::Disk));
        let disk = writers.map(|writers| RawDisk::measure(*writers, args.seconds)).transpose()?;
        let titled: Vec<_> = plan.iter().map(RunSpec::title).zip(traffic.iter().copied()).collect();
        let report = report(&measured);
        let mut results = results(&report, &measured);
        results
            .errors
            .extend(args.at_least.and_then(|floor| verdict::below(&report, floor, args.repeat.into())));
        Ok(Results {
            text: format!("{}\n{}", table::comparison(&report), appendix(&titled, &testbed.links, disk)),
            json: report.to_json_with(&json_fields(&traffic, testbed, disk)),
            plot: args.plot.clone().zip(Some(report)),
            ..results
        })
    })
}

/// The byte figures of the runs, followed by the links and the disk on which they ran.
pub(super) fn appendix(runs: &[(String, Traffic)], links: &LinkArgs, disk: Option<RawDisk>) -> String {
    let mut lines = vec![traffic::summary(runs).to_string()];
    lines.extend(links.is_emulated().then(|| links.to_string()));
    lines.extend(disk.map(|disk| disk.to_string()));
    lines.join("\n")
}

/// The same for a JSON report, whose released type cannot gain fields. `traffic` has one entry per run.
pub(super) fn json_fields(
    traffic: &[Traffic],
    testbed: &Testbed,
    disk: Option<RawDisk>,
) -> [(&'static str, serde_json::Value); 4] {
    let program = testbed.program.as_deref().map(Path::to_string_lossy);
    [
        ("program", json!(program)),
        ("links", json!(testbed.links)),
        ("raw_disk", json!(disk)),
        ("traffic", json!(traffic)),
    ]
}

/// Draws reports that were written before.
pub fn draw(args: &PlotArgs) -> Result<u8, BenchError> {
    let reports = read_reports(&args.reports, Report::from_json)?;
    show(&plot::draw(&reports, &args.out)?);
    Ok(EXIT_DONE)
}

pub(super) fn read_reports<R>(
    paths: &[PathBuf],
    parse: fn(&str) -> Result<R, String>,
) -> Result<Vec<R>, BenchError> {
    let read = |path: &PathBuf| {
        let text = std::fs::read_to_string(path)
            .map_err(|source| BenchError::Read { path: path.clone(), source })?;
        parse(&text).map_err(|reason| BenchError::Report { path: path.clone(), reason })
    };
    paths.iter().map(read).collect()
}

/// Names the files of pictures.
pub(crate) fn show(pictures: &[PathBuf]) {
    if pictures.is_empty() {
        eprintln!(
            "these runs vary no parameter that can be plotted: replicas, clients, rate, payload, slots, offloads, authentication, durability"
        );
    }
    pictures.iter().for_each(|path| println!("{}", path.display()));
}

/// What the flags ask for but cannot be.
fn wrong_use(args: &BenchArgs) -> Option<String> {
    if args.backends.contains(&BackendChoice::Auto) {
        return Some("--backends auto: name the backends to compare".to_owned());
    }
    if args.at_least.is_some() && args.each_offload {
        return Some("--at-least applies to ebpf as a whole: omit --each-offload".to_owned());
    }
    let too_long = args.payload_bytes.iter().find(|bytes| **bytes > VALUE_BYTES_MAX)?;
    Some(format!("--payload-bytes {too_long}: a value has at most {VALUE_BYTES_MAX} bytes"))
}

/// Makes the runs one after the other; stops at the first that cannot be made.
pub fn run_all(plan: &[RunSpec], stop: &Stop, progress: &mut Progress) -> Result<Vec<Measured>, BenchError> {
    Ok(run_all_on(plan, &LinkArgs::default(), stop, progress)?.0)
}

fn run_all_on(
    plan: &[RunSpec],
    links: &LinkArgs,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<(Vec<Measured>, Vec<Traffic>), BenchError> {
    plan.iter()
        .map(|spec| {
            progress.begin(&spec.title());
            let (measured, traffic) = run::measure_on(spec, links, stop, progress)?;
            progress.end(&table::one_line(&measured.run));
            for problem in &measured.problems {
                progress.note(&format!("    wrong: {problem}"));
            }
            Ok((measured, traffic))
        })
        .collect()
}

/// The report of these runs.
pub fn report(measured: &[Measured]) -> Report {
    let host = host(measured.iter().map(|m| (m.run.hook.as_str(), m.fabric)));
    Report::new(host, measured.iter().map(|m| m.run.clone()).collect())
}

/// This machine, of whose runs each had a hook, empty without eBPF, and a fabric.
pub(crate) fn host<'r>(mut runs: impl Iterator<Item = (&'r str, &'r str)> + Clone) -> Host {
    Host {
        kernel: measure::kernel_release(),
        cpus: measure::cpus(),
        fabric: runs.clone().next().map_or("", |(_, fabric)| fabric).to_owned(),
        hook: runs.find(|(hook, _)| !hook.is_empty()).map_or("", |(hook, _)| hook).to_owned(),
        commit: commit(),
    }
}

/// Writes the report.
pub fn write_json(report: &Report, path: &Path) -> Result<(), BenchError> {
    runner::write(path, &report.to_json())
}

/// Names the commit that is measured; `scripts/bench` sets it before it builds.
const COMMIT_VARIABLE: &str = "ELECTRODE_COMMIT";

/// The commit that is measured: what `ELECTRODE_COMMIT` says, for the source tree may change while a series of
/// comparisons runs; without it that of the tree that was built, if it is still there.
pub fn commit() -> String {
    said_or(std::env::var(COMMIT_VARIABLE).ok(), commit_of_tree)
}

fn said_or(said: Option<String>, tree: impl FnOnce() -> String) -> String {
    said.filter(|commit| !commit.is_empty()).unwrap_or_else(tree)
}

fn commit_of_tree() -> String {
    let git = |arguments: &[&str]| {
        let output = std::process::Command::new("git")
            .args(["-C", env!("CARGO_MANIFEST_DIR")])
            .args(arguments)
            .output()
            .ok()
            .filter(|output| output.status.success())?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let Some(commit) = git(&["rev-parse", "--short", "HEAD"]) else { return String::new() };
    // Reports that are written meanwhile are no change of what is measured.
    let tree =
        ["status", "--porcelain", "--untracked-files=no", "--", ":(top)", ":(top,exclude)bench/results"];
    let changed = git(&tree).is_some_and(|text| !text.is_empty());
    if changed { format!("{commit}-dirty") } else { commit }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::cli::{Cli, Command};
    use clap::Parser;

    pub fn args(line: &str) -> BenchArgs {
        let words = ["paxos-demo", "bench"].into_iter().chain(line.split_whitespace());
        match Cli::try_parse_from(words).unwrap_or_else(|error| panic!("{error}")).command {
            Command::Bench(args) => args,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_commit_that_is_said_counts_more_than_that_of_the_tree() {
        let of = |said: Option<&str>| said_or(said.map(str::to_owned), || "tree".to_owned());
        assert_eq!([of(Some("abc")), of(Some("")), of(None)], ["abc", "tree", "tree"]);
    }

    #[test]
    fn what_cannot_be_is_refused_before_anything_starts() {
        assert_eq!(wrong_use(&args("")), None);
        assert!(wrong_use(&args("--backends udp,auto")).unwrap().contains("name the backends"));
        let text = wrong_use(&args("--payload-bytes 64,1048577")).unwrap();
        assert!(text.contains("--payload-bytes 1048577"), "{text}");
        assert_eq!(wrong_use(&args("--payload-bytes 0,1048576")), None);
    }
}
