//! Formats reports as text tables.

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{CellAlignment, Table};

use crate::lab::distinct::distinct;
use crate::lab::report::{
    BASELINE, Latency, Report, Run, Series, Setting, Summary, median, quantile, series,
};
use electrode_replica::Durability;
use electrode_replica::internal::config::{LOG_SLOTS_DEFAULT, MTU_DEFAULT};

/// Summarises a run in one line.
pub fn one_line(run: &Run) -> String {
    let mut line = key_figures(run.throughput_rps, run.latency_us, run.cpu_us_per_request);
    if run.errors > 0 {
        line.push_str(&format!(", {} ERRORS", run.errors));
    }
    line
}

pub(crate) fn key_figures(throughput_rps: f64, latency_us: Latency, cpu_us: f64) -> String {
    let [p50, p99, cpu] = [latency_us.p50, latency_us.p99, cpu_us].map(format_rounded);
    format!(
        "{} requests/s, p50 {p50} us, p99 {p99} us, {cpu} us CPU per request",
        format_thousands(throughput_rps)
    )
}

/// Returns a table with one row per setting and backend: medians over the repeats, and ratios of paired runs.
pub fn comparison(report: &Report) -> Table {
    let mut all = series(&report.runs);
    all.sort_by_key(|data| data.setting);
    let settings: Vec<Setting> = all.iter().map(|data| data.setting).collect();
    let rows: Vec<_> = all.iter().map(|data| row(report, data, &settings)).collect();
    let has_content = |column: &usize| rows.iter().any(|row| !row[*column].1.is_empty());
    let shown: Vec<usize> = (0..rows.first().map_or(0, Vec::len)).filter(has_content).collect();
    let header = shown.iter().map(|column| rows[0][*column].0);
    let first_numeric = header.clone().take_while(|heading| *heading != "requests/s").count();
    let cells = rows.iter().map(|row| shown.iter().map(|column| row[*column].1.clone()).collect());
    table(header, first_numeric, cells.collect())
}

/// Returns the heading and the cell of each column. A column that is empty in every row is left out.
fn row(report: &Report, series: &Series<'_>, settings: &[Setting]) -> Vec<(&'static str, String)> {
    let setting = series.setting;
    let Setting { replicas, clients, rate_rps, payload_bytes, batch, durability, .. } = setting;
    let Setting { log_slots, reads, no_leases, no_kernel_reads, no_gso, .. } = setting;
    // Hide a parameter that has its default value in every row.
    let hide_if_default = |is_default: fn(&Setting) -> bool, text: String| {
        if settings.iter().all(is_default) { String::new() } else { text }
    };
    let median_cell = |value: fn(&Run) -> f64, render: fn(f64) -> String| {
        series.median(&report.runs, value).map_or("-".to_owned(), render)
    };
    let summary = |vs: &str, baseline: Setting| {
        report.summary.iter().find(|s| {
            (s.setting, s.backend.as_str(), s.offloads.as_slice())
                == (setting, series.backend, series.offloads)
                && (s.vs.as_str(), s.vs_authentication, s.vs_durability)
                    == (vs, baseline.authentication, baseline.durability)
                && (s.vs_no_leases, s.vs_no_kernel_reads) == (baseline.no_leases, baseline.no_kernel_reads)
                && s.vs_two_threads == baseline.two_threads
        })
    };
    let ratio = if series.backend == BASELINE { None } else { summary(BASELINE, setting) };
    let ratio_text = |value: fn(&Summary) -> f64| ratio.map_or(String::new(), |s| format!("{:.2}", value(s)));
    let same_backend_ratio = |baseline: Setting| {
        let ratio = if baseline == setting { None } else { summary(series.backend, baseline) };
        ratio.map_or(String::new(), |s| format!("{:.2} ({})", s.throughput_ratio, quartiles(s)))
    };
    vec![
        ("replicas", replicas.to_string()),
        ("clients", rate_rps.map_or(clients.to_string(), |rate| format!("{clients} at {rate}/s"))),
        ("batch", batch.to_string()),
        ("bytes", payload_bytes.to_string()),
        ("keys", hide_if_default(|s| !s.authentication, setting.protection().unwrap_or("none").to_owned())),
        ("durability", hide_if_default(|s| s.durability == Durability::Memory, durability.to_string())),
        ("log slots", hide_if_default(|s| s.log_slots == LOG_SLOTS_DEFAULT, log_slots.to_string())),
        ("MTU", hide_if_default(|s| s.mtu.is_none(), setting.mtu.unwrap_or(MTU_DEFAULT).to_string())),
        ("reads %", reads.map_or_else(String::new, |percent| percent.to_string())),
        ("among", setting.keys.map_or_else(String::new, |keys| keys.to_string())),
        ("leases", hide_if_default(|s| !s.no_leases, if no_leases { "off" } else { "on" }.to_owned())),
        (
            "kernel reads",
            hide_if_default(|s| !s.no_kernel_reads, if no_kernel_reads { "off" } else { "on" }.to_owned()),
        ),
        ("sent", hide_if_default(|s| !s.no_gso, if no_gso { "apart" } else { "joined" }.to_owned())),
        ("generators", setting.generators.map_or_else(String::new, |count| count.to_string())),
        (
            "leader threads",
            hide_if_default(|s| !s.two_threads, (1 + u8::from(setting.two_threads)).to_string()),
        ),
        ("backend", series.name()),
        ("requests/s", median_cell(|r| r.throughput_rps, format_thousands)),
        ("p50 us", median_cell(|r| r.latency_us.p50, format_rounded)),
        ("p99 us", median_cell(|r| r.latency_us.p99, format_rounded)),
        ("CPU us/req", median_cell(|r| r.cpu_us_per_request, format_rounded)),
        ("leader us/req", median_cell(|r| r.leader_cpu_us_per_request, format_rounded)),
        ("in user space", median_cell(|r| r.leader_user_us_per_request, format_rounded)),
        ("leader calls/req", median_cell(|r| r.leader_syscalls_per_request, format_three_decimals)),
        ("follower calls/req", median_cell(|r| r.follower_syscalls_per_request, format_three_decimals)),
        ("vs udp", ratio_text(|s| s.throughput_ratio)),
        ("quartiles", ratio.map_or(String::new(), quartiles)),
        ("p50 x", ratio_text(|s| s.p50_ratio)),
        ("CPU ratio", ratio_text(|s| s.cpu_ratio)),
        ("vs no keys", same_backend_ratio(setting.without_keys())),
        ("vs memory", same_backend_ratio(Setting { durability: Durability::Memory, ..setting })),
        ("vs disk", versus_disk(&report.runs, series).unwrap_or_default()),
        ("vs no leases", same_backend_ratio(Setting { no_leases: true, ..setting })),
        ("vs no kernel reads", same_backend_ratio(Setting { no_kernel_reads: true, ..setting })),
        ("vs one thread", same_backend_ratio(Setting { two_threads: false, ..setting })),
    ]
}

