//! Tests of chart selection and rendering.

use super::*;
use crate::lab::fixtures::{host, run};
use crate::lab::report::Batch;
use electrode_replica::internal::config::QUORUM_WINDOW_DEFAULT;
use electrode_replica::{Batching, Durability};

/// Returns three repetitions for each backend. `change` sets the varied parameter from a step number, 1 to 3.
fn sweep_runs(change: impl Fn(&mut Run, usize)) -> Vec<Run> {
    let mut runs = Vec::new();
    for repeat in 0..3 {
        for step in 1..4 {
            for (backend, factor) in [("udp", 1.0), ("ebpf", 2.5)] {
                let mut run = run(backend, repeat, factor * 1000.0 * (step + repeat) as f64);
                change(&mut run, step);
                runs.push(run);
            }
        }
    }
    runs
}

fn render_charts(runs: Vec<Run>) -> Vec<(String, String)> {
    let dir = tempfile::tempdir().unwrap();
    let paths = draw(&[Report::new(host(), runs)], &dir.path().join("plots")).unwrap();
    let name = |path: &PathBuf| path.file_stem().unwrap().to_string_lossy().into_owned();
    paths.iter().map(|path| (name(path), std::fs::read_to_string(path).unwrap())).collect()
}

#[test]
fn only_varied_parameters_are_drawn() {
    let names = |runs| render_charts(runs).into_iter().map(|(name, _)| name).collect::<Vec<_>>();
    let clients = sweep_runs(|run, step| run.setting.clients = step * 4);
    assert_eq!(names(clients), ["latency-throughput-5"]);
    let replicas = sweep_runs(|run, step| run.setting.replicas = 2 * step + 1);
    assert_eq!(names(replicas), ["throughput-replicas", "cpu-replicas"]);
    assert_eq!(names(sweep_runs(|run, step| run.setting.payload_bytes = step * 100)), ["throughput-payload"]);
    assert_eq!(
        names(sweep_runs(|run, step| run.setting.rate_rps = Some(step as u32 * 100))),
        ["latency-rate"]
    );
    assert_eq!(names(sweep_runs(|_, _| {})), [""; 0]);
    let authenticated = sweep_runs(|run, step| run.setting.authentication = step == 1);
    // promises.svg shows the cost of authentication and durability.
    assert_eq!(names(authenticated), ["promises"]);
    assert_eq!(names(sweep_runs(|run, step| run.setting.log_slots = 1024 << step)), ["throughput-slots"]);
    let offloads = sweep_runs(|run, step| {
        if run.backend == "ebpf" {
            run.offloads =
                ["broadcast", "fast_ack", "quorum"][..step].iter().map(|s| (*s).to_owned()).collect();
        }
    });
    assert_eq!(names(offloads), ["offloads"]);
}

#[test]
fn chart_has_labels_and_footer() {
    let (_, svg) = render_charts(sweep_runs(|run, step| run.setting.replicas = 2 * step + 1)).swap_remove(0);
    for text in [
        "requests/s",
        "replicas",
        "16 clients",
        "batch 1",
        "64 bytes",
        "udp",
        "ebpf",
        "Linux 6.18.44,",
        "quartiles",
    ] {
        assert!(svg.contains(text), "{text}: {svg}");
    }
}

#[test]
fn latency_ticks_name_their_unit() {
    let runs = sweep_runs(|run, step| {
        run.setting.clients = step;
        run.latency_us.p50 = 90.0;
        run.latency_us.p99 = 2e6;
    });
    let (_, svg) = render_charts(runs).swap_remove(0);
    for tick in ["100 us", "1 ms", "10 ms", "1 s"] {
        assert!(svg.lines().any(|line| line == tick), "{tick}: {svg}");
    }
}

#[test]
fn points_are_medians_with_quartiles() {
    let runs = sweep_runs(|run, step| run.setting.replicas = 2 * step + 1);
    let first = series(&runs)[0];
    let point = point(&first, &runs, 3.0, THROUGHPUT).unwrap();
    assert_eq!((point.y, point.quartiles), (2000.0, [1500.0, 2500.0]));
}

