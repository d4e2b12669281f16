//! Tests of merging `load` reports.

use super::*;
use crate::lab::fixtures::{host, run};
use hdrhistogram::Histogram;
use proptest::prelude::*;

/// Returns the report of one generator with a single run.
fn report(name: &str, began_ms: u64, latency: &Histogram<u64>) -> LoadReport {
    let run = Run { requests: latency.len(), latency_us: Latency::of(latency), ..run("udp", 0, 1000.0) };
    let window = Window {
        generators: vec![name.to_owned()],
        began_ms,
        generator_cpu: 0.5,
        problems: vec![],
        latency_ns: counts(latency),
    };
    LoadReport { report: Report::new(host(), vec![run]), windows: vec![window] }
}

fn histogram(values: &[u64]) -> Histogram<u64> {
    latencies(&values.iter().map(|value| (*value, 1)).collect::<Vec<_>>())
}

/// Returns the error for the second report.
fn merge_error(reports: &[LoadReport]) -> String {
    let (index, reason) = LoadReport::join(reports).unwrap_err();
    assert_eq!(index, 1);
    reason
}

proptest! {
    #[test]
    fn merged_histogram_has_all_values(
        first in prop::collection::vec(1u64..90_000_000_000, 1..200),
        second in prop::collection::vec(1u64..90_000, 1..200),
    ) {
        let reports = [report("a", 0, &histogram(&first)), report("b", 40, &histogram(&second))];
        let read = reports.each_ref().map(|part| LoadReport::from_json(&part.to_json()).unwrap());
        prop_assert_eq!(&read, &reports);
        let merged = LoadReport::join(&read).unwrap();
        let all = histogram(&[first, second].concat());
        prop_assert_eq!(&merged.windows[0].latency_ns, &counts(&all));
        let run = &merged.report.runs[0];
        prop_assert_eq!((run.latency_us, run.requests), (Latency::of(&all), all.len()));
        prop_assert_eq!((run.throughput_rps, run.setting.clients), (2000.0, 32));
    }
}

#[test]
fn only_concurrent_runs_are_merged() {
    let latency = histogram(&[5]);
    let first = report("a", 10_000, &latency);
    assert!(LoadReport::join(&[first.clone(), report("b", 10_400, &latency)]).is_ok());
    let text = merge_error(&[first.clone(), report("b", 12_000, &latency)]);
    assert!(text.contains("3.0 of 5.0 s overlap") && text.contains("--start-at"), "{text}");
    assert!(merge_error(&[first.clone(), report("b", 90_000, &latency)]).contains("0.0 of 5.0 s"));
    // A merged report cannot be merged with one of its inputs.
    let merged = LoadReport::join(&[first.clone(), report("b", 10_000, &latency)]).unwrap();
    assert!(merge_error(&[first.clone(), merged]).contains("already included in another report"));
    let mut larger = report("b", 10_000, &latency);
    larger.report.runs[0].setting.payload_bytes = 1000;
    assert!(merge_error(&[first.clone(), larger]).contains("more than clients and rate"));
    let mut open = report("b", 10_000, &latency);
    open.report.runs[0].setting.rate_rps = Some(1000);
    assert!(merge_error(&[first, open]).contains("more than clients and rate"));
}

#[test]
fn bench_report_cannot_be_merged() {
    let bench = Report::new(host(), vec![run("udp", 0, 1000.0)]);
    assert!(LoadReport::from_json(&bench.to_json()).unwrap_err().contains("load --json"));
    let load = report("a", 0, &histogram(&[7]));
    assert_eq!(Report::from_json(&load.to_json()), Ok(load.report));
}
