//! The results and ratios, as JSON and as a table.

use comfy_table::Table;
use paxos_demo::lab::bench::table::table;
use paxos_demo::lab::report::{Host, Latency, Pairs, Repeat};
use serde::Serialize;

use super::{System, WriteTarget};
use crate::versus::{self, Metrics, RATIO_COLUMNS, Ratios, SCHEMA, cells};

const METRICS: Metrics<Run> = [
    |run| run.writes_per_second,
    |run| run.latency_us.p50,
    |run| run.latency_us.p99,
    |run| run.cpu_us_per_write,
];

/// One run of one system.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Run {
    /// The measured system.
    pub system: System,
    /// Number of members in the group.
    pub members: usize,
    /// Writer tasks.
    pub writers: usize,
    /// The node that received the writes.
    pub at: WriteTarget,
    /// Index of the repetition, from 0. Runs with the same index ran back to back.
    pub repeat: usize,
    /// Length of the measured window.
    pub seconds: f64,
    /// Writes completed in the measured window.
    pub writes: u64,
    /// Wrong or missing responses, and state mismatches.
    pub errors: u64,
    /// Writes per second.
    pub writes_per_second: f64,
    /// Time from the call to the response.
    pub latency_us: Latency,
    /// CPU time of the whole machine per write.
    pub cpu_us_per_write: f64,
}

impl Repeat for Run {
    fn repeat(&self) -> usize {
        self.repeat
    }

    fn requests(&self) -> u64 {
        self.writes
    }
}

/// The ratios of eBPF to one other system at one writer count.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Ratio {
    /// The other system.
    pub to: System,
    /// Writer tasks.
    pub writers: usize,
    /// The ratios.
    #[serde(flatten)]
    pub ratios: Ratios,
}

/// The report that `--json` writes.
pub type Report = versus::Report<Run, Ratio>;

impl Report {
    /// Creates a report and computes its ratios.
    pub fn new(host: Host, notes: Vec<String>, runs: Vec<Run>) -> Self {
        let ratios =
            series(&runs).into_iter().filter_map(|(writers, to)| ratio(&runs, to, writers)).collect();
        Self { schema: SCHEMA, host, notes, runs, ratios }
    }

    /// Builds one row per writer count and system, with the medians over the repeats and the ratios of eBPF to that system.
    pub fn table(&self) -> Table {
        let header = ["writers", "system", "writes/s", "p50 us", "p99 us", "CPU us/write"];
        let header = header.into_iter().chain(RATIO_COLUMNS);
        table(header, 2, series(&self.runs).into_iter().map(|series| self.row(series)).collect())
    }

    fn row(&self, (writers, system): (usize, System)) -> Vec<String> {
        let runs: Vec<_> = select(&self.runs, system, writers).collect();
        let ratio = self.ratios.iter().find(|ratio| (ratio.writers, ratio.to) == (writers, system));
        let labels = [writers.to_string(), system.as_str().to_owned()];
        labels.into_iter().chain(cells(&runs, METRICS, ratio.map(|ratio| &ratio.ratios))).collect()
    }
}

/// Returns the distinct writer counts and systems, in table order.
fn series(runs: &[Run]) -> Vec<(usize, System)> {
    let mut series: Vec<_> = runs.iter().map(|run| (run.writers, run.system)).collect();
    series.sort_unstable();
    series.dedup();
    series
}

fn select(runs: &[Run], system: System, writers: usize) -> impl Iterator<Item = &Run> {
    runs.iter().filter(move |run| run.system == system && run.writers == writers)
}

fn ratio(runs: &[Run], to: System, writers: usize) -> Option<Ratio> {
    if to == System::Ebpf {
        return None;
    }
    let pairs = Pairs::of(select(runs, System::Ebpf, writers), select(runs, to, writers));
    Some(Ratio { to, writers, ratios: Ratios::of(&pairs, METRICS)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(system: System, writers: usize, repeat: usize, writes_per_second: f64) -> Run {
        let time = 1e6 / writes_per_second;
        Run {
            system,
            members: 5,
            writers,
            at: WriteTarget::Leader,
            repeat,
            seconds: 1.0,
            writes: writes_per_second as u64,
            errors: 0,
            writes_per_second,
            latency_us: Latency { p50: time, p99: 3.0 * time, ..Latency::default() },
            cpu_us_per_write: 2.0 * time,
        }
    }

    #[test]
    fn ratios_pair_runs_with_equal_writer_counts() {
        let runs = vec![
            run(System::Openraft, 16, 0, 2_000.0),
            run(System::Ebpf, 16, 0, 50_000.0),
            run(System::Ebpf, 1, 0, 9_000.0),
            run(System::Ebpf, 16, 1, 10_000.0),
            run(System::Openraft, 16, 1, 400.0),
        ];
        let host = Host {
            kernel: "6.18".into(),
            cpus: 2,
            hook: String::new(),
            fabric: "bridge".into(),
            commit: String::new(),
        };
        let report = Report::new(host, Vec::new(), runs);
        let [ratio] = &report.ratios[..] else { panic!("{:?}", report.ratios) };
        assert_eq!((ratio.to, ratio.writers, ratio.ratios.pairs), (System::Openraft, 16, 2));
        assert_eq!((ratio.ratios.throughput, ratio.ratios.p50, ratio.ratios.cpu), (25.0, 0.04, 0.04));
        let text = report.table().to_string();
        let line = |word: &str| text.lines().find(|line| line.contains(word)).unwrap_or_default().to_owned();
        assert!(line("openraft").contains("25.00") && line("openraft").contains("1 200"), "{text}");
        assert!(line("9 000").contains("ebpf") && line("30 000").contains("ebpf"), "{text}");
    }
}