#[test]
fn sweep_with_most_values_is_drawn() {
    let mut runs = sweep_runs(|run, step| run.setting.replicas = 2 * step + 1);
    let mut other = run("udp", 0, 1.0);
    other.setting.payload_bytes = 9;
    runs.insert(0, other);
    let (setting, found) = sweep(&[Report::new(host(), runs)], &REPLICAS, |_| true).unwrap();
    assert_eq!((setting.payload_bytes, found.len()), (64, 18));
}

#[test]
fn curve_never_mixes_reports() {
    let runs = || sweep_runs(|run, step| run.setting.replicas = 2 * step + 1);
    let more = [runs(), runs().into_iter().filter(|run| run.backend == "udp").collect()].concat();
    let reports = [Report::new(host(), runs()), Report::new(host(), more)];
    let (_, found) = sweep(&reports, &REPLICAS, |_| true).unwrap();
    assert_eq!(found.len(), 27, "the larger of the two");
    // Each report has a single value. Only merging them would give two.
    let runs_with = |replicas| sweep_runs(|run, _| run.setting.replicas = replicas);
    let reports = [3, 5].map(|replicas| Report::new(host(), runs_with(replicas)));
    assert!(sweep(&reports, &REPLICAS, |_| true).is_none());
}

#[test]
fn incomparable_reports_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let report = |change: fn(&mut Report)| {
        let mut report = Report::new(host(), sweep_runs(|run, step| run.setting.clients = step));
        change(&mut report);
        report
    };
    let draw_with = |change| draw(&[report(|_| ()), report(change)], dir.path()).map_err(|e| e.to_string());
    assert!(draw_with(|report| report.host.hook.clear()).is_ok(), "without an ebpf run there is no hook");
    assert!(draw_with(|report| report.runs.iter_mut().for_each(|run| run.seconds = 5.1)).is_ok());
    let short = report(|report| report.runs.iter_mut().for_each(|run| run.seconds = 0.5));
    let late = report(|report| report.runs.iter_mut().for_each(|run| run.seconds = 0.58));
    assert!(draw(&[short, late], dir.path()).is_ok());
    type Case = (&'static str, fn(&mut Report));
    let cases: [Case; 6] = [
        ("kernel", |report| report.host.kernel = "6.1".into()),
        ("CPUs", |report| report.host.cpus = 4),
        ("network", |report| report.host.fabric = "loopback".into()),
        ("commit", |report| report.host.commit = "d".into()),
        ("hook", |report| report.host.hook = "xdp".into()),
        ("run duration differs (5.0 s, 0.5 s)", |report| {
            report.runs.iter_mut().for_each(|run| run.seconds = 0.5);
        }),
    ];
    for (what, change) in cases {
        let text = draw_with(change).unwrap_err();
        assert!(text.contains(what) && text.contains("cannot be plotted together"), "{text}");
    }
    // A third report that matches both does not hide their difference.
    let draw_error =
        |changes: [fn(&mut Report); 3]| draw(&changes.map(report), dir.path()).unwrap_err().to_string();
    let text =
        draw_error([|_| (), |report| report.host.hook.clear(), |report| report.host.hook = "xdp".into()]);
    assert!(text.contains("the hook differs (tc, xdp)"), "{text}");
    let text = draw_error([
        |_| (),
        |report| report.runs.iter_mut().for_each(|run| run.seconds = 5.2),
        |report| report.runs.iter_mut().for_each(|run| run.seconds = 5.4),
    ]);
    assert!(text.contains("the run duration differs (5.0 s, 5.4 s)"), "{text}");
}

