//! Run order, ratios and reports for the comparisons with other systems.

use std::path::Path;

use comfy_table::Table;
use electrode_server::exit::{EXIT_DONE, EXIT_FAILED};
use paxos_demo::lab::bench::table::{format_rounded, format_thousands};
use paxos_demo::lab::report::{Host, Pairs, Repeat, median};
use serde::Serialize;

/// Version of the report's schema.
pub const SCHEMA: u32 = 1;
/// The headings of the last five [`cells`].
pub const RATIO_COLUMNS: [&str; 5] = ["ebpf / system", "quartiles", "p50 x", "p99 x", "CPU ratio"];

/// Accessors for a run's throughput, median latency, p99 latency and CPU time per request.
pub type Metrics<R> = [fn(&R) -> f64; 4];

/// Returns the systems rotated by `repeat`, so that none always runs first.
pub fn rotated<S: Clone>(systems: &[S], repeat: usize) -> Vec<S> {
    let mut order = systems.to_vec();
    order.rotate_left(repeat % systems.len().max(1));
    order
}

/// The results of eBPF divided by those of another system, computed over pairs of runs from the same repetition.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Ratios {
    /// The number of repeats with a run of both systems.
    pub pairs: usize,
    /// Median ratio of requests per second; above 1 is better for eBPF.
    pub throughput: f64,
    /// Lower and upper quartile of the throughput ratio.
    pub throughput_quartiles: [f64; 2],
    /// Median ratio of the median latencies; below 1 is better for eBPF.
    pub p50: f64,
    /// Median ratio of the 99th percentiles.
    pub p99: f64,
    /// Median ratio of CPU time per request.
    pub cpu: f64,
}

impl Ratios {
    /// Computes the ratios, or returns `None` if there are no pairs.
    pub fn of<R: Repeat>(pairs: &Pairs<'_, R>, [throughput, p50, p99, cpu]: Metrics<R>) -> Option<Self> {
        Some(Self {
            pairs: pairs.count(),
            throughput: pairs.median(throughput)?,
            throughput_quartiles: pairs.quartiles(throughput)?,
            p50: pairs.median(p50)?,
            p99: pairs.median(p99)?,
            cpu: pairs.median(cpu)?,
        })
    }
}

/// The table cells of one system: the median of each metric, then the ratios.
pub fn cells<R>(runs: &[&R], metrics: Metrics<R>, ratios: Option<&Ratios>) -> impl Iterator<Item = String> {
    let medians = metrics
        .into_iter()
        .zip([format_thousands, format_rounded, format_rounded, format_rounded])
        .map(|(metric, format)| {
            median(&runs.iter().copied().map(metric).collect::<Vec<_>>()).map_or("-".to_owned(), format)
        });
    let ratios =
        ratios.map(|Ratios { throughput, throughput_quartiles: [low, high], p50, p99, cpu, .. }| {
            let [throughput, p50, p99, cpu] = [throughput, p50, p99, cpu].map(|ratio| format!("{ratio:.2}"));
            [throughput, format!("{low:.2}-{high:.2}"), p50, p99, cpu]
        });
    medians.chain(ratios.unwrap_or_default())
}

/// Writes a report to the file that `--json` names.
pub fn write_json(path: &Path, report: &impl Serialize) -> Result<(), String> {
    let text = serde_json::to_string_pretty(report).expect("numbers and strings serialise") + "\n";
    std::fs::write(path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// The report that `--json` writes.
#[derive(Clone, Debug, Serialize)]
pub struct Report<Run, Ratio> {
    /// The schema version, [`SCHEMA`].
    pub schema: u32,
    /// The machine that ran the benchmark.
    pub host: Host,
    /// Caveats about the results.
    pub notes: Vec<String>,
    /// Every run, in the order in which they ran.
    pub runs: Vec<Run>,
    /// The ratios of eBPF to each other system.
    pub ratios: Vec<Ratio>,
}

impl<Run: Serialize, Ratio: Serialize> Report<Run, Ratio> {
    /// Prints the report, and writes it to `json` if given. Returns the exit code, which signals failure if
    /// any response was wrong or missing.
    pub fn publish(
        &self,
        table: &Table,
        json: Option<&Path>,
        errors: u64,
        checked: u64,
    ) -> Result<u8, String> {
        println!("{table}");
        self.notes.iter().for_each(|note| println!("{note}"));
        if let Some(path) = json {
            write_json(path, self)?;
        }
        if errors > 0 {
            eprintln!("error: {errors} of {checked} responses were wrong or missing (see above)");
            return Ok(EXIT_FAILED);
        }
        println!("All {checked} responses were correct.");
        Ok(EXIT_DONE)
    }
}
