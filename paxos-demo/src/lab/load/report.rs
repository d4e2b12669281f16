//! The report of `load --json`: a [`bench`](crate::lab::bench) report plus each run's histogram, so that the
//! reports of several generators can be merged.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::lab::report::{Latency, Report, Run, Setting, round};
use crate::lab::workload::latencies;

/// Two measurement windows count as concurrent if they overlap for at least this fraction of the longer one.
const OVERLAP_MIN: f64 = 0.9;

/// A report that can be merged with those of concurrent generators.
#[derive(Clone, Debug, PartialEq)]
pub struct LoadReport {
    /// The part that `plot` reads. `host` describes the first generator, and the replicas' CPU figures are 0.
    pub report: Report,
    /// One entry per run.
    pub windows: Vec<Window>,
}

/// Additional data about a run's measurement window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Window {
    /// The random IDs of the generator processes.
    pub generators: Vec<String>,
    /// The start of the window, as Unix time in milliseconds.
    pub began_ms: u64,
    /// The fraction of one CPU that the busiest generator used.
    pub generator_cpu: f64,
    /// Descriptions of the first wrong or missing responses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// The histogram, as pairs of latency in nanoseconds (three significant digits) and count.
    pub latency_ns: Vec<(u64, u64)>,
}

/// The fields of the file that [`Report`] ignores.
#[derive(Deserialize)]
struct ExtraFields {
    #[serde(default)]
    windows: Vec<Window>,
}

/// Returns the recorded values of a histogram with their counts.
pub fn counts(histogram: &Histogram<u64>) -> Vec<(u64, u64)> {
    histogram.iter_recorded().map(|at| (at.value_iterated_to(), at.count_at_value())).collect()
}

impl LoadReport {
    /// Serialises the report.
    pub fn to_json(&self) -> String {
        let report = self.report.to_json();
        let without_closing_brace = report.trim_end().trim_end_matches('}');
        let line = |window| serde_json::to_string(window).expect("numbers and strings serialise");
        let windows = self.windows.iter().map(line).collect::<Vec<_>>().join(",\n");
        format!("{without_closing_brace},\n\"windows\":[\n{windows}]}}\n")
    }

    /// Parses the output of [`Self::to_json`].
    pub fn from_json(text: &str) -> Result<Self, String> {
        let report = Report::from_json(text)?;
        let ExtraFields { windows } =
            serde_json::from_str(text).map_err(|e| format!("not a `load --json` report: {e}"))?;
        if report.runs.is_empty() || windows.len() != report.runs.len() {
            return Err("it has no histograms: only reports of `load --json` can be joined".to_owned());
        }
        Ok(Self { report, windows })
    }

    /// Merges the reports of concurrent generators, run by run. An error has the index of the report that
    /// does not match the earlier ones.
    pub fn join(reports: &[Self]) -> Result<Self, (usize, String)> {
        let Some((first, others)) = reports.split_first() else {
            return Err((0, "nothing to join".to_owned()));
        };
        let mut merged = first.clone();
        for (index, other) in (1..).zip(others) {
            merged.add(other).map_err(|reason| (index, reason))?;
        }
        let Report { host, runs, .. } = merged.report;
        Ok(Self { report: Report::new(host, runs), windows: merged.windows })
    }

    fn add(&mut self, other: &Self) -> Result<(), String> {
        let (runs, added) = (self.report.runs.len(), other.report.runs.len());
        if runs != added {
            return Err(format!(
                "it has {added} runs, the others {runs}: start all generators with the same options"
            ));
        }
        let ours = self.report.runs.iter_mut().zip(&mut self.windows);
        let theirs = other.report.runs.iter().zip(&other.windows);
        for ((run, window), (other, added)) in ours.zip(theirs) {
            check_mergeable((run, window), (other, added))?;
            add(run, other);
            window.add(added);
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

/// Merges concurrent runs, whose throughputs add up.
fn add(run: &mut Run, other: &Run) {
    run.setting.clients += other.setting.clients;
    run.setting.rate_rps = run.setting.rate_rps.zip(other.setting.rate_rps).map(|(a, b)| a.saturating_add(b));
    run.requests += other.requests;
    run.errors += other.errors;
    run.retries += other.retries;
    run.throughput_rps = round(run.throughput_rps + other.throughput_rps, 1);
}

/// Checks that two runs are distinct, concurrent and have the same parameters.
fn check_mergeable(
    (run, window): (&Run, &Window),
    (other, other_window): (&Run, &Window),
) -> Result<(), String> {
    if other_window.generators.iter().any(|name| window.generators.contains(name)) {
        return Err(
            "its load is already included in another report: pass each generator's report once".to_owned()
        );
    }
    let parameters = |run: &Run| {
        let rate_rps = run.setting.rate_rps.map(|_| 0);
        (run.backend.clone(), Setting { clients: 0, rate_rps, ..run.setting })
    };
    if parameters(run) != parameters(other) {
        return Err(format!(
            "its runs differ from the others' by more than clients and rate ({}: {}; {}: {})",
            other.backend, other.setting, run.backend, run.setting
        ));
    }
    let end = |run: &Run, window: &Window| window.began_ms as f64 + run.seconds * 1000.0;
    let overlap_ms =
        end(run, window).min(end(other, other_window)) - window.began_ms.max(other_window.began_ms) as f64;
    let longest = run.seconds.max(other.seconds);
    if overlap_ms < OVERLAP_MIN * longest * 1000.0 {
        return Err(format!(
            "it did not run at the same time as the others: {:.1} of {longest:.1} s overlap. Start all \
             generators with the same --start-at, on hosts with synchronised clocks",
            overlap_ms.max(0.0) / 1000.0
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
