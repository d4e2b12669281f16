//! A replica in numbers, for Prometheus and whoever reads OpenMetrics.

use std::fmt;

use hyper::header::HeaderValue;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use electrode_replica::Verb;
use electrode_replica::core::stages::Times;
use electrode_replica::core::status::{Counters, RoleName, Transfer};
use electrode_replica::core::tally::{Outcome, Tally};
use electrode_replica::node::vitals::Vitals;

/// Of what [`of`] gives.
pub const CONTENT_TYPE: HeaderValue =
    HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");

/// The text of one look.
pub fn of(vitals: Vitals) -> String {
    let mut registry = Registry::with_prefix("electrode");
    registry.register_collector(Box::new(Page(vitals)));
    let mut text = String::new();
    encode(&mut text, &registry).expect("a string takes everything");
    text
}

#[derive(Debug)]
struct Page(Vitals);

/// A number and its label, if it has one.
type Sample = (Option<String>, f64);

/// Writes what shares a name.
struct Writer<'a>(DescriptorEncoder<'a>);

impl Writer<'_> {
    fn samples(
        &mut self,
        kind: MetricType,
        name: &str,
        help: &str,
        label: &str,
        samples: impl IntoIterator<Item = Sample>,
    ) -> fmt::Result {
        let mut metric = self.0.encode_descriptor(name, help, None, kind)?;
        for (value, number) in samples {
            let labels: Vec<(&str, String)> = value.map(|value| (label, value)).into_iter().collect();
            let mut one = metric.encode_family(&labels)?;
            match kind {
                MetricType::Counter => one.encode_counter::<NoLabelSet, f64, u64>(&number, None)?,
                _ => one.encode_gauge(&number)?,
            }
        }
        Ok(())
    }

    fn gauge(&mut self, name: &str, help: &str, number: u64) -> fmt::Result {
        self.samples(MetricType::Gauge, name, help, "", [(None, number as f64)])
    }

    fn counters<'s>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        counts: impl IntoIterator<Item = (&'s str, u64)>,
    ) -> fmt::Result {
        let samples = counts.into_iter().map(|(value, count)| (Some(value.to_owned()), count as f64));
        self.samples(MetricType::Counter, name, help, label, samples)
    }

    fn answers(&mut self, answers: &Tally) -> fmt::Result {
        let help = "Client requests by kind and outcome";
        let mut metric = self.0.encode_descriptor("requests", help, None, MetricType::Counter)?;
        for (verb, outcome, count) in answers.each() {
            let kind = if verb == Verb::Read { "read" } else { "write" };
            let labels = [("kind", kind), ("outcome", name_of(outcome))];
            metric.encode_family(&labels)?.encode_counter::<NoLabelSet, f64, u64>(&(count as f64), None)?;
        }
        Ok(())
    }

    fn times(&mut self, name: &str, help: &str, stages: [(&str, &Times); 4]) -> fmt::Result {
        const NS: f64 = 1e9;
        let mut metric = self.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (stage, times) in stages {
            let bound = |ns: Option<u64>| ns.map_or(f64::INFINITY, |ns| ns as f64 / NS);
            let buckets: Vec<_> = times.buckets().map(|(ns, count)| (bound(ns), count)).collect();
            let labels = [("stage", stage)];
            let (sum, count) = (times.sum_ns() as f64 / NS, times.count());
            metric.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }
}

fn name_of(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Done => "done",
        Outcome::NotLeader => "not_leader",
        Outcome::TryAgain => "try_again",
        Outcome::Bad => "bad",
        Outcome::Full => "full",
        Outcome::SessionUnknown => "session_unknown",
        Outcome::Stale => "stale",
    }
}

