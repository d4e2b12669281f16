//! Runs several variants of a benchmark under criterion and prints a one-line summary.

use std::time::Duration;

use criterion::measurement::WallTime;
use criterion::{BenchmarkGroup, Criterion};
use electrode::config::Offloads;

use crate::{Group, GroupConfig, Testbed};

/// How long criterion measures each variant.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Effort {
    /// For routines that time nearly all of their work.
    Normal,
    /// For routines that spend most of their time in untimed setup. Criterion counts only the timed part
    /// towards its time budget, so these routines get a much smaller budget.
    SetupHeavy,
}

/// A set of benchmark variants. The first is the baseline of [`Comparison::finish`].
pub struct Comparison<'a> {
    name: String,
    group: BenchmarkGroup<'a, WallTime>,
    medians_ns: Vec<(String, f64)>,
}

/// Minimum number of samples for reporting a median. With `--test`, criterion takes only one sample.
const SAMPLES_MIN: usize = 5;

impl<'a> Comparison<'a> {
    /// Starts a comparison with a name such as `broadcast/2_peers_64_bytes`.
    pub fn new(criterion: &'a mut Criterion, name: String, effort: Effort) -> Self {
        let mut group = criterion.benchmark_group(name.clone());
        let (warm_up_ms, measure_ms) = match effort {
            Effort::Normal => (150, 600),
            Effort::SetupHeavy => (2, 10),
        };
        group
            .sample_size(20)
            .warm_up_time(Duration::from_millis(warm_up_ms))
            .measurement_time(Duration::from_millis(measure_ms));
        Self { name, group, medians_ns: Vec::new() }
    }

    /// Measures one variant. `routine` runs the given number of iterations and returns their duration.
    pub fn variant(&mut self, name: &str, mut routine: impl FnMut(u64) -> Duration) {
        let mut samples = Vec::new();
        self.group.bench_function(name, |bencher| {
            bencher.iter_custom(|iterations| {
                let elapsed = routine(iterations);
                samples.push(elapsed.as_nanos() as f64 / iterations as f64);
                elapsed
            });
        });
        if samples.len() >= SAMPLES_MIN {
            self.medians_ns.push((name.to_owned(), median(&mut samples)));
        }
    }

    /// Measures `routine` on a new group for each backend, verifies each group and prints the summary.
    pub fn backends(
        mut self,
        testbed: &Testbed,
        offloads: Offloads,
        payload_bytes: usize,
        routine: impl Fn(&mut Group, u64) -> Duration,
    ) {
        let members = testbed.members().len();
        for backend in if members > 2 { testbed.backends() } else { testbed.unicast_backends() } {
            let mut group = Group::open(testbed, GroupConfig { members, backend, offloads, payload_bytes });
            self.variant(backend.name(), |iterations| routine(&mut group, iterations));
            group.wait_for_all_acks();
            group.verify();
        }
        self.finish();
    }

    /// Prints the summary, with each variant's speed-up over the first.
    pub fn finish(self) {
        let baseline = self.medians_ns.first().map(|(_, ns)| *ns);
        self.finish_against(baseline);
    }

    /// Prints the summary without speed-ups, for variants that do different work.
    pub fn finish_without_baseline(self) {
        self.finish_against(None);
    }

    fn finish_against(self, baseline_ns: Option<f64>) {
        self.group.finish();
        if !self.medians_ns.is_empty() {
            println!("== {}: {}\n", self.name, summary(&self.medians_ns, baseline_ns));
        }
    }
}

fn median(samples: &mut [f64]) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples[samples.len() / 2]
}

/// Formats each median with its speed-up over the baseline.
fn summary(medians_ns: &[(String, f64)], baseline_ns: Option<f64>) -> String {
    let format_median = |(name, ns): &(String, f64)| match baseline_ns {
        Some(baseline_ns) => format!("{name} {} (x{:.2})", format_ns(*ns), baseline_ns / ns),
        None => format!("{name} {}", format_ns(*ns)),
    };
    medians_ns.iter().map(format_median).collect::<Vec<_>>().join(", ")
}

fn format_ns(ns: f64) -> String {
    if ns < 1000.0 { format!("{ns:.0} ns") } else { format!("{:.2} us", ns / 1000.0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_shows_speedup_over_baseline() {
        let figures = [("udp-sendto".to_owned(), 9000.0), ("ebpf".to_owned(), 450.0)];
        let line = "udp-sendto 9.00 us (x1.00), ebpf 450 ns (x20.00)";
        assert_eq!(summary(&figures, Some(9000.0)), line);
        assert_eq!(summary(&figures[1..], None), "ebpf 450 ns");
    }

    #[test]
    fn median_ignores_outlier() {
        assert_eq!(median(&mut [5.0, 1e9, 4.0]), 5.0);
    }
}
