//! `elecctl watch`: prints the packet rate of each verdict (outcome in the eBPF programs) at an interval.
#![cfg(ebpf)]

use std::io::Write;
use std::time::Duration;

use crate::Failure;

pub fn run(out: &mut dyn Write, json: bool, count: Option<u64>, interval: Duration) -> Result<(), Failure> {
    let stop = signals::StopSignals::block()?;
    let netns = electrode::inspect::network_namespace()?;
    let mut sampler = rates::Sampler::new(electrode::inspect::attached_endpoints()?);
    for number in 0.. {
        if Some(number) == count || stop.wait_timeout(interval) {
            break;
        }
        let sample = sampler.next(electrode::inspect::attached_endpoints()?);
        if json {
            writeln!(out, "{}", sample.json(netns))?;
        } else {
            write!(out, "{}", sample.text())?;
        }
        out.flush()?;
    }
    Ok(())
}

/// Computes rates from consecutive samples.
mod rates {
    use std::fmt::Write;
    use std::time::{Duration, Instant};

    use electrode::Verdict;
    use electrode::inspect::AttachedEndpoint;
    use serde_json::{Value, json};

    use crate::status::text;

    /// Holds the previous sample.
    pub struct Sampler {
        started: Instant,
        sampled_at: Instant,
        endpoints: Vec<AttachedEndpoint>,
    }

    /// A sample, with rates relative to the previous one.
    pub struct Sample {
        /// Time since the first sample.
        pub time: Duration,
        /// Time since the previous sample.
        pub elapsed: Duration,
        pub endpoints: Vec<(AttachedEndpoint, Vec<(Verdict, f64)>)>,
        /// The endpoints that have disappeared since the previous sample.
        pub gone: Vec<AttachedEndpoint>,
    }

    impl Sampler {
        pub fn new(endpoints: Vec<AttachedEndpoint>) -> Self {
            let now = Instant::now();
            Self { started: now, sampled_at: now, endpoints }
        }

        pub fn next(&mut self, endpoints: Vec<AttachedEndpoint>) -> Sample {
            let now = Instant::now();
            let elapsed = now - self.sampled_at;
            let before = std::mem::replace(&mut self.endpoints, endpoints.clone());
            self.sampled_at = now;
            let (remaining, gone): (Vec<_>, Vec<_>) =
                before.into_iter().partition(|e| endpoints.iter().any(|now| same_endpoint(e, now)));
            let with_rates = |e: AttachedEndpoint| {
                let rates = rates(&e, remaining.iter().find(|old| same_endpoint(old, &e)), elapsed);
                (e, rates)
            };
            Sample {
                time: now - self.started,
                elapsed,
                endpoints: endpoints.into_iter().map(with_rates).collect(),
                gone,
            }
        }
    }

    /// Compares endpoints by their program IDs, which the kernel reuses only after wrapping around.
    fn same_endpoint(a: &AttachedEndpoint, b: &AttachedEndpoint) -> bool {
        let has_program =
            |e: &AttachedEndpoint, id| e.attachments.iter().any(|attachment| attachment.program_id == id);
        a.attachments.iter().any(|attachment| has_program(b, attachment.program_id))
    }

    /// Returns each counter's increase per second. A new endpoint's counters start at zero.
    fn rates(
        now: &AttachedEndpoint,
        before: Option<&AttachedEndpoint>,
        elapsed: Duration,
    ) -> Vec<(Verdict, f64)> {
        let previous = |verdict: Verdict| {
            before.and_then(|e| e.counters.iter().find(|(v, _)| *v == verdict)).map_or(0, |(_, count)| *count)
        };
        let seconds = elapsed.as_secs_f64().max(1e-3);
        now.counters
            .iter()
            .map(|&(v, count)| (v, count.saturating_sub(previous(v)) as f64 / seconds))
            .collect()
    }

    impl Sample {
        /// Formats one line per endpoint.
        pub fn text(&self) -> String {
            let mut text = String::new();
            let time = self.time.as_secs_f64();
            if self.endpoints.is_empty() {
                let _ = writeln!(
                    text,
                    "{time:>6.1} s  no Electrode programs are attached in this network namespace"
                );
            }
            for (endpoint, rates) in &self.endpoints {
                let _ = writeln!(text, "{time:>6.1} s  {}; {}", describe(endpoint), format_rates(rates));
            }
            for endpoint in &self.gone {
                let _ = writeln!(text, "{time:>6.1} s  {}: gone", text::identity(endpoint.identity.as_ref()));
            }
            text
        }

        pub fn json(&self, netns: u64) -> Value {
            let endpoint = |(endpoint, rates): &(AttachedEndpoint, Vec<(Verdict, f64)>)| {
                let mut value = serde_json::to_value(endpoint).expect("numbers and strings serialise");
                let rates = rates.iter().map(|(verdict, rate)| (verdict.name().to_owned(), json!(rate)));
                value["rates"] = Value::Object(rates.collect());
                value
            };
            json!({
                "schema": 1,
                "netns": netns,
                "time_ms": self.time.as_millis() as u64,
                "passed_ms": self.elapsed.as_millis() as u64,
                "endpoints": self.endpoints.iter().map(endpoint).collect::<Vec<_>>(),
                "gone": self.gone,
            })
        }
    }

