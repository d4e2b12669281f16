//! The `bench` command: compares backends on this machine.
//!
//! Every run uses a fresh group. For each setting, the backends run back to back, and their order alternates
//! between repetitions. A temporary slowdown of the machine thus affects both of the runs that
//! [`crate::lab::report`] compares.

pub mod disk;
mod leader_host;
pub(crate) mod plan;
pub mod plot;
pub mod progress;
pub mod run;
pub mod table;
pub mod traffic;
pub mod under_load;
mod verdict;

use std::path::Path;

use serde_json::json;

use self::disk::RawDisk;
use self::leader_host::RunCosts;
use self::progress::Progress;
use self::run::{Measured, RunSpec};
use self::traffic::Traffic;
pub(super) use self::verdict::results;
pub use self::verdict::verdict;
use crate::exit::{EXIT_DONE, EXIT_USAGE};
use crate::lab::args::{BenchArgs, PlotArgs};
pub use crate::lab::error::BenchError;
pub use crate::lab::host::commit;
use crate::lab::host::host;
use crate::lab::report::Report;
use crate::lab::report_files;
use crate::lab::runner::{self, Results};
use crate::lab::stop::Stop;
use crate::lab::testbed::{BenchOptions, LinkArgs, Testbed};
use crate::server::choices::BackendChoice;
use crate::store::VALUE_BYTES_MAX;
use electrode_replica::Durability;

/// Runs the benchmark. The exit code indicates whether every response was correct.
pub(crate) fn run(args: &BenchArgs, options: &BenchOptions, stop: &Stop) -> Result<u8, BenchError> {
    if let Some(reason) = usage_error(args).or_else(|| condition_error(args, options)) {
        eprintln!("error: {reason}");
        return Ok(EXIT_USAGE);
    }
    let testbed = &options.testbed;
    let mut plan = plan::plan(args);
    for spec in &mut plan {
        spec.program.clone_from(&testbed.program);
        // Clients on separate hosts cannot share a packet.
        spec.setting.no_gso |= options.leader_host;
        spec.setting.generators.take_if(|_| options.leader_host);
    }
    let steps = if options.leader_host { leader_host::comparisons(&plan).count() } else { plan.len() };
    let run_all = if options.leader_host { leader_host::run_all } else { run_all_on };
    runner::run(steps, args.json.as_deref(), |progress| {
        let Runs { measured, traffic, host_costs } = run_all(&plan, options, stop, progress)?;
        let uses_disk = args.durability.contains(&Durability::Disk) && !options.disks.is_emulated();
        let writers = args.replicas.iter().max().filter(|_| uses_disk);
        let disk = writers.map(|writers| RawDisk::measure(*writers, args.seconds)).transpose()?;
        let titled: Vec<_> = plan.iter().map(RunSpec::title).zip(traffic.iter().copied()).collect();
        let report = report(&measured);
        let mut results = results(&report, &measured);
        results.errors.extend(
            args.at_least.and_then(|floor| verdict::check_speedup(&report, floor, args.repeat.into())),
        );
        // All hosts of such runs share one CPU, so their throughput means little.
        let table = if options.leader_host {
            leader_host::summary(&report.runs, &host_costs).to_string()
        } else {
            table::comparison(&report).to_string()
        };
        let mut lines = vec![table, format_traffic_and_testbed(&titled, &testbed.links, disk)];
        lines.extend(options.conditions());
        let mut fields = Vec::from(json_fields(&traffic, testbed, disk));
        fields.extend([
            ("sync_us", json!(options.disks.sync_us)),
            ("disks", json!(options.disks)),
            ("failed_follower", json!(options.fail_follower)),
        ]);
        if options.leader_host {
            fields.extend([
                ("one_socket", json!(options.one_socket)),
                ("conntrack", json!(options.conntrack)),
                ("against", json!(options.against.as_deref().map(Path::to_string_lossy))),
                ("leader_host", json!(host_costs)),
            ]);
        }
        Ok(Results {
            text: lines.join("\n"),
            json: report.to_json_with(&fields),
            plot: args.plot.clone().zip(Some(report)),
            ..results
        })
    })
}