#[test]
fn curve_ends_at_saturation() {
    // udp completes 2000 requests per second at rates of 2000, 4000 and 6000.
    let mut runs = sweep_runs(|run, step| {
        run.setting.rate_rps = Some(step as u32 * 2000);
        run.throughput_rps = if run.backend == "udp" { 2000.0 } else { step as f64 * 1970.0 };
    });
    let points = |runs: &[Run]| {
        let x_values = |name| {
            let chart =
                line_chart(&[Report::new(host(), runs.to_vec())], &RATE, "us", &[("", P50)], Scale::Linear);
            chart.unwrap().curve(name).map(|curve| curve.points.iter().map(|p| p.x).collect::<Vec<_>>())
        };
        ["udp", "ebpf"].map(x_values)
    };
    assert_eq!(points(&runs), [Some(vec![2000.0]), Some(vec![2000.0, 4000.0, 6000.0])]);
    // Points after the first saturated rate are omitted, even if they kept up.
    runs.iter_mut()
        .filter(|run| run.setting.rate_rps == Some(2000))
        .for_each(|run| run.throughput_rps = 1950.0);
    runs.iter_mut().filter(|run| run.backend == "udp").for_each(|run| run.throughput_rps = 9000.0);
    assert_eq!(points(&runs), [Some(vec![2000.0, 4000.0, 6000.0]), None]);
    // A backend that is saturated at the lowest rate has only a legend entry.
    runs.iter_mut().filter(|run| run.backend == "udp").for_each(|run| run.throughput_rps = 1.0);
    let chart = line_chart(&[Report::new(host(), runs.clone())], &RATE, "us", &[("", P50)], Scale::Linear);
    assert!(chart.is_none(), "no curve at all: {chart:?}");
    let ebpf = runs.iter_mut().filter(|run| run.backend == "ebpf");
    ebpf.for_each(|run| run.throughput_rps = run.setting.rate_rps.map_or(0.0, f64::from));
    let (_, svg) = render_charts(runs).swap_remove(0);
    assert_eq!(svg.matches("udp: below 98 % at the lowest rate").count(), 1, "{svg}");
    assert!(!svg.contains("udp p50") && !svg.contains("ebpf: below"), "{svg}");
    assert!(svg.contains("curves end where less than 98% of requests completed"), "{svg}");
}

#[test]
fn guarantee_bars_include_baseline() {
    let mut runs = vec![run("udp-sendto", 0, 5.0), run("udp", 0, 10.0), run("ebpf", 0, 20.0)];
    for (backend, authenticated, durability) in [
        ("udp", true, Durability::Memory),
        ("ebpf", false, Durability::Disk),
        ("ebpf", true, Durability::Disk),
        ("udp-multicast", true, Durability::Memory),
    ] {
        let mut run = run(backend, 0, 3.0);
        (run.setting.authentication, run.setting.durability) = (authenticated, durability);
        runs.push(run);
    }
    let chart = guarantees::draw(&runs).unwrap();
    let bars: Vec<_> = chart.bars_drawn().iter().map(|bar| (bar.name.as_str(), bar.colour)).collect();
    let (udp, ebpf) = (0, 1);
    let expected = [
        ("udp", udp),
        ("udp\n+ auth", udp),
        ("ebpf", ebpf),
        ("ebpf\n+ disk", ebpf),
        ("ebpf\n+ disk\n+ auth", ebpf),
    ];
    assert_eq!(bars, expected);
    assert_eq!(guarantees::draw(&runs[..3]), None);
}

#[test]
fn bars_and_curves_share_colours() {
    let mut single_offload = run("ebpf", 0, 15.0);
    single_offload.offloads = vec!["quorum".into()];
    let chart = offloads_chart(&[run("udp", 0, 10.0), single_offload, run("ebpf", 0, 20.0)]).unwrap();
    let bars: Vec<_> = chart.bars_drawn().iter().map(|bar| (bar.name.as_str(), bar.colour)).collect();
    assert_eq!(bars, [("udp", 0), ("ebpf (quorum)", FIXED_COLOUR_NAMES.len()), ("ebpf", 1)]);
}

