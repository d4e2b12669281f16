//! Decides whether a benchmark passed.

use super::run::Measured;
use crate::lab::distinct::distinct;
use crate::lab::report::{BASELINE, Report};
use crate::lab::runner::Results;
use crate::server::choices::BackendChoice;

/// Prints whether all checks passed, and returns the exit code.
pub fn verdict(report: &Report, measured: &[Measured]) -> u8 {
    results(report, measured).verdict()
}

pub(in crate::lab) fn results(report: &Report, measured: &[Measured]) -> Results {
    let checked: u64 = measured.iter().map(|m| m.checked).sum();
    let success = format!(
        "All {checked} responses were correct, and in every run all replicas ended in the same state."
    );
    let errors = Vec::from_iter(failure(report, checked));
    Results { json: report.to_json(), errors, success: Some(success), ..Results::default() }
}

fn failure(report: &Report, checked: u64) -> Option<String> {
    if report.errors() > 0 {
        return Some(format!("{} of {checked} responses were wrong or missing (see above)", report.errors()));
    }
    let stalled = report.runs.iter().find(|run| run.requests == 0)?;
    Some(format!("{} completed no request in a measurement window ({})", stalled.backend, stalled.setting))
}

/// Returns an error message if, for some setting, the throughput ratio ebpf / udp is below `floor`, or a
/// repetition lacks the run of either backend.
pub(crate) fn check_speedup(report: &Report, floor: f64, repeats: usize) -> Option<String> {
    let ebpf = BackendChoice::Ebpf.as_str();
    distinct(report.runs.iter().map(|run| run.setting)).into_iter().find_map(|setting| {
        let mut compared = report.summary.iter().filter(|s| s.setting == setting);
        let compared = compared.find(|s| s.backend == ebpf && s.vs == BASELINE);
        let pairs = compared.map_or(0, |s| s.pairs);
        if pairs != repeats {
            return Some(format!(
                "--at-least {floor}: {pairs} of {repeats} pairs were compared ({setting}); it needs \
                 --backends udp,ebpf and a response in every run"
            ));
        }
        let ratio = compared.map(|s| s.throughput_ratio).filter(|ratio| *ratio < floor)?;
        Some(format!("ebpf was {ratio} times as fast as udp, less than {floor} ({setting}; {pairs} pairs)"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::fixtures::{host, run};

    #[test]
    fn ratio_below_floor_fails() {
        let report = Report::new(host(), vec![run("udp", 0, 100.0), run("ebpf", 0, 150.0)]);
        assert_eq!(check_speedup(&report, 1.5, 1), None);
        assert!(check_speedup(&report, 1.6, 1).unwrap().contains("1.5 times"));
    }

    #[test]
    fn missing_pair_fails() {
        let mut runs = vec![run("udp", 0, 100.0), run("ebpf", 0, 150.0), run("udp", 1, 100.0)];
        let check = |runs: &[_]| check_speedup(&Report::new(host(), runs.to_vec()), 1.0, 2);
        assert!(check(&runs).unwrap().contains("1 of 2 pairs"));
        runs.push(run("ebpf", 1, 150.0));
        assert_eq!(check(&runs), None);
        let mut unpaired = run("ebpf", 0, 150.0);
        unpaired.setting.clients = 1;
        runs.push(unpaired);
        let text = check(&runs).unwrap();
        assert!(text.contains("0 of 2 pairs") && text.contains("1 client,"), "{text}");
    }

    #[test]
    fn run_without_responses_fails() {
        let mut runs = vec![run("udp", 0, 100.0), run("ebpf", 0, 0.0)];
        let check = |runs: &[_]| failure(&Report::new(host(), runs.to_vec()), 500);
        assert!(check(&runs).unwrap().contains("ebpf completed no request"));
        assert_eq!(check(&runs[..1]), None);
        runs[0].errors = 3;
        assert!(check(&runs).unwrap().contains("3 of 500 responses"));
    }
}
