//! Compares backends across the reports of consecutive `load` commands, each of which measured one group.

use std::collections::BTreeMap;
use std::path::Path;

use super::backend::MIXED;
use super::report::LoadReport;
use crate::lab::bench::plot::{common_host, describe_without_clients, keeps_up};
use crate::lab::bench::table::{format_rounded, format_thousands, table};
use crate::lab::distinct::distinct;
use crate::lab::report::{BASELINE, Pairs, Report, Run, Series, Setting, name, series};

/// The runs of several reports, paired by the time at which they ran.
#[derive(Debug)]
pub(crate) struct Comparison {
    pub report: Report,
    pub warnings: Vec<String>,
}

impl Comparison {
    /// Combines the reports, or returns the reason why they are not comparable.
    pub(crate) fn of(files: &[(&Path, LoadReport)]) -> Result<Self, String> {
        let host = common_host(files.iter().map(|(_, load)| &load.report)).ok_or("there is no report")?;
        let (paths, mut runs): (Vec<_>, Vec<_>) = chronological(files)?.into_iter().unzip();
        check_common_setting(&runs)?;
        number_repetitions(&mut runs);
        let mut warnings = Vec::new();
        let backends = backends(&runs);
        if let [only] = &backends[..] {
            warnings.push(format!(
                "all reports of `load` measured {only}, so there is no ratio, and runs with the same \
                 parameters count as repetitions"
            ));
        }
        for (path, run) in paths.iter().zip(&runs) {
            let mut warn = |text: &str| warnings.push(format!("{}: {text}", path.display()));
            if run.errors > 0 {
                warn("some responses were wrong or missing");
            }
            if run.backend == MIXED {
                warn("the ratios omit runs in which the group mixed backends or bypassed the fast path");
            } else if run.requests == 0 {
                warn("the ratios omit runs in which no request completed");
            } else if backends.len() > 1 && !runs.iter().any(|other| is_pair(run, other)) {
                warn(
                    "the ratios omit runs that have no partner. Alternate between udp and the other backend, \
                     with the same options and without --repeat",
                );
            }
        }
        Ok(Self { report: Report::new(host.clone(), runs), warnings: distinct(warnings) })
    }

    /// Returns a titled table for each set of runs that differ only in backend, clients and rate. Returns
    /// none if there is only one backend.
    pub(crate) fn tables(&self) -> Vec<String> {
        let runs = &self.report.runs;
        if backends(runs).len() < 2 {
            return Vec::new();
        }
        let mut all = series(runs);
        all.sort_by_key(|data| (data.setting, data.backend != BASELINE));
        let title_of = |data: &Series<'_>| describe_without_clients(&data.setting);
        let format = |title: String| {
            let rows = all.iter().filter(|data| title_of(data) == title).map(|data| row(data, runs));
            format!("{title}\n{}", table(HEADER, 2, rows.collect()))
        };
        distinct(all.iter().map(title_of)).into_iter().map(format).collect()
    }
}

fn backends(runs: &[Run]) -> Vec<String> {
    distinct(runs.iter().map(|run| name(&run.backend, &run.offloads)))
}

/// Returns all runs in the order in which they started. Concurrent runs are an error, because they shared
/// the hosts, so each saw only a part of the throughput.
fn chronological<'p>(files: &[(&'p Path, LoadReport)]) -> Result<Vec<(&'p Path, Run)>, String> {
    let mut runs = Vec::new();
    for (path, LoadReport { report, windows }) in files {
        runs.extend(windows.iter().zip(&report.runs).map(|(window, run)| (window.began_ms, *path, run)));
    }
    runs.sort_by_key(|(began_ms, ..)| *began_ms);
    for ((began_ms, path, run), (next_ms, next_path, _)) in runs.iter().zip(runs.iter().skip(1)) {
        if ((next_ms - began_ms) as f64) < run.seconds * 1000.0 {
            return Err(format!(
                "{} and {} were measured at the same time (for concurrent generators, pass only the result \
                 of `load --merge`)",
                path.display(),
                next_path.display()
            ));
        }
    }
    Ok(runs.into_iter().map(|(_, path, run)| (path, run.clone())).collect())
}

/// Fails if there are several backends, but no two of them ran with the same parameters.
fn check_common_setting(runs: &[Run]) -> Result<(), String> {
    let mut all = series(runs);
    all.retain(|data| data.backend != MIXED);
    let is_shared = distinct(all.iter().map(|data| data.setting)).len() < all.len();
    let describe = |data: &Series<'_>| format!("{}: {}", data.name(), data.setting);
    match all.iter().find(|data| data.name() != all[0].name()) {
        Some(other) if !is_shared => Err(format!(
            "the backends ran with different parameters ({}; {})",
            describe(&all[0]),
            describe(other)
        )),
        _ => Ok(()),
    }
}

/// Starts a new repetition of a setting whenever a backend runs again. A ratio therefore compares only runs
/// that were close in time, even if a report is missing.
fn number_repetitions(runs: &mut [Run]) {
    let mut current: BTreeMap<Setting, (usize, Vec<String>)> = BTreeMap::new();
    for run in runs {
        let (repeat, seen) = current.entry(run.setting).or_default();
        let backend = name(&run.backend, &run.offloads);
        if seen.contains(&backend) {
            *repeat += 1;
            seen.clear();
        }
        seen.push(backend);
        run.repeat = *repeat;
    }
}

fn is_pair(run: &Run, other: &Run) -> bool {
    (run.setting, run.repeat) == (other.setting, other.repeat)
        && (run.backend == BASELINE) != (other.backend == BASELINE)
        && other.backend != MIXED
}

const HEADER: [&str; 9] = [
    "clients",
    "backend",
    "requests/s",
    "p50 us",
    "p99 us",
    "pairs",
    "throughput / udp",
    "p50 / udp",
    "p99 / udp",
];

fn row(data: &Series<'_>, runs: &[Run]) -> Vec<String> {
    let Setting { clients, rate_rps, .. } = data.setting;
    let latencies: [fn(&Run) -> f64; 2] = [|run| run.latency_us.p50, |run| run.latency_us.p99];
    let mut row = vec![
        rate_rps.map_or(clients.to_string(), |rate| format!("{clients} at {rate}/s")),
        data.name(),
        data.median(runs, |run| run.throughput_rps).map(format_thousands).unwrap_or_default(),
    ];
    // The latency of a saturated group only reflects the length of the run.
    let has_latency = keeps_up(data, runs);
    row.extend(latencies.map(|metric| {
        data.median(runs, metric).filter(|_| has_latency).map_or("saturated".to_owned(), format_rounded)
    }));
    if ![BASELINE, MIXED].contains(&data.backend) {
        let baseline = Series { backend: BASELINE, offloads: &[], setting: data.setting };
        let pairs = Pairs::of(data.runs(runs), baseline.runs(runs));
        let ratio = |metric: fn(&Run) -> f64| match (pairs.median(metric), pairs.quartiles(metric)) {
            (Some(median), Some([low, high])) => format!("x{median:.2} ({low:.2}-{high:.2})"),
            _ => String::new(),
        };
        row.extend([pairs.count().to_string(), ratio(|run| run.throughput_rps)]);
        if has_latency && keeps_up(&baseline, runs) {
            row.extend(latencies.map(ratio));
        }
    }
    row
}

#[cfg(test)]
mod tests;