#[test]
fn legend_is_above_all_points() {
    let (_, svg) = render_charts(sweep_runs(|run, step| run.setting.clients = step)).swap_remove(0);
    let y = |line: &str| line.split(" y=\"").nth(1)?.split('"').next()?.parse::<f64>().ok();
    let lines: Vec<&str> = svg.lines().collect();
    let legend_ys: Vec<f64> = (1..lines.len())
        .filter(|i| lines[*i].starts_with("ebpf p"))
        .filter_map(|i| y(lines[i - 1]))
        .collect();
    let whiskers = lines.iter().filter(|line| line.starts_with("<circle"));
    let top = whiskers.filter_map(|line| line.split(" cy=\"").nth(1)?.split('"').next()?.parse::<f64>().ok());
    let top = top.fold(f64::MAX, f64::min);
    assert!(legend_ys.len() == 2 && legend_ys.iter().all(|y| *y < top), "{legend_ys:?} {top} {svg}");
}

#[test]
fn first_report_with_most_bars_is_chosen() {
    let report = |authenticated: bool, settings: [(Batching, Durability); 3]| {
        let runs = settings.map(|(batch, durability)| {
            let mut run = run("ebpf", 0, 5.0);
            (run.setting.batch, run.setting.durability) = (Batch(batch), durability);
            run.setting.authentication = authenticated && durability != Durability::Memory;
            run
        });
        Report::new(host(), runs.to_vec())
    };
    let (one, auto) = (Batching::One, Batching::Auto);
    let (memory, process, disk) = (Durability::Memory, Durability::Process, Durability::Disk);
    let three = report(false, [(one, memory), (one, process), (one, disk)]);
    let with_keys = report(true, [(one, memory), (one, process), (one, disk)]);
    let two = report(false, [(one, memory), (one, disk), (auto, disk)]);
    let chosen = |reports: [&Report; 2]| {
        with_most_bars(&reports.map(Clone::clone), guarantees::draw).map(|chart| chart.bars_drawn().to_vec())
    };
    let bars = |report: &Report| guarantees::draw(&report.runs).map(|chart| chart.bars_drawn().to_vec());
    assert_eq!(chosen([&three, &two]), bars(&three));
    assert_eq!(chosen([&two, &three]), bars(&three));
    assert_eq!(chosen([&three, &with_keys]), bars(&three));
    assert_eq!(chosen([&with_keys, &three]), bars(&with_keys));
}

#[test]
fn slots_chart_notes_quorum_window() {
    let (_, svg) = render_charts(sweep_runs(|run, step| run.setting.log_slots = 1024 << step)).swap_remove(0);
    assert!(svg.contains("quorum window: min(4096, slots)"), "{svg}");
    assert!(LOG_SLOTS.note.contains(&QUORUM_WINDOW_DEFAULT.to_string()));
}

#[test]
fn omitted_runs_are_reported() {
    let omissions = |all: &[Vec<Run>]| {
        let reports: Vec<_> = all.iter().map(|runs| Report::new(host(), runs.clone())).collect();
        command::omissions(&["first".into(), "second".into()], &reports).concat()
    };
    let by_clients = || sweep_runs(|run, step| run.setting.clients = step);
    let by_keys = sweep_runs(|run, step| run.setting.authentication = step > 1);
    assert_eq!(omissions(&[by_clients(), by_keys]), "");
    let text = omissions(&[by_clients(), sweep_runs(|run, step| run.setting.clients = 10 * step)]);
    assert!(text.contains("omit 18 of the 18 runs in first") && !text.contains("second"), "{text}");
    let text = omissions(&[[by_clients(), vec![run("udp-sendto", 0, 1.0)]].concat()]);
    assert!(text.contains("omit 1 of the 19 runs in first, such as udp-sendto"), "{text}");
    let text = omissions(&[sweep_runs(|run, step| run.setting.rate_rps = Some(step as u32 * 100_000))]);
    assert!(text.contains("even the lowest rate saturated the group"), "{text}");
}

#[test]
fn unmeasured_cpu_time_has_no_chart() {
    let runs = sweep_runs(|run, step| (run.setting.replicas, run.cpu_us_per_request) = (step, 0.0));
    let names: Vec<_> = render_charts(runs).into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["throughput-replicas"]);
}
