//! The schema of `bench --json`, and the summary computed from its runs.
//!
//! The speed of a noisy machine changes from minute to minute, so backends are never compared by their
//! averages. Each repetition of a setting runs the backends back to back and yields one ratio between them.
//! The summary is the median of these ratios.

mod pairs;
mod summary;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::workload::{Load, Outcome};
use crate::server::choices::BackendChoice;
use electrode_replica::internal::client::Node;
use electrode_replica::internal::config::{LOG_SLOTS_DEFAULT, MTU_DEFAULT};
use electrode_replica::{Batching, Durability, Group};

pub use self::pairs::{Pairs, Repeat};
pub use self::summary::{Series, Summary, name, series, summarise};

/// Version of the schema.
pub const SCHEMA: u32 = 1;
/// The backend that the others are compared with.
pub const BASELINE: &str = "udp";

/// A benchmark report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The format version, [`SCHEMA`].
    pub schema: u32,
    pub host: Host,
    /// Every run, in the order in which they ran.
    pub runs: Vec<Run>,
    /// Performance ratios between backends and settings, computed from `runs`.
    pub summary: Vec<Summary>,
}

/// The machine on which a report was measured.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The kernel's version number.
    pub kernel: String,
    pub cpus: usize,
    /// Ingress hook of the eBPF runs; empty if there were none.
    pub hook: String,
    /// The network: `bridge` or `loopback`, or `network` in a report of `load`.
    pub fabric: String,
    /// The measured commit, with the suffix `-dirty` if the tree had changes. Empty if unknown.
    pub commit: String,
}

/// Requests per Prepare: 1 or "auto".
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Batch(pub Batching);

impl std::fmt::Display for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self.0 {
            Batching::One => "1",
            Batching::Auto => "auto",
        })
    }
}

impl std::str::FromStr for Batch {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "1" | "one" => Ok(Self(Batching::One)),
            "auto" => Ok(Self(Batching::Auto)),
            _ => Err(format!("'{text}' is not a batching mode: use 1 or auto")),
        }
    }
}

impl Serialize for Batch {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Batching::One => serializer.serialize_u8(1),
            Batching::Auto => serializer.serialize_str("auto"),
        }
    }
}

impl<'de> Deserialize<'de> for Batch {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match serde_json::Value::deserialize(deserializer)? {
            value if value == 1 => Ok(Self(Batching::One)),
            value if value == "auto" => Ok(Self(Batching::Auto)),
            _ => Err(serde::de::Error::custom("batch must be 1 or \"auto\"")),
        }
    }
}

/// The parameters that comparable runs share.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Setting {
    pub replicas: usize,
    /// Client sessions, each with at most one request in flight.
    pub clients: usize,
    /// The open-loop arrival rate per second, or `None` for a closed loop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate_rps: Option<u32>,
    /// Size of the values.
    pub payload_bytes: usize,
    /// Requests per Prepare.
    pub batch: Batch,
    pub durability: Durability,
    #[serde(default)]
    pub authentication: bool,
    /// Whether the keys of members and clients also encrypt.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encryption: bool,
    #[serde(default = "log_slots_default")]
    pub log_slots: u32,
    /// The MTU between replicas, or `None` for 1500.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    /// The percentage of reads. `None` is the default mix, with one read in eight and some deletes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads: Option<u8>,
    /// The key set. `None` is four keys per client, used round-robin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<super::workload::Keys>,
    /// Whether read leases were disabled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_leases: bool,
    /// Whether the kernel read cache was disabled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_kernel_reads: bool,
    /// Whether the leader had a separate TX thread.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub two_threads: bool,
    /// Whether each request was sent as its own packet, without GSO.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "apart")]
    pub no_gso: bool,
    /// The number of generator threads, or `None` for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generators: Option<u8>,
}

impl Default for Setting {
    fn default() -> Self {
        Self {
            replicas: 3,
            clients: 1,
            rate_rps: None,
            payload_bytes: 64,
            batch: Batch(Batching::One),
            durability: Durability::Memory,
            authentication: false,
            encryption: false,
            log_slots: LOG_SLOTS_DEFAULT,
            mtu: None,
            reads: None,
            keys: None,
            no_leases: false,
            no_kernel_reads: false,
            two_threads: false,
            no_gso: false,
            generators: None,
        }
    }
}

