//! `load --json`: a report of [`bench`](crate::lab::bench) with the histogram of each run, so that those of several generators can be
//! added. No I/O.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::lab::report::{Latency, Report, Run, Setting, round};
use crate::lab::workload::latencies;

/// Generators whose windows have less in common did not load the group together.
const TOGETHER: f64 = 0.9;

/// A report whose runs can be joined with others'.
#[derive(Clone, Debug, PartialEq)]
pub struct LoadReport {
    /// What `plot` reads. `host` is that of the (first) generator; what only the replicas' hosts know is 0.
    pub report: Report,
    /// For each of its runs.
    pub windows: Vec<Window>,
}

/// What a run found besides its figures.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Window {
    /// Who made the load: a name for each start of the program.
    pub generators: Vec<String>,
    /// When the window began, in milliseconds since 1970.
    pub began_ms: u64,
    /// How much of a CPU the busiest generator took.
    pub generator_cpu: f64,
    /// The first wrong or missing answers, described.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// The histogram: latencies in nanoseconds (to three digits), each with the number of requests that had it.
    pub latency_ns: Vec<(u64, u64)>,
}

/// The rest of the file, of which [`Report`] knows nothing.
#[derive(Deserialize)]
struct More {
    #[serde(default)]
    windows: Vec<Window>,
}

/// The values of a histogram, and how often each was recorded.
pub fn counts(histogram: &Histogram<u64>) -> Vec<(u64, u64)> {
    histogram.iter_recorded().map(|at| (at.value_iterated_to(), at.count_at_value())).collect()
}

impl LoadReport {
    /// The file's text.
    pub fn to_json(&self) -> String {
        let report = self.report.to_json();
        let open = report.trim_end().trim_end_matches('}');
        let line = |window| serde_json::to_string(window).expect("numbers and strings serialise");
        let windows = self.windows.iter().map(line).collect::<Vec<_>>().join(",\n");
        format!("{open},\n\"windows\":[\n{windows}]}}\n")
    }

    /// What [`Self::to_json`] wrote, or what is wrong with it.
    pub fn from_json(text: &str) -> Result<Self, String> {
        let report = Report::from_json(text)?;
        let More { windows } =
            serde_json::from_str(text).map_err(|e| format!("not a `load --json` report: {e}"))?;
        if report.runs.is_empty() || windows.len() != report.runs.len() {
            return Err("it has no histograms: only reports of `load --json` can be joined".to_owned());
        }
        Ok(Self { report, windows })
    }

    /// One report of several generators that ran at the same time: run by run, all their requests. An error names the part that does
    /// not belong to those before it.
    pub fn join(parts: &[Self]) -> Result<Self, (usize, String)> {
        let Some((first, others)) = parts.split_first() else {
            return Err((0, "nothing to join".to_owned()));
        };
        let mut joined = first.clone();
        for (part, other) in (1..).zip(others) {
            joined.add(other).map_err(|reason| (part, reason))?;
        }
        let Report { host, runs, .. } = joined.report;
        Ok(Self { report: Report::new(host, runs), windows: joined.windows })
    }

    fn add(&mut self, other: &Self) -> Result<(), String> {
        let (runs, more) = (self.report.runs.len(), other.report.runs.len());
        if runs != more {
            return Err(format!(
                "it has {more} runs, the others {runs}: start all generators with the same options"
            ));
        }
        let ours = self.report.runs.iter_mut().zip(&mut self.windows);
        let theirs = other.report.runs.iter().zip(&other.windows);
        for ((run, window), (other, more)) in ours.zip(theirs) {
            together((run, window), (other, more))?;
            add(run, other);
            window.add(more);
            let all = latencies(&window.latency_ns);
            (run.latency_us, window.latency_ns) = (Latency::of(&all), counts(&all));
        }
        Ok(())
    }
}

impl Window {
    fn add(&mut self, other: &Self) {
        self.generators.extend_from_slice(&other.generators);
        self.problems.extend_from_slice(&other.problems);
        self.latency_ns.extend_from_slice(&other.latency_ns);
        self.generator_cpu = self.generator_cpu.max(other.generator_cpu);
    }
}

/// Throughputs of one window are added, not requests by the sum of the windows.
fn add(run: &mut Run, other: &Run) {
    run.setting.clients += other.setting.clients;
    run.setting.rate_rps = run.setting.rate_rps.zip(other.setting.rate_rps).map(|(a, b)| a.saturating_add(b));
    run.requests += other.requests;
    run.errors += other.errors;
    run.retries += other.retries;
    run.throughput_rps = round(run.throughput_rps + other.throughput_rps, 1);
}

/// Whether two runs are parts of one.
fn together((run, window): (&Run, &Window), (other, more): (&Run, &Window)) -> Result<(), String> {
    if more.generators.iter().any(|name| window.generators.contains(name)) {
        return Err(
            "its load is already included in another report: pass each generator's report once".to_owned()
        );
    }
    let alike = |run: &Run| {
        let rate_rps = run.setting.rate_rps.map(|_| 0);
        (run.backend.clone(), Setting { clients: 0, rate_rps, ..run.setting })
    };
    if alike(run) != alike(other) {
        return Err(format!(
            "its runs differ from the others' by more than clients and rate ({}: {}; {}: {})",
            other.backend, other.setting, run.backend, run.setting
        ));
    }
    let end = |run: &Run, window: &Window| window.began_ms as f64 + run.seconds * 1000.0;
    let common = end(run, window).min(end(other, more)) - window.began_ms.max(more.began_ms) as f64;
    let longest = run.seconds.max(other.seconds);
    if common < TOGETHER * longest * 1000.0 {
        return Err(format!(
            "it did not run at the same time as the others: {:.1} of {longest:.1} s overlap. Start all \
             generators with the same --start-at, on hosts with synchronised clocks",
            common.max(0.0) / 1000.0
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
