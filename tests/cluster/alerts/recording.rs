//! Records the metrics of real replicas, and has promtool evaluate the alert rules over them.
//!
//! A test waits for a state, scrapes it, and says for how long it lasts. Minutes of monitoring thus take no time,
//! and the speed of the machine does not change what the rules see.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::process::Command;

use serde_json::json;

use super::RULES;
use crate::harness::*;

pub const SCRAPE_INTERVAL_S: usize = 15;
/// These alerts describe the machine that runs the test.
const HOST_ALERTS: &str = "ElectrodeVolumeSlow|ElectrodeVolumeNotPersistent|ElectrodeVolumeNearlyFull";

/// The samples of one scrape, by series without the target's labels.
pub type Samples = BTreeMap<String, f64>;

/// Scrapes a replica. Like Prometheus, it adds the series `up`.
pub fn scrape(group: &LoopbackGroup, id: usize) -> Samples {
    let response = TcpStream::connect(group.metrics(id)).map(|stream| http_get(stream, "/metrics"));
    let response = response.ok().filter(|response| response.starts_with("HTTP/1.1 200"));
    let body = response.as_ref().map_or("", |response| response.split_once("\r\n\r\n").unwrap().1);
    let samples =
        body.lines().filter(|line| !line.starts_with('#')).map(|line| line.rsplit_once(' ').unwrap());
    let samples = samples.map(|(series, value)| (series.to_owned(), value.parse().unwrap()));
    samples.chain([("up".to_owned(), f64::from(u8::from(response.is_some())))]).collect()
}

/// Scrapes a replica until `series` has this value.
pub fn scrape_when(group: &LoopbackGroup, id: usize, series: &str, value: f64) -> Samples {
    let what = format!("{series} {value} at replica {id}");
    wait_for(&what, || Some(scrape(group, id)).filter(|samples| samples.get(series) == Some(&value)))
}

#[derive(Default)]
pub struct Recording {
    /// The samples of each target at each scrape.
    scrapes: Vec<Vec<(usize, Samples)>>,
    /// The time of a check, its query, and whether that must have a result.
    checks: Vec<(usize, String, bool)>,
}

impl Recording {
    /// Appends scrapes for `seconds`, which find exactly these targets.
    pub fn hold(&mut self, seconds: usize, targets: impl IntoIterator<Item = (usize, Samples)>) {
        let (rules, mut targets) = (std::fs::read_to_string(RULES).unwrap(), Vec::from_iter(targets));
        for (_, samples) in &mut targets {
            samples.retain(|series, _| rules.contains(series.split('{').next().unwrap()));
        }
        self.scrapes.extend(std::iter::repeat_n(targets, seconds.div_ceil(SCRAPE_INTERVAL_S)));
    }

    /// Appends scrapes in which the replicas `ready` are ready, and the replicas `others` are in whatever state they have.
    pub fn hold_group(&mut self, seconds: usize, group: &LoopbackGroup, ready: &[usize], others: &[usize]) {
        let ready = wait_for("a leader", || {
            let ready: Vec<_> =
                ready.iter().map(|id| (*id, scrape_when(group, *id, "electrode_ready", 1.0))).collect();
            let leaders = ready.iter().filter(|(_, samples)| samples["electrode_leads"] == 1.0).count();
            (ready.is_empty() || leaders == 1).then_some(ready)
        });
        self.hold(seconds, ready.into_iter().chain(others.iter().map(|id| (*id, scrape(group, *id)))));
    }

    fn now_s(&self) -> usize {
        (self.scrapes.len() - 1) * SCRAPE_INTERVAL_S
    }

    pub fn expect_firing(&mut self, alerts: &[&str]) {
        for alert in alerts {
            let query =
                format!(r#"count(ALERTS{{alertstate="firing",alertname="Electrode{alert}"}}) > bool 0"#);
            self.checks.push((self.now_s(), query, true));
        }
    }

    /// Expects that no alert has fired in the last `seconds`.
    pub fn expect_silence(&mut self, seconds: usize) {
        let query = format!(
            r#"count_over_time(ALERTS{{alertstate="firing",alertname!~"{HOST_ALERTS}"}}[{seconds}s])"#
        );
        self.checks.push((self.now_s(), query, false));
    }

    /// Runs the checks with `promtool test rules`.
    pub fn verify(self) {
        let mut values = BTreeMap::<String, Vec<Option<f64>>>::new();
        for (at, targets) in self.scrapes.iter().enumerate() {
            for (id, samples) in targets {
                for (series, value) in samples {
                    let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                    let series = format!(r#"{name}{{job="electrode",instance="{id}",{labels}"#);
                    values.entry(series).or_insert_with(|| vec![None; self.scrapes.len()])[at] = Some(*value);
                }
            }
        }
        // Prometheus marks a series as stale when a scrape or its target no longer has it.
        let text = |values: &[Option<f64>]| {
            let words =
                values.iter().map(|value| value.map_or("stale".to_owned(), |value| value.to_string()));
            words.collect::<Vec<_>>().join(" ")
        };
        let series =
            values.iter().map(|(series, values)| json!({ "series": series, "values": text(values) }));
        let checks = self.checks.iter().map(|(at_s, query, has_result)| {
            let expected = Vec::from_iter(has_result.then(|| json!({ "labels": "{}", "value": 1 })));
            json!({ "expr": query, "eval_time": format!("{at_s}s"), "exp_samples": expected })
        });
        let interval = format!("{SCRAPE_INTERVAL_S}s");
        let test = json!({
            "interval": interval,
            "input_series": Vec::from_iter(series),
            "promql_expr_test": Vec::from_iter(checks),
        });
        let file = tempfile::NamedTempFile::new().unwrap();
        let tests = json!({ "rule_files": [RULES], "evaluation_interval": interval, "tests": [test] });
        std::fs::write(&file, tests.to_string()).unwrap();
        let output = Command::new("promtool").args(["test", "rules"]).arg(file.path()).output().unwrap();
        assert!(output.status.success(), "{}", all_output(&output));
    }
}