impl Collector for Page {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (out, Vitals { status, stages, answers, lag_ops, silent }) = (&mut Writer(encoder), &self.0);
        let (replica, node) = (&status.replica, &status.node);
        out.gauge("leads", "1 if this replica is the leader", (replica.role == RoleName::Leader).into())?;
        out.gauge(
            "ready",
            "1 if this replica is the leader or is in contact with it",
            self.0.is_ready().into(),
        )?;
        out.gauge("view", "Current view number, which increases with each leader change", replica.view.0)?;
        out.gauge("log_last_op", "Last op in the log", replica.last_op.0)?;
        out.gauge("committed_op", "Last op known to be committed", replica.commit.0)?;
        out.gauge("applied_op", "Last op applied to the state machine", replica.applied.0)?;
        out.gauge("log_bytes", "Payload bytes in the log", replica.log_bytes)?;
        out.gauge("state_bytes", "Estimated memory usage of the state", replica.state_bytes)?;
        if let Some(max) = replica.state_bytes_max {
            out.gauge("state_bytes_max", "Memory limit of the state", max)?;
        }
        out.gauge("keys", "Number of keys in the state", replica.keys)?;
        out.gauge("client_sessions", "Number of sessions in the client table", replica.client_sessions)?;
        out.gauge("diverged", "1 if this replica's state has diverged", replica.diverged.is_some().into())?;
        let is_fast = node.has_programs() && node.bypassed.is_none();
        out.gauge(
            "fast_path",
            "1 if acknowledgements and quorum counting are offloaded to the kernel",
            is_fast.into(),
        )?;

        if let Some(Transfer { bytes, of_bytes }) = replica.transfer {
            out.gauge("transfer_bytes", "Bytes received in the current state transfer", bytes)?;
            out.gauge("transfer_of_bytes", "Total bytes of the current state transfer", of_bytes)?;
        }

        out.answers(answers)?;
        let Counters { view_changes, steps_down, recoveries, catch_ups, .. } = replica.counters;
        let Counters { resends, repairs, snapshots_refused, ops_applied, .. } = replica.counters;
        let Counters { requests_cached, requests_in_flight, reads_by_lease, reads_by_tails, .. } =
            replica.counters;
        out.counters(
            "events",
            "Replica events by type",
            "event",
            [
                ("view_change", view_changes),
                ("step_down", steps_down),
                ("recovery", recoveries),
                ("catch_up", catch_ups),
                ("resend", resends),
                ("repair", repairs),
                ("snapshot_refused", snapshots_refused),
                ("op_applied", ops_applied),
                ("request_repeated", requests_in_flight),
                ("answer_repeated", requests_cached),
                ("read_by_lease", reads_by_lease),
                ("read_by_tails", reads_by_tails),
            ],
        )?;
        let stages = [
            ("queued", &stages.queued),
            ("sent", &stages.sent),
            ("committed", &stages.committed),
            ("applied", &stages.applied),
        ];
        out.times("batch_seconds", "Batch latency at the leader, by stage", stages)?;

        let of_members = |numbers: Vec<Option<u64>>| {
            let numbers = numbers.into_iter().enumerate();
            numbers.filter_map(|(id, number)| Some((Some(id.to_string()), number? as f64)))
        };
        let members = silent.len();
        let silent = silent.iter().map(|silent| Some((*silent).into())).collect();
        let lag = of_members(lag_ops.clone());
        out.samples(
            MetricType::Gauge,
            "member_lag_ops",
            "Replication lag of a follower in ops, as seen by the leader",
            "member",
            lag,
        )?;
        let silent = of_members(silent);
        out.samples(
            MetricType::Gauge,
            "member_silent",
            "1 if the member does not respond to this replica",
            "member",
            silent,
        )?;

        let narrow =
            (0..members).map(|id| Some(u64::from(node.narrow.iter().any(|member| member.index() == id))));
        out.samples(
            MetricType::Gauge,
            "member_narrow",
            "1 if only large packets to the member are lost (path MTU black hole)",
            "member",
            of_members(narrow.collect()),
        )?;

        let named = |(name, count): (&String, &u64)| (Some(name.clone()), *count as f64);
        let kernel = node.verdicts.iter().map(named);
        out.samples(
            MetricType::Counter,
            "kernel_packets",
            "Packets handled by the kernel programs, by verdict",
            "verdict",
            kernel,
        )?;
        let process = node.endpoint.iter().map(named);
        out.samples(MetricType::Counter, "endpoint", "User-space packet counters", "what", process)?;
        let calls = [(None, node.syscalls as f64)];
        out.samples(MetricType::Counter, "system_calls", "System calls to send, receive and wait", "", calls)
    }
}