/// Formats the throughput ratio `process` / `disk`, over pairs of runs from the same repetition.
fn versus_disk(runs: &[Run], series: &Series<'_>) -> Option<String> {
    if series.setting.durability != Durability::Process {
        return None;
    }
    let runs_in = |durability| {
        let runs = select(runs, series.backend, Setting { durability, ..series.setting });
        runs.into_iter().filter(|run| run.offloads == series.offloads)
    };
    let ratio = |run: &Run| {
        let disk = runs_in(Durability::Disk).find(|disk| disk.repeat == run.repeat)?;
        Some(run.throughput_rps / disk.throughput_rps)
    };
    let ratios: Vec<_> = runs_in(Durability::Process).filter_map(ratio).collect();
    let [low, middle, high] = [0.25, 0.5, 0.75].map(|q| quantile(&ratios, q));
    Some(format!("{:.2} ({:.2}-{:.2})", middle?, low?, high?))
}

fn quartiles(summary: &Summary) -> String {
    let [low, high] = summary.throughput_ratio_quartiles;
    format!("{low:.2}-{high:.2}")
}

/// Returns a table of eBPF versus kernel UDP, with one block per setting and one column per backend.
pub fn side_by_side(report: &Report) -> Table {
    let backends = distinct(report.runs.iter().map(|run| run.backend.as_str()));
    let mut header = vec!["setting", ""];
    header.extend(backends.iter().map(|backend| match *backend {
        "ebpf" => "eBPF",
        BASELINE => "kernel UDP",
        other => other,
    }));
    let compared = backends.contains(&"ebpf") && backends.contains(&BASELINE);
    if compared {
        header.push("ratio");
    }
    let mut rows = Vec::new();
    type Line = (&'static str, fn(&Run) -> f64, fn(f64) -> String);
    let lines: [Line; 6] = [
        ("requests/s", |r| r.throughput_rps, format_thousands),
        ("p50 latency, us", |r| r.latency_us.p50, format_rounded),
        ("p99 latency, us", |r| r.latency_us.p99, format_rounded),
        ("CPU per request, us", |r| r.cpu_us_per_request, format_rounded),
        ("syscalls per request, leader", |r| r.leader_syscalls_per_request, format_three_decimals),
        ("syscalls per request, follower", |r| r.follower_syscalls_per_request, format_three_decimals),
    ];
    for setting in distinct(report.runs.iter().map(|run| run.setting)) {
        for (i, (name, value, render)) in lines.into_iter().enumerate() {
            let median_of = |backend: &str| {
                median(&select(&report.runs, backend, setting).iter().map(|r| value(r)).collect::<Vec<_>>())
            };
            let title = if i == 0 { setting.to_string() } else { String::new() };
            let mut row = vec![title, name.to_owned()];
            row.extend(backends.iter().map(|backend| median_of(backend).map_or("-".to_owned(), render)));
            if compared {
                row.push(match (median_of("ebpf"), median_of(BASELINE)) {
                    (Some(ebpf), Some(udp)) if udp > 0.0 => format!("x{:.2}", ebpf / udp),
                    _ => String::new(),
                });
            }
            rows.push(row);
        }
    }
    table(header, 2, rows)
}

/// Builds a table whose columns are right-aligned from `first_numeric` on.
pub fn table<'h>(
    header: impl IntoIterator<Item = &'h str>,
    first_numeric: usize,
    rows: Vec<Vec<String>>,
) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(header).add_rows(rows);
    for column in table.column_iter_mut().skip(first_numeric) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

