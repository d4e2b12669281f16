//! SVG charts of reports, one for each varied parameter.
//!
//! Each chart uses a single report, because only runs within one report were interleaved and are comparable.
//! The `plot` command therefore first combines the reports of alternating `load` commands into one.
//! Points are medians over the repetitions, and whiskers are quartiles. A backend has the same colour in
//! every chart.

mod canvas;
pub(crate) mod command;
mod guarantees;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use self::canvas::{Bar, Curve, Plot, Point, Scale};
use crate::lab::cluster::ready::write_atomically;
use crate::lab::error::BenchError;
use crate::lab::host::REMOTE_FABRIC;
use crate::lab::report::{Host, Report, Run, Series, Setting, median, series};
use electrode_replica::internal::config::LOG_SLOTS_DEFAULT;

/// A varied parameter, with functions that read it from a setting and clear it.
struct Axis {
    label: &'static str,
    /// A footnote for the chart.
    note: &'static str,
    value: fn(&Setting) -> Option<f64>,
    clear: fn(&mut Setting),
}

/// The client count is an axis only for closed-loop runs. In an open loop, it merely limits concurrency.
const CLIENTS: Axis = Axis {
    label: "clients",
    note: "",
    value: |s| s.rate_rps.is_none().then_some(s.clients as f64),
    clear: |s| s.clients = 0,
};
const REPLICAS: Axis =
    Axis { label: "replicas", note: "", value: |s| Some(s.replicas as f64), clear: |s| s.replicas = 0 };
const PAYLOAD: Axis = Axis {
    label: "value size, bytes",
    note: "",
    value: |s| Some(s.payload_bytes as f64),
    clear: |s| s.payload_bytes = 0,
};
const RATE: Axis = Axis {
    label: "offered load, requests/s",
    note: "curves end where less than 98% of requests completed",
    value: |s| s.rate_rps.map(f64::from),
    clear: |s| s.rate_rps = s.rate_rps.map(|_| 0),
};
const LOG_SLOTS: Axis = Axis {
    label: "log slots per replica",
    note: "quorum window: min(4096, slots)",
    value: |s| Some(f64::from(s.log_slots)),
    clear: |s| s.log_slots = 0,
};
/// The share of the offered load that must complete for a run to count as keeping up. Below it, latency only
/// reflects a growing queue.
pub(crate) const COMPLETED_SHARE_MIN: f64 = 0.98;
/// The relative difference up to which run durations count as equal.
const DURATION_TOLERANCE: f64 = 0.05;
/// Reports hold the measured duration, and a busy generator can notice the end of a run this much too late.
const DURATION_SLACK_SECONDS: f64 = 0.2;

type Metric = fn(&Run) -> f64;
const THROUGHPUT: Metric = |run| run.throughput_rps;
const P50: Metric = |run| run.latency_us.p50;
const P99: Metric = |run| run.latency_us.p99;
const CPU: Metric = |run| run.cpu_us_per_request;

/// Draws every chart for which there are enough runs, and returns the files. All reports must have the same
/// machine, commit and run duration.
pub fn draw(reports: &[Report], directory: &Path) -> Result<Vec<PathBuf>, BenchError> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| BenchError::Write { path, source }
    };
    check_compatible(reports)?;
    std::fs::create_dir_all(directory).map_err(failed(directory))?;
    let Some(host) = common_host(reports.iter()) else { return Ok(Vec::new()) };
    let mut paths = Vec::new();
    for (name, chart) in charts(reports) {
        let path = directory.join(format!("{name}.svg"));
        let text = chart
            .svg(&describe_host(host))
            .map_err(|reason| BenchError::Draw { path: path.clone(), reason })?;
        write_atomically(&path, &text).map_err(failed(&path))?;
        paths.push(path);
    }
    Ok(paths)
}

/// Returns the host of compatible reports. Only those with eBPF runs name the hook.
pub(crate) fn common_host<'r>(reports: impl Iterator<Item = &'r Report>) -> Option<&'r Host> {
    reports.map(|report| &report.host).min_by_key(|host| host.hook.is_empty())
}

fn check_compatible(reports: &[Report]) -> Result<(), BenchError> {
    // Check every pair, because comparability is not transitive: a report without a hook matches any other,
    // and small differences in duration add up.
    let mut pairs = reports
        .iter()
        .enumerate()
        .flat_map(|(i, later)| reports[..i].iter().map(move |earlier| (earlier, later)));
    if let Some(reason) = pairs.find_map(|(earlier, later)| incompatibility(earlier, later)) {
        return Err(BenchError::Apart { reason });
    }
    Ok(())
}