    fn describe(endpoint: &AttachedEndpoint) -> String {
        let owner = match endpoint.owners.processes.as_slice() {
            [] => "no owner".to_owned(),
            [first, ..] => format!("pid {}", first.pid),
        };
        let location = endpoint.attachments.first().map(|a| format!("{} {}, ", a.interface, a.hook.name()));
        format!(
            "{}{}, {owner}: {}",
            location.unwrap_or_default(),
            text::identity(endpoint.identity.as_ref()),
            text::gate(endpoint.gate.as_ref()),
        )
    }

    fn format_rates(rates: &[(Verdict, f64)]) -> String {
        let number = |rate: f64| if rate < 10.0 { format!("{rate:.1}") } else { format!("{rate:.0}") };
        let nonzero = rates.iter().filter(|(_, rate)| *rate > 0.0);
        let nonzero: Vec<_> =
            nonzero.map(|(verdict, rate)| format!("{} {}", verdict.name(), number(*rate))).collect();
        if nonzero.is_empty() { "no packets".into() } else { format!("per second: {}", nonzero.join(", ")) }
    }

    #[cfg(test)]
    mod tests {
        use super::*;
        use electrode::inspect::Owners;

        fn endpoint_with_acks(count: u64) -> AttachedEndpoint {
            AttachedEndpoint {
                attachments: Vec::new(),
                owners: Owners::default(),
                identity: None,
                gate: None,
                counters: vec![(Verdict::TxAck, count), (Verdict::DropVote, 0)],
            }
        }

        fn formatted(now: u64, before: Option<u64>, elapsed_ms: u64) -> String {
            let before = before.map(endpoint_with_acks);
            format_rates(&rates(&endpoint_with_acks(now), before.as_ref(), Duration::from_millis(elapsed_ms)))
        }

        #[test]
        fn rate_is_increase_per_second() {
            assert_eq!(formatted(50, Some(20), 1000), "per second: tx_ack 30");
            assert_eq!(formatted(50, Some(20), 100), "per second: tx_ack 300");
            assert_eq!(formatted(21, Some(20), 2000), "per second: tx_ack 0.5");
            assert_eq!(formatted(20, Some(20), 1000), "no packets");
            assert_eq!(formatted(20, None, 1000), "per second: tx_ack 20");
        }

        #[test]
        fn json_has_totals_and_rates() {
            let rates =
                rates(&endpoint_with_acks(50), Some(&endpoint_with_acks(20)), Duration::from_millis(500));
            let sample = Sample {
                time: Duration::from_secs(2),
                elapsed: Duration::from_millis(500),
                endpoints: vec![(endpoint_with_acks(50), rates)],
                gone: vec![endpoint_with_acks(7)],
            };
            let json = sample.json(4711);
            assert_eq!((&json["schema"], &json["netns"]), (&json!(1), &json!(4711)));
            let endpoint = &json["endpoints"][0];
            assert_eq!(endpoint["counters"]["tx_ack"], 50);
            assert_eq!(endpoint["rates"]["tx_ack"], 60.0);
            assert_eq!(json["gone"].as_array().unwrap().len(), 1);
            assert!(sample.text().contains("gone"), "{}", sample.text());
        }
    }
}

/// Handles termination signals, so that the command exits successfully on Ctrl-C.
mod signals {
    use std::io;
    use std::time::Duration;

    pub struct StopSignals(libc::sigset_t);

    impl StopSignals {
        pub fn block() -> io::Result<Self> {
            // SAFETY: the set is initialised by sigemptyset before anything reads it; all pointers are valid.
            unsafe {
                let mut set: libc::sigset_t = std::mem::zeroed();
                libc::sigemptyset(&raw mut set);
                for signal in [libc::SIGINT, libc::SIGTERM, libc::SIGHUP] {
                    libc::sigaddset(&raw mut set, signal);
                }
                match libc::pthread_sigmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut()) {
                    0 => Ok(Self(set)),
                    error => Err(io::Error::from_raw_os_error(error)),
                }
            }
        }

        /// Sleeps for up to `timeout`, and returns whether a signal arrived.
        pub fn wait_timeout(&self, timeout: Duration) -> bool {
            let timeout = libc::timespec {
                tv_sec: timeout.as_secs() as _,
                tv_nsec: libc::c_long::from(timeout.subsec_nanos()),
            };
            // SAFETY: the set and the timeout are initialised, and the `siginfo` pointer may be null.
            unsafe { libc::sigtimedwait(&raw const self.0, std::ptr::null_mut(), &raw const timeout) > 0 }
        }
    }
}
