//! Groups runs into series and summarises the ratios between them.

use serde::{Deserialize, Serialize};

use super::{BASELINE, Pairs, Repeat, Run, Setting, quantile};
use crate::server::choices::BackendChoice;
use electrode_replica::Durability;
use electrode_replica::internal::config::OffloadChoice;

impl Repeat for Run {
    fn repeat(&self) -> usize {
        self.repeat
    }

    fn requests(&self) -> u64 {
        self.requests
    }
}

/// Identifies a series: all repetitions of the same backend, offloads and setting.
#[derive(Copy, Clone, Debug, PartialEq)]
pub struct Series<'r> {
    pub backend: &'r str,
    pub offloads: &'r [String],
    pub setting: Setting,
}

impl<'r> Series<'r> {
    /// Returns the series of a run.
    pub fn of(run: &'r Run) -> Self {
        Self { backend: &run.backend, offloads: &run.offloads, setting: run.setting }
    }

    /// Selects the runs of this series.
    pub fn runs<'a>(&self, runs: &'a [Run]) -> impl Iterator<Item = &'a Run> {
        runs.iter().filter(move |run| Series::of(run) == *self)
    }

    /// Returns the median of a metric over this series.
    pub fn median(&self, runs: &[Run], value: impl Fn(&Run) -> f64) -> Option<f64> {
        self.quantile(runs, 0.5, value)
    }

    /// Returns a quantile of a metric over this series.
    pub fn quantile(&self, runs: &[Run], q: f64, value: impl Fn(&Run) -> f64) -> Option<f64> {
        quantile(&self.runs(runs).map(value).collect::<Vec<_>>(), q)
    }

    /// See [`name`].
    pub fn name(&self) -> String {
        name(self.backend, self.offloads)
    }
}

/// Returns the backend's name, followed by its offloads unless all are enabled.
pub fn name(backend: &str, offloads: &[String]) -> String {
    if backend != BackendChoice::Ebpf.as_str() || offloads.len() == OffloadChoice::ALL.names().len() {
        backend.to_owned()
    } else if offloads.is_empty() {
        format!("{backend} (no offloads)")
    } else {
        format!("{backend} ({})", offloads.join(", "))
    }
}

/// Returns all series, in order of first appearance.
pub fn series(runs: &[Run]) -> Vec<Series<'_>> {
    crate::lab::distinct::distinct(runs.iter().map(Series::of))
}

/// Ratios of one backend to the baseline in one setting.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    pub backend: String,
    #[serde(default)]
    pub offloads: Vec<String>,
    /// The baseline's backend: [`BASELINE`] in the same setting, or the same backend with one feature disabled.
    pub vs: String,
    /// Whether the baseline was authenticated.
    #[serde(default)]
    pub vs_authentication: bool,
    /// The baseline's durability mode.
    #[serde(default)]
    pub vs_durability: Durability,
    /// Whether the baseline had read leases disabled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub vs_no_leases: bool,
    /// Whether the baseline had the kernel read cache disabled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub vs_no_kernel_reads: bool,
    /// Whether the baseline's leader had a separate TX thread.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub vs_two_threads: bool,
    #[serde(flatten)]
    pub setting: Setting,
    /// The number of repetitions in which both the backend and its baseline ran.
    pub pairs: usize,
    /// Median throughput ratio; above 1 is better.
    pub throughput_ratio: f64,
    pub throughput_ratio_quartiles: [f64; 2],
    /// Median ratio of the median latencies; below 1 is better.
    pub p50_ratio: f64,
    /// Median ratio of the 99th percentiles.
    pub p99_ratio: f64,
    /// Median ratio of CPU time per request.
    pub cpu_ratio: f64,
}

/// Returns the median ratios of paired runs, in order of first appearance.
///
/// Each backend is compared with [`BASELINE`]. It is also compared with its own runs that have one of these
/// features disabled: authentication, durability, read leases, the kernel read cache or the TX thread. Pairs
/// in which a run completed no request are skipped.
pub fn summarise(runs: &[Run]) -> Vec<Summary> {
    let all = series(runs);
    let baseline =
        |subject: &Series<'_>| Series { backend: BASELINE, offloads: &[], setting: subject.setting };
    let to_baseline = all.iter().filter(|subject| subject.backend != BASELINE);
    let to_baseline = to_baseline.filter_map(|subject| compare(runs, *subject, baseline(subject)));
    let without_auth = |subject: &Series<'_>| subject.setting.without_keys();
    let in_memory = |subject: &Series<'_>| Setting { durability: Durability::Memory, ..subject.setting };
    let without_leases = |subject: &Series<'_>| Setting { no_leases: true, ..subject.setting };
    let without_kernel_reads = |subject: &Series<'_>| Setting { no_kernel_reads: true, ..subject.setting };
    let compare_without_feature = |without: fn(&Series<'_>) -> Setting| {
        let with_feature = all.iter().filter(move |subject| without(subject) != subject.setting);
        with_feature.filter_map(move |subject| {
            compare(runs, *subject, Series { setting: without(subject), ..*subject })
        })
    };
    to_baseline
        .chain(compare_without_feature(without_auth))
        .chain(compare_without_feature(in_memory))
        .chain(compare_without_feature(without_leases))
        .chain(compare_without_feature(without_kernel_reads))
        .chain(compare_without_feature(|subject| Setting { two_threads: false, ..subject.setting }))
        .collect()
}

fn compare(runs: &[Run], subject: Series<'_>, vs: Series<'_>) -> Option<Summary> {
    let pairs = Pairs::of(subject.runs(runs), vs.runs(runs));
    Some(Summary {
        backend: subject.backend.to_owned(),
        offloads: subject.offloads.to_vec(),
        vs: vs.backend.to_owned(),
        vs_authentication: vs.setting.authentication,
        vs_durability: vs.setting.durability,
        vs_no_leases: vs.setting.no_leases,
        vs_no_kernel_reads: vs.setting.no_kernel_reads,
        vs_two_threads: vs.setting.two_threads,
        setting: subject.setting,
        pairs: pairs.count(),
        throughput_ratio: pairs.median(|run| run.throughput_rps)?,
        throughput_ratio_quartiles: pairs.quartiles(|run| run.throughput_rps)?,
        p50_ratio: pairs.median(|run| run.latency_us.p50)?,
        p99_ratio: pairs.median(|run| run.latency_us.p99)?,
        cpu_ratio: pairs.median(|run| run.cpu_us_per_request)?,
    })
}