/// Returns the reason why two reports are not comparable, if any.
fn incompatibility(first: &Report, second: &Report) -> Option<String> {
    let differ = |what: &str, a: String, b: String| (a != b).then(|| format!("{what} differs ({a}, {b})"));
    let (a, b) = (&first.host, &second.host);
    let hooks = || {
        let both = !a.hook.is_empty() && !b.hook.is_empty();
        if both { differ("the hook", a.hook.clone(), b.hook.clone()) } else { None }
    };
    let durations = || {
        let duration =
            |report: &Report| median(&report.runs.iter().map(|run| run.seconds).collect::<Vec<_>>());
        let (a, b) = (duration(first)?, duration(second)?);
        // Short durations need more digits to show their difference.
        let digits = if a.max(b) < 2.0 { 3 } else { 1 };
        ((a - b).abs() > DURATION_SLACK_SECONDS.max(DURATION_TOLERANCE * a.max(b)))
            .then(|| format!("the run duration differs ({a:.digits$} s, {b:.digits$} s)"))
    };
    differ("the kernel", a.kernel.clone(), b.kernel.clone())
        .or_else(|| differ("the number of CPUs", a.cpus.to_string(), b.cpus.to_string()))
        .or_else(|| differ("the network", a.fabric.clone(), b.fabric.clone()))
        .or_else(|| differ("the commit", a.commit.clone(), b.commit.clone()))
        .or_else(hooks)
        .or_else(durations)
}

fn describe_host(host: &Host) -> String {
    let Host { kernel, cpus, hook, fabric, commit } = host;
    let role = if fabric == REMOTE_FABRIC { "generator: " } else { "" };
    format!(
        "{role}Linux {kernel}, {cpus} CPUs, {fabric}, {hook}; {commit}; medians and quartiles of repeated runs"
    )
}

/// Returns every chart for which there are enough runs, with its file name.
fn charts(reports: &[Report]) -> Vec<(String, Plot)> {
    let mut found = Vec::new();
    let replicas: BTreeSet<usize> =
        reports.iter().flat_map(|report| &report.runs).map(|run| run.setting.replicas).collect();
    for count in replicas {
        let chart = latency_by_throughput(reports, count);
        found.extend(chart.map(|chart| (format!("latency-throughput-{count}"), chart)));
    }
    /// File name, x axis, y label, metrics per backend, and scale.
    type LineChart<'l> = (&'l str, &'l Axis, &'l str, &'l [(&'l str, Metric)], Scale);
    let lines: [LineChart<'_>; 5] = [
        ("throughput-replicas", &REPLICAS, "requests/s", &[("", THROUGHPUT)], Scale::Linear),
        ("cpu-replicas", &REPLICAS, "machine CPU per request, us", &[("", CPU)], Scale::Linear),
        ("throughput-payload", &PAYLOAD, "requests/s", &[("", THROUGHPUT)], Scale::Linear),
        ("throughput-slots", &LOG_SLOTS, "requests/s", &[("", THROUGHPUT)], Scale::Linear),
        ("latency-rate", &RATE, "latency", &[(" p50", P50), (" p99", P99)], Scale::Latency),
    ];
    for (name, axis, label, metrics, scale) in lines {
        if let Some(chart) = line_chart(reports, axis, label, metrics, scale) {
            found.push((name.to_owned(), chart));
        }
    }
    found.extend(with_most_bars(reports, offloads_chart).map(|chart| ("offloads".to_owned(), chart)));
    // promises.svg shows the cost of authentication and durability.
    found.extend(with_most_bars(reports, guarantees::draw).map(|chart| ("promises".to_owned(), chart)));
    found
}

/// Returns the chart with the most bars. The first wins a tie.
fn with_most_bars(reports: &[Report], draw: fn(&[Run]) -> Option<Plot>) -> Option<Plot> {
    let drawn = reports.iter().filter_map(|report| draw(&report.runs));
    drawn.reduce(|best, next| if next.bars_drawn().len() > best.bars_drawn().len() { next } else { best })
}