impl Setting {
    pub(super) fn without_keys(self) -> Self {
        Self { authentication: false, encryption: false, ..self }
    }

    /// Returns what the keys do, if there are any.
    pub(super) fn protection(&self) -> Option<&'static str> {
        self.authentication.then_some(if self.encryption { "encrypted" } else { "authenticated" })
    }

    pub(super) fn load(&self) -> Load {
        let Self { clients, payload_bytes, rate_rps, reads, no_gso, keys, .. } = *self;
        Load {
            clients,
            payload_bytes,
            rate: rate_rps.map(f64::from),
            reads,
            no_gso,
            // The burst size: requests arrive one at a time.
            together: 1,
            keys,
        }
    }
}

/// Returns the value for [`Setting::mtu`]: `None` for the default MTU, and `Some` for jumbo frames.
pub fn non_default_mtu(mtu: u32) -> Option<u32> {
    (mtu != MTU_DEFAULT).then_some(mtu)
}

fn log_slots_default() -> u32 {
    LOG_SLOTS_DEFAULT
}

impl std::fmt::Display for Setting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { replicas, clients, batch, payload_bytes, .. } = self;
        let s = if *clients == 1 { "" } else { "s" };
        let auth = self.protection().map(|protection| format!(", {protection}")).unwrap_or_default();
        let rate = self.rate_rps.map(|rate| format!(" at {rate}/s")).unwrap_or_default();
        write!(
            f,
            "{replicas} replicas, {clients} client{s}{rate}, batch {batch}, {payload_bytes} bytes{auth}"
        )?;
        if self.durability != Durability::Memory {
            write!(f, ", {}", self.durability)?;
        }
        if self.log_slots != LOG_SLOTS_DEFAULT {
            write!(f, ", {} slots", self.log_slots)?;
        }
        if let Some(mtu) = self.mtu {
            write!(f, ", MTU {mtu}")?;
        }
        if let Some(percent) = self.reads {
            write!(f, ", {percent} % reads")?;
        }
        if let Some(keys) = self.keys {
            write!(f, ", {keys}")?;
        }
        if self.no_leases {
            write!(f, ", no leases")?;
        }
        if self.no_kernel_reads {
            write!(f, ", no kernel reads")?;
        }
        if self.two_threads {
            write!(f, ", two threads")?;
        }
        if self.no_gso {
            write!(f, ", no client GSO")?;
        }
        Ok(())
    }
}

/// One run of one backend.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// `ebpf`, `udp`, `udp-sendto` or `udp-multicast`. `load` reports `mixed` if the voters differ.
    pub backend: String,
    /// The offloads that were not turned off; empty on the UDP backends.
    pub offloads: Vec<String>,
    /// Whether `fast_ack` did not run all the same, which is the default with durability `disk`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_kernel_log: bool,
    /// Ingress hook that was used; empty on the UDP backends.
    #[serde(default)]
    pub hook: String,
    #[serde(flatten)]
    pub setting: Setting,
    /// Index of the repetition, from 0. The runs of one repetition were interleaved.
    pub repeat: usize,
    /// Duration of the measurement window.
    pub seconds: f64,
    /// Requests completed within the window.
    pub requests: u64,
    /// Wrong or missing responses.
    pub errors: u64,
    /// Requests retransmitted after a timeout.
    #[serde(default)]
    pub retries: u64,
    pub throughput_rps: f64,
    /// The latency, from the first send in a closed loop and from the scheduled arrival in an open loop. See
    /// [`crate::lab::workload::Outcome::latency`] for requests that are still pending when the window ends.
    pub latency_us: Latency,
    /// Busy time of the whole machine per request.
    pub cpu_us_per_request: f64,
    /// CPU time of the leader's process per request.
    #[serde(default)]
    pub leader_cpu_us_per_request: f64,
    /// The user-space part of the leader's CPU time.
    #[serde(default)]
    pub leader_user_us_per_request: f64,
    /// Mean CPU time of a follower's process per request.
    #[serde(default)]
    pub follower_cpu_us_per_request: f64,
    pub leader_syscalls_per_request: f64,
    /// Mean system calls of a follower per request.
    pub follower_syscalls_per_request: f64,
}