/// Formats the traffic of the runs, followed by a description of the links and the disk.
pub(super) fn format_traffic_and_testbed(
    runs: &[(String, Traffic)],
    links: &LinkArgs,
    disk: Option<RawDisk>,
) -> String {
    let mut lines = vec![traffic::summary(runs).to_string()];
    lines.extend(links.is_emulated().then(|| links.to_string()));
    lines.extend(disk.map(|disk| disk.to_string()));
    lines.join("\n")
}

/// Returns the data of [`format_traffic_and_testbed`] as extra JSON fields, because new fields in [`Report`] would break the public API.
/// `traffic` has one entry per run.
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

/// Plots existing reports.
pub fn draw(args: &PlotArgs) -> Result<u8, BenchError> {
    plot::command::run(args)?;
    Ok(EXIT_DONE)
}

/// Returns an error message if the options are invalid.
fn usage_error(args: &BenchArgs) -> Option<String> {
    if args.backends.contains(&BackendChoice::Auto) {
        return Some("--backends auto: name the backends to compare".to_owned());
    }
    if args.at_least.is_some() && args.each_offload {
        return Some("--at-least applies to ebpf as a whole: omit --each-offload".to_owned());
    }
    let too_long = args.payload_bytes.iter().find(|bytes| **bytes > VALUE_BYTES_MAX)?;
    Some(format!("--payload-bytes {too_long}: a value has at most {VALUE_BYTES_MAX} bytes"))
}

/// Returns an error message if an emulated disk or a failure does not apply to the requested groups.
fn condition_error(args: &BenchArgs, options: &BenchOptions) -> Option<String> {
    if options.fail_follower && args.replicas.iter().any(|replicas| *replicas < 3) {
        return Some("--fail-follower needs at least 3 replicas".to_owned());
    }
    if options.added_us.is_some() && !cfg!(feature = "ebpf") {
        return Some("--added-us needs a build with eBPF, because a kernel program adds the cost".to_owned());
    }
    let has_log = args.durability.iter().any(|durability| *durability != Durability::Memory);
    if options.disks.is_emulated() && !has_log {
        return Some("--sync-us needs --durability process or disk".to_owned());
    }
    args.replicas.iter().find_map(|replicas| options.disks.usage_error(*replicas))
}

/// Executes the runs in order, and stops at the first error.
pub fn run_all(plan: &[RunSpec], stop: &Stop, progress: &mut Progress) -> Result<Vec<Measured>, BenchError> {
    Ok(run_all_on(plan, &BenchOptions::default(), stop, progress)?.measured)
}

/// The results of a plan, in its order.
#[derive(Default)]
struct Runs {
    measured: Vec<Measured>,
    traffic: Vec<Traffic>,
    /// Empty without `--leader-host`.
    host_costs: Vec<RunCosts>,
}

fn run_all_on(
    plan: &[RunSpec],
    options: &BenchOptions,
    stop: &Stop,
    progress: &mut Progress,
) -> Result<Runs, BenchError> {
    let mut runs = Runs::default();
    for spec in plan {
        progress.begin(&spec.title());
        let (measured, traffic) = run::measure_with(spec, options, stop, progress)?;
        progress.end(&table::one_line(&measured.run));
        for problem in &measured.problems {
            progress.note(&format!("    wrong: {problem}"));
        }
        runs.measured.push(measured);
        runs.traffic.push(traffic);
    }
    Ok(runs)
}

/// Builds the report of these runs.
pub fn report(measured: &[Measured]) -> Report {
    let host = host(measured.iter().map(|m| (m.run.hook.as_str(), m.fabric)));
    Report::new(host, measured.iter().map(|m| m.run.clone()).collect())
}

/// Writes the report.
pub fn write_json(report: &Report, path: &Path) -> Result<(), BenchError> {
    report_files::write(path, &report.to_json())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::args::parse_options as args;

    #[test]
    fn invalid_options_are_rejected() {
        assert_eq!(usage_error(&args("")), None);
        assert!(usage_error(&args("--backends udp,auto")).unwrap().contains("name the backends"));
        let text = usage_error(&args("--payload-bytes 64,1048577")).unwrap();
        assert!(text.contains("--payload-bytes 1048577"), "{text}");
        assert_eq!(usage_error(&args("--payload-bytes 0,1048576")), None);
    }
}