/// Returns runs of one report that differ only in `axis`. Picks the set with the most distinct values, and then the most runs.
fn sweep(reports: &[Report], axis: &Axis, wanted: impl Fn(&Setting) -> bool) -> Option<(Setting, Vec<Run>)> {
    let key = |run: &Run| {
        let mut setting = run.setting;
        (axis.clear)(&mut setting);
        setting
    };
    let mut sweeps: Vec<(usize, Setting, Vec<Run>)> = Vec::new();
    for report in reports {
        let varied = |run: &&Run| wanted(&run.setting) && (axis.value)(&run.setting).is_some();
        let runs: Vec<&Run> = report.runs.iter().filter(varied).collect();
        let keys: BTreeSet<Setting> = runs.iter().map(|run| key(run)).collect();
        for setting in keys {
            let sweep: Vec<Run> =
                runs.iter().filter(|run| key(run) == setting).map(|run| (*run).clone()).collect();
            let values: BTreeSet<u64> =
                sweep.iter().filter_map(|run| (axis.value)(&run.setting)).map(|value| value as u64).collect();
            sweeps.push((values.len(), setting, sweep));
        }
    }
    let best = sweeps.into_iter().max_by_key(|(values, _, runs)| (*values, runs.len()));
    best.filter(|(values, ..)| *values > 1).map(|(_, setting, runs)| (setting, runs))
}

fn point(data: &Series<'_>, runs: &[Run], x: f64, metric: Metric) -> Option<Point> {
    Some(Point {
        x,
        y: data.median(runs, metric)?,
        quartiles: [data.quantile(runs, 0.25, metric)?, data.quantile(runs, 0.75, metric)?],
    })
}

/// Returns the colour index and name of each series with several points, in order of appearance.
fn names(runs: &[Run]) -> Vec<(usize, String)> {
    let mut names: Vec<String> = Vec::new();
    let mut repeated = Vec::new();
    for data in series(runs) {
        let name = data.name();
        if !names.contains(&name) {
            names.push(name);
        } else if !repeated.contains(&name) {
            repeated.push(name);
        }
    }
    colours(&repeated).into_iter().zip(repeated.iter().cloned()).collect()
}

/// Returns the runs that belong to a curve.
fn runs_in_curves(runs: &[Run]) -> impl Iterator<Item = &Run> {
    let names = names(runs);
    runs.iter().filter(move |run| names.iter().any(|(_, name)| *name == Series::of(run).name()))
}

const FIXED_COLOUR_NAMES: [&str; 4] = ["udp", "ebpf", "udp-sendto", "udp-multicast"];

/// Returns the colour index of each name.
fn colours<S: AsRef<str>>(names: &[S]) -> Vec<usize> {
    let mut others = FIXED_COLOUR_NAMES.len()..;
    let known = |name: &S| FIXED_COLOUR_NAMES.iter().position(|known| *known == name.as_ref());
    names.iter().map(|name| known(name).or_else(|| others.next()).unwrap_or_default()).collect()
}

pub(crate) fn describe_without_clients(setting: &Setting) -> String {
    describe_setting(setting, CLIENTS.label)
}

/// Describes the setting, without the `varied` parameter.
fn describe_setting(setting: &Setting, varied: &str) -> String {
    let Setting { replicas, clients, rate_rps, payload_bytes, batch, durability, .. } = setting;
    let Setting { authentication, log_slots, reads, no_leases, no_kernel_reads, no_gso, .. } = setting;
    let mut parts = Vec::new();
    if varied != REPLICAS.label {
        parts.push(format!("{replicas} replicas"));
    }
    if varied != CLIENTS.label {
        parts.push(format!("{clients} clients"));
    }
    parts.push(if rate_rps.is_some() { "open loop" } else { "closed loop" }.to_owned());
    parts.push(format!("batch {batch}"));
    if varied != PAYLOAD.label {
        parts.push(format!("{payload_bytes} bytes"));
    }
    if varied != LOG_SLOTS.label && *log_slots != LOG_SLOTS_DEFAULT {
        parts.push(format!("{log_slots} slots"));
    }
    parts.extend(setting.mtu.map(|mtu| format!("MTU {mtu}")));
    parts.extend(reads.map(|percent| format!("{percent} % reads")));
    parts.extend(setting.keys.map(|keys| keys.to_string()));
    parts.extend(no_leases.then(|| "no leases".to_owned()));
    parts.extend(no_gso.then(|| "no client GSO".to_owned()));
    parts.extend(setting.generators.map(|count| format!("{count} generators")));
    parts.extend(no_kernel_reads.then(|| "no kernel reads".to_owned()));
    parts.extend(setting.two_threads.then(|| "two threads".to_owned()));
    if varied != guarantees::VARIED_PARAMETER {
        parts.push(format!("durability {durability}"));
        parts
            .extend(authentication.then(|| if setting.encryption { "encrypted" } else { "keys" }.to_owned()));
    }
    parts.join(", ")
}