fn select<'r>(runs: &'r [Run], backend: &str, setting: Setting) -> Vec<&'r Run> {
    runs.iter().filter(|run| run.backend == backend && run.setting == setting).collect()
}

/// Formats a number with thousands separators.
pub fn format_thousands(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut text = String::new();
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            text.push(' ');
        }
        text.push(digit);
    }
    text
}

/// Formats a number with about three significant digits.
pub fn format_rounded(value: f64) -> String {
    if value < 100.0 { format!("{value:.1}") } else { format!("{value:.0}") }
}

fn format_three_decimals(value: f64) -> String {
    format!("{value:.3}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::fixtures::{host, run};

    fn report() -> Report {
        let runs = vec![run("udp", 0, 10_000.0), run("ebpf", 0, 25_000.0), run("udp", 1, 10_000.0)];
        Report::new(host(), runs)
    }

    #[test]
    fn comparison_has_row_per_backend() {
        let text = comparison(&report()).to_string();
        assert!(text.contains("25 000") && text.contains("10 000"), "{text}");
        assert!(text.contains("2.50"), "the ratio: {text}");
        assert_eq!(text.lines().filter(|line| line.contains(" udp ") && line.contains("10 000")).count(), 1);
    }

    #[test]
    fn default_parameters_have_no_column() {
        let head = |report: &Report| {
            comparison(report).header().unwrap().cell_iter().map(|c| c.content()).collect::<Vec<_>>()
        };
        let default_columns = head(&report());
        assert!(default_columns.iter().any(|name| name == "in user space"), "{default_columns:?}");
        for name in ["keys", "durability", "log slots", "vs no keys", "vs memory"] {
            assert!(!default_columns.iter().any(|shown| shown == name), "{name}");
        }
        let mut on_disk = run("ebpf", 0, 5_000.0);
        on_disk.setting.durability = Durability::Disk;
        let mut small = run("udp", 0, 9_000.0);
        small.setting.log_slots = 1024;
        let Report { host, runs, .. } = report();
        let report = Report::new(host, [runs, vec![on_disk, small]].concat());
        let varied_columns = head(&report);
        for name in ["durability", "log slots", "vs memory"] {
            assert!(varied_columns.iter().any(|shown| shown == name), "{name}");
        }
        let text = comparison(&report).to_string();
        assert!(text.contains("0.20 (0.20-0.20)"), "5 000 / 25 000: {text}");
    }

    #[test]
    fn process_is_compared_with_disk_of_same_repetition() {
        use Durability::{Disk, Process};
        let runs = [(Process, 0, 800.0), (Disk, 0, 100.0), (Disk, 1, 50.0), (Process, 1, 600.0)];
        let runs = runs.map(|(durability, repeat, rate)| {
            let mut run = run("ebpf", repeat, rate);
            run.setting.durability = durability;
            run
        });
        let text = comparison(&Report::new(host(), runs.into())).to_string();
        assert!(text.contains("vs disk") && text.contains("10.00 (9.00-11.00)"), "{text}");
    }

    #[test]
    fn side_by_side_shows_the_ratio() {
        let text = side_by_side(&report()).to_string();
        assert!(text.contains("eBPF") && text.contains("kernel UDP"), "{text}");
        assert!(text.contains("x2.50") && text.contains("x0.40"), "{text}");
    }

    #[test]
    fn numbers_are_readable() {
        assert_eq!(format_thousands(1234567.4), "1 234 567");
        assert_eq!(format_thousands(999.0), "999");
        assert_eq!(format_rounded(12.34), "12.3");
        assert_eq!(format_rounded(1234.5), "1234");
    }
}
