use super::*;
use crate::lab::report::tests::{host, run};
use hdrhistogram::Histogram;
use proptest::prelude::*;

/// What one generator wrote: a run whose window began then, with these latencies.
fn part(name: &str, began_ms: u64, latency: &Histogram<u64>) -> LoadReport {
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

/// The reason why the second does not belong to the first.
fn refused(parts: &[LoadReport]) -> String {
    let (part, reason) = LoadReport::join(parts).unwrap_err();
    assert_eq!(part, 1);
    reason
}

proptest! {
    #[test]
    fn joined_histograms_are_one_of_all_values(
        one in prop::collection::vec(1u64..90_000_000_000, 1..200),
        two in prop::collection::vec(1u64..90_000, 1..200),
    ) {
        let parts = [part("a", 0, &histogram(&one)), part("b", 40, &histogram(&two))];
        let read = parts.each_ref().map(|part| LoadReport::from_json(&part.to_json()).unwrap());
        prop_assert_eq!(&read, &parts);
        let joined = LoadReport::join(&read).unwrap();
        let all = histogram(&[one, two].concat());
        prop_assert_eq!(&joined.windows[0].latency_ns, &counts(&all));
        let run = &joined.report.runs[0];
        prop_assert_eq!((run.latency_us, run.requests), (Latency::of(&all), all.len()));
        prop_assert_eq!((run.throughput_rps, run.setting.clients), (2000.0, 32));
    }
}

#[test]
fn only_what_ran_together_is_joined() {
    let some = histogram(&[5]);
    let one = part("a", 10_000, &some);
    assert!(LoadReport::join(&[one.clone(), part("b", 10_400, &some)]).is_ok());
    let text = refused(&[one.clone(), part("b", 12_000, &some)]);
    assert!(text.contains("3.0 of 5.0 s overlap") && text.contains("--start-at"), "{text}");
    assert!(refused(&[one.clone(), part("b", 90_000, &some)]).contains("0.0 of 5.0 s"));
    // A result that was written beside its parts is none of them.
    let joined = LoadReport::join(&[one.clone(), part("b", 10_000, &some)]).unwrap();
    assert!(refused(&[one.clone(), joined]).contains("already included in another report"));
    let mut larger = part("b", 10_000, &some);
    larger.report.runs[0].setting.payload_bytes = 1000;
    assert!(refused(&[one.clone(), larger]).contains("more than clients and rate"));
    let mut open = part("b", 10_000, &some);
    open.report.runs[0].setting.rate_rps = Some(1000);
    assert!(refused(&[one, open]).contains("more than clients and rate"));
}

#[test]
fn a_report_of_bench_is_drawn_and_not_joined() {
    let bench = Report::new(host(), vec![run("udp", 0, 1000.0)]);
    assert!(LoadReport::from_json(&bench.to_json()).unwrap_err().contains("load --json"));
    let load = part("a", 0, &histogram(&[7]));
    assert_eq!(Report::from_json(&load.to_json()), Ok(load.report));
}
