//! `--json`, the ratios in it, and the same as a table for people.

use comfy_table::Table;
use paxos_demo::bench::table::{grouped, short, table};
use paxos_demo::report::{Host, Latency, Pairs, Repeat, median};
use serde::Serialize;

use super::{Place, System};

/// Version of the report's schema.
pub const SCHEMA: u32 = 1;

/// One run of one system.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Run {
    /// Which.
    pub system: System,
    /// Members of the group.
    pub members: usize,
    /// Tasks that wrote.
    pub writers: usize,
    /// At whose node they were.
    pub at: Place,
    /// Number of the repeat, from 0: runs of one repeat were interleaved.
    pub repeat: usize,
    /// Length of the measured window.
    pub seconds: f64,
    /// Writes answered within it.
    pub writes: u64,
    /// Wrong and missing answers, and members whose state differs.
    pub errors: u64,
    /// Writes a second.
    pub writes_per_second: f64,
    /// Time from the call to the answer.
    pub latency_us: Latency,
    /// Busy time of the whole machine over the writes.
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

/// eBPF over another system, with so many writers: medians over pairs of neighbours.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Ratio {
    /// The other system.
    pub to: System,
    /// Tasks that wrote.
    pub writers: usize,
    /// Repeats that have both.
    pub pairs: usize,
    /// Of writes a second; above 1 is better for eBPF.
    pub throughput: f64,
    /// Its quartiles.
    pub throughput_quartiles: [f64; 2],
    /// Of the median latencies; below 1 is better for eBPF.
    pub p50: f64,
    /// Of the 99th percentiles.
    pub p99: f64,
    /// Of CPU a write.
    pub cpu: f64,
}

/// `--json`.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// [`SCHEMA`].
    pub schema: u32,
    /// Where it was measured.
    pub host: Host,
    /// What a reader of the figures must know.
    pub notes: Vec<String>,
    /// Every run, in the order in which they ran.
    pub runs: Vec<Run>,
    /// Over the runs.
    pub ratios: Vec<Ratio>,
}

impl Report {
    /// A report of these runs.
    pub fn new(host: Host, notes: Vec<String>, runs: Vec<Run>) -> Self {
        let ratios =
            series(&runs).into_iter().filter_map(|(writers, to)| ratio(&runs, to, writers)).collect();
        Self { schema: SCHEMA, host, notes, runs, ratios }
    }

    /// One row for each number of writers and system: medians over the repeats, and eBPF over each.
    pub fn table(&self) -> Table {
        let header = [
            "writers",
            "system",
            "writes/s",
            "p50 us",
            "p99 us",
            "CPU us/write",
            "ebpf / system",
            "quartiles",
            "p50 x",
            "p99 x",
            "CPU ratio",
        ];
        table(header, 2, series(&self.runs).into_iter().map(|series| self.row(series)).collect())
    }

    fn row(&self, (writers, system): (usize, System)) -> Vec<String> {
        let of = |value: fn(&Run) -> f64, write: fn(f64) -> String| {
            let runs = select(&self.runs, system, writers);
            median(&runs.map(value).collect::<Vec<_>>()).map_or("-".to_owned(), write)
        };
        let ratio = self.ratios.iter().find(|ratio| (ratio.writers, ratio.to) == (writers, system));
        let times = |value: fn(&Ratio) -> f64| ratio.map_or(String::new(), |r| format!("{:.2}", value(r)));
        vec![
            writers.to_string(),
            system.as_str().to_owned(),
            of(|run| run.writes_per_second, grouped),
            of(|run| run.latency_us.p50, short),
            of(|run| run.latency_us.p99, short),
            of(|run| run.cpu_us_per_write, short),
            times(|ratio| ratio.throughput),
            ratio.map_or(String::new(), |Ratio { throughput_quartiles: [low, high], .. }| {
                format!("{low:.2}-{high:.2}")
            }),
            times(|ratio| ratio.p50),
            times(|ratio| ratio.p99),
            times(|ratio| ratio.cpu),
        ]
    }
}

/// What was run, in the order of a table.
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
    Some(Ratio {
        to,
        writers,
        pairs: pairs.count(),
        throughput: pairs.median(|run| run.writes_per_second)?,
        throughput_quartiles: pairs.quartiles(|run| run.writes_per_second)?,
        p50: pairs.median(|run| run.latency_us.p50)?,
        p99: pairs.median(|run| run.latency_us.p99)?,
        cpu: pairs.median(|run| run.cpu_us_per_write)?,
    })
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
            at: Place::Leader,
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
    fn ebpf_is_beside_each_system_with_as_many_writers() {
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
        assert_eq!((ratio.to, ratio.writers, ratio.pairs), (System::Openraft, 16, 2));
        assert_eq!((ratio.throughput, ratio.p50, ratio.cpu), (25.0, 0.04, 0.04));
        let text = report.table().to_string();
        let line = |word: &str| text.lines().find(|line| line.contains(word)).unwrap_or_default().to_owned();
        assert!(line("openraft").contains("25.00") && line("openraft").contains("1 200"), "{text}");
        assert!(line("9 000").contains("ebpf") && line("30 000").contains("ebpf"), "{text}");
    }
}