impl Run {
    /// Builds a run from the load generator's measurements and the backend that `node` reports. The CPU costs are left at zero.
    pub(super) fn of(outcome: &Outcome, node: &Node, group: &Group) -> Self {
        let ebpf = node.backend == BackendChoice::Ebpf.as_str();
        Self {
            backend: node.backend.clone(),
            offloads: if ebpf { group.offloads.names() } else { Vec::new() },
            no_kernel_log: ebpf && group.active_offloads() != group.offloads,
            hook: if ebpf { node.hook.clone() } else { String::new() },
            seconds: round(outcome.seconds, 3),
            requests: outcome.requests,
            errors: outcome.errors,
            retries: outcome.retries,
            throughput_rps: round(outcome.rate(), 1),
            latency_us: Latency::of(&outcome.latency),
            ..Self::default()
        }
    }
}

/// Percentiles in microseconds.
#[derive(Copy, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    pub p999: f64,
    pub max: f64,
}

impl Latency {
    /// Computes the percentiles of a histogram of nanoseconds.
    pub fn of(nanoseconds: &Histogram<u64>) -> Self {
        let at = |q: f64| round(nanoseconds.value_at_quantile(q) as f64 / 1000.0, 1);
        Self {
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            max: round(nanoseconds.max() as f64 / 1000.0, 1),
        }
    }
}

impl Report {
    /// Creates a report and computes its summary.
    pub fn new(host: Host, runs: Vec<Run>) -> Self {
        let summary = summarise(&runs);
        Self { schema: SCHEMA, host, runs, summary }
    }

    /// Parses the output of [`Report::to_json`].
    pub fn from_json(text: &str) -> Result<Self, String> {
        let report: Self = serde_json::from_str(text)
            .map_err(|e| format!("not a `bench --json` or `load --json` report: {e}"))?;
        match report.schema {
            SCHEMA => Ok(report),
            other => Err(format!("the report has schema {other}; this program supports {SCHEMA}")),
        }
    }

    /// Returns the number of wrong or missing responses in all runs.
    pub fn errors(&self) -> u64 {
        self.runs.iter().map(|run| run.errors).sum()
    }

    /// Serialises the report with one line per run and per ratio, which keeps diffs readable.
    pub fn to_json(&self) -> String {
        self.to_json_with(&[])
    }

    /// Like [`Report::to_json`], with additional top-level fields.
    pub(super) fn to_json_with(&self, fields: &[(&str, serde_json::Value)]) -> String {
        let Self { schema, host, runs, summary } = self;
        let fields: String = fields.iter().map(|(name, value)| format!(",\n\"{name}\":{value}")).collect();
        let host = json(host);
        let (runs, summary) = (lines(runs), lines(summary));
        format!(
            "{{\"schema\":{schema},\n\"host\":{host},\n\"runs\":[{runs}],\n\"summary\":[{summary}]{fields}}}\n"
        )
    }
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("numbers and strings serialise")
}

fn lines(values: &[impl Serialize]) -> String {
    values.iter().map(|value| format!("\n{}", json(value))).collect::<Vec<_>>().join(",")
}

/// Returns the median, or `None` if `values` is empty or one is not finite.
pub fn median(values: &[f64]) -> Option<f64> {
    quantile(values, 0.5)
}

/// Returns the quantile `q` in 0..=1, by linear interpolation between the closest ranks.
pub fn quantile(values: &[f64], q: f64) -> Option<f64> {
    if values.is_empty() || values.iter().any(|value| !value.is_finite()) {
        return None;
    }
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = q.clamp(0.0, 1.0) * (sorted.len() - 1) as f64;
    let (low, high) = (sorted[rank.floor() as usize], sorted[rank.ceil() as usize]);
    Some(low + (high - low) * rank.fract())
}

/// Rounds to `decimals` decimal places.
pub fn round(value: f64, decimals: i32) -> f64 {
    let scale = 10f64.powi(decimals);
    (value * scale).round() / scale
}

#[cfg(test)]
mod tests;