fn line_chart(
    reports: &[Report],
    axis: &Axis,
    label: &str,
    metrics: &[(&str, Metric)],
    scale: Scale,
) -> Option<Plot> {
    let (setting, runs) = sweep(reports, axis, |_| true)?;
    let mut curves = Vec::new();
    for (colour, name) in names(&runs) {
        let mut data: Vec<_> = series(&runs).into_iter().filter(|data| data.name() == name).collect();
        data.sort_by_key(|data| data.setting);
        let saturated_at = data.iter().position(|data| !keeps_up(data, &runs)).unwrap_or(data.len());
        if saturated_at == 0 {
            // Keep a legend entry that explains the missing curve.
            let name = format!("{name}: below 98 % at the lowest rate");
            curves.push(Curve { name, colour, thin: false, points: Vec::new() });
        }
        for (number, (suffix, metric)) in metrics.iter().enumerate() {
            let points: Vec<Point> = data[..saturated_at]
                .iter()
                .filter_map(|data| point(data, &runs, (axis.value)(&data.setting)?, *metric))
                .collect();
            if !points.is_empty() {
                curves.push(Curve { name: format!("{name}{suffix}"), colour, thin: number > 0, points });
            }
        }
    }
    let title = describe_setting(&setting, axis.label);
    // A metric that was not measured is 0, like the CPU time in a report of `load`.
    let has_points = curves.iter().flat_map(|curve| &curve.points).any(|point| point.y > 0.0);
    has_points.then(|| {
        Plot::curves(title, [axis.label, label], scale, curves)
            .with_note(axis.note)
            .with_runs(runs_in_curves(&runs))
    })
}

/// Returns whether the throughput matched the offered load. A closed loop always does.
pub(crate) fn keeps_up(data: &Series<'_>, runs: &[Run]) -> bool {
    let Some(rate) = data.setting.rate_rps else { return true };
    data.median(runs, THROUGHPUT)
        .is_some_and(|throughput| throughput >= COMPLETED_SHARE_MIN * f64::from(rate))
}

/// Draws latency versus throughput, with one point per client count.
fn latency_by_throughput(reports: &[Report], replicas: usize) -> Option<Plot> {
    let (setting, runs) = sweep(reports, &CLIENTS, |setting| setting.replicas == replicas)?;
    let mut curves = Vec::new();
    for (colour, name) in names(&runs) {
        let mut data: Vec<_> = series(&runs).into_iter().filter(|data| data.name() == name).collect();
        data.sort_by_key(|data| data.setting);
        for (thin, suffix, metric) in [(false, "p50", P50), (true, "p99", P99)] {
            let points = data
                .iter()
                .filter_map(|data| point(data, &runs, data.median(&runs, THROUGHPUT)?, metric))
                .collect();
            curves.push(Curve { name: format!("{name} {suffix}"), colour, thin, points });
        }
    }
    let clients: BTreeSet<usize> = runs.iter().map(|run| run.setting.clients).collect();
    let clients = clients.iter().map(usize::to_string).collect::<Vec<_>>().join(", ");
    let title = format!("{}; points: {clients} clients", describe_without_clients(&setting));
    let chart = Plot::curves(title, ["requests/s", "latency"], Scale::Latency, curves)
        .with_runs(runs_in_curves(&runs));
    (!chart.runs.is_empty()).then_some(chart)
}

/// Draws the throughput with each single offload and with all of them, as in the Electrode paper.
fn offloads_chart(runs: &[Run]) -> Option<Plot> {
    let single_offload =
        series(runs).into_iter().find(|data| data.backend == "ebpf" && data.offloads.len() == 1)?;
    let compared: Vec<_> =
        series(runs).into_iter().filter(|data| data.setting == single_offload.setting).collect();
    let names: Vec<String> = compared.iter().map(Series::name).collect();
    let bars: Vec<Bar> = compared
        .iter()
        .zip(colours(&names))
        .filter_map(|(data, colour)| {
            Some(Bar { name: data.name(), colour, point: point(data, runs, 0.0, THROUGHPUT)? })
        })
        .collect();
    (bars.len() > 1).then(|| {
        Plot::bars(describe_setting(&single_offload.setting, "offloads"), "requests/s", bars)
            .with_runs(compared.iter().flat_map(|data| data.runs(runs)))
    })
}

#[cfg(test)]
mod tests;
