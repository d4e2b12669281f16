//! Tests of Redis clients during failovers. Only requests that are in flight when the leader is killed may
//! fail, and their errors must state whether they may have been applied. All other requests are applied once
//! and in order.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use crate::harness::*;

const PIPELINE_DEPTH: usize = 8;
const CLIENTS: usize = 6;
const KILLS: usize = 4;

/// The time span in which a replica was killed, from just before the signal until its process had exited.
#[derive(Copy, Clone, Debug)]
struct Kill {
    replica: usize,
    started_at: Instant,
    ended_at: Instant,
}

/// A request that failed.
#[derive(Clone, Debug)]
struct FailedRequest {
    /// The replica that the client was connected to.
    replica: usize,
    connected_at: Instant,
    sent_at: Instant,
    failed_at: Instant,
    /// The error reply, or `None` if the connection broke.
    error: Option<String>,
}

impl FailedRequest {
    /// Returns whether the request was in flight during `kill`, or used a connection that `kill` broke.
    fn is_due_to(&self, kill: &Kill) -> bool {
        let exposed_since = if self.error.is_none() { self.connected_at } else { self.sent_at };
        let affected = self.error.is_some() || self.replica == kill.replica;
        affected && exposed_since <= kill.ended_at && self.failed_at >= kill.started_at
    }
}

/// A client that increments its own key, and switches replicas when its connection breaks.
struct Client<'a> {
    number: usize,
    addresses: &'a [SocketAddr],
    replica: usize,
    connected_at: Instant,
    stream: Option<BufReader<TcpStream>>,
    /// Bounds on the key's value.
    at_least: i64,
    at_most: i64,
}

impl Client<'_> {
    fn connect(&mut self) {
        let since = Instant::now();
        while self.stream.is_none() {
            assert!(since.elapsed() < TIMEOUT, "no replica accepts a connection");
            self.connected_at = Instant::now();
            match TcpStream::connect(self.addresses[self.replica]) {
                Ok(stream) => {
                    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
                    self.stream = Some(BufReader::new(stream));
                }
                Err(_) => self.replica = (self.replica + 1) % self.addresses.len(),
            }
        }
    }

    /// Sends one pipeline and checks the replies.
    fn run_pipeline(&mut self, served: &AtomicU64, failures: &Mutex<Vec<FailedRequest>>) {
        self.connect();
        let key = format!("client{}", self.number);
        let bytes: Vec<u8> = (0..PIPELINE_DEPTH).flat_map(|_| request(&[b"INCR", key.as_bytes()])).collect();
        let sent_at = Instant::now();
        let fail = |this: &mut Self, error: Option<String>| {
            let failed = FailedRequest {
                replica: this.replica,
                connected_at: this.connected_at,
                sent_at,
                failed_at: Instant::now(),
                error,
            };
            failures.lock().unwrap().push(failed);
        };
        let mut stream = self.stream.take().expect("just connected");
        let mut broken = stream.get_mut().write_all(&bytes).is_err();
        for _ in 0..PIPELINE_DEPTH {
            let mut line = String::new();
            broken = broken || !matches!(stream.read_line(&mut line), Ok(1..)) || !line.ends_with("\r\n");
            if broken {
                // The outcome is unknown.
                self.at_most += 1;
                fail(self, None);
                continue;
            }
            match line.trim_end().split_at(1) {
                (":", count) => {
                    let count: i64 = count.parse().unwrap();
                    assert!(
                        self.at_least < count && count <= self.at_most + 1,
                        "{key} is {count} after {} to {} increments",
                        self.at_least,
                        self.at_most
                    );
                    (self.at_least, self.at_most) = (count, count);
                    served.fetch_add(1, Ordering::Relaxed);
                }
                ("-", error) => {
                    if !error.starts_with("TRYAGAIN ") {
                        self.at_most += 1;
                    }
                    fail(self, Some(error.to_owned()));
                }
                _ => panic!("{line:?} is not a valid reply to INCR"),
            }
        }
        if broken {
            self.replica = (self.replica + 1) % self.addresses.len();
        } else {
            self.stream = Some(stream);
        }
    }
}

fn only_in_flight_requests_fail(mut spec: Spec) {
    spec.resp_port = Some(free_ports(3));
    let mut cluster = start(spec);
    let addresses: Vec<SocketAddr> = (0..3).map(|id| cluster.resp_address(id).unwrap()).collect();
    let (failures, mut kills) = (Mutex::new(Vec::new()), Vec::new());
    let served: [AtomicU64; CLIENTS] = Default::default();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let client = |number: usize| {
            let (addresses, served, failures, stop) = (&addresses, &served[number], &failures, &stop);
            scope.spawn(move || {
                let replica = number % 3;
                let connected_at = Instant::now();
                let mut client = Client {
                    number,
                    addresses,
                    replica,
                    connected_at,
                    stream: None,
                    at_least: 0,
                    at_most: 0,
                };
                while !stop.load(Ordering::Relaxed) {
                    client.run_pipeline(served, failures);
                }
                client.at_least
            })
        };
        let clients: Vec<_> = (0..CLIENTS).map(client).collect();
        let stop_guard = StopOnDrop(&stop);
        // Every client must make progress before and after each kill.
        let wait_for_progress = |what: &str| {
            let before: Vec<u64> = served.iter().map(|n| n.load(Ordering::Relaxed)).collect();
            wait_until(what, || {
                let has_advanced = |(n, before): (&AtomicU64, &u64)| {
                    n.load(Ordering::Relaxed) > before + 2 * PIPELINE_DEPTH as u64
                };
                served.iter().zip(&before).all(has_advanced)
            });
        };
        for _ in 0..KILLS {
            wait_for_progress("all clients to be served");
            await_ready(&mut cluster);
            let replica = leader(&cluster);
            let started_at = Instant::now();
            cluster.kill(replica).unwrap();
            kills.push(Kill { replica, started_at, ended_at: Instant::now() });
            wait_for_progress("all clients to be served again");
            cluster.restart(replica).unwrap();
        }
        drop(stop_guard);
        let counts =
            clients.into_iter().map(|c| c.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        assert!(counts.sum::<i64>() > 0);
    });
    let failures = failures.into_inner().unwrap();
    let with_error = failures.iter().filter(|failed| failed.error.is_some()).count();
    println!(
        "{} served; {} failed: {with_error} with an error, the rest with the connection",
        served.iter().map(|n| n.load(Ordering::Relaxed)).sum::<u64>(),
        failures.len()
    );
    for failed in &failures {
        assert!(kills.iter().any(|kill| failed.is_due_to(kill)), "{failed:?} is due to none of {kills:?}");
        if let Some(error) = &failed.error {
            assert!(error.starts_with("TRYAGAIN ") || error.starts_with("UNKNOWN "), "{error}");
        }
    }
    // A kill fails at most one pipeline per client.
    assert!(failures.len() <= KILLS * CLIENTS * PIPELINE_DEPTH, "{} failed", failures.len());
}

#[test]
fn only_in_flight_requests_fail_over_udp() {
    only_in_flight_requests_fail(loopback(3));
}

#[cfg(feature = "ebpf")]
#[test]
fn only_in_flight_requests_fail_over_ebpf() {
    require_root!();
    only_in_flight_requests_fail(virtual_hosts(3, BackendChoice::Ebpf));
}

#[test]
fn failover_is_measured() {
    let (report, _) = json_report::<serde_json::Value>(&mut cli(
        "failover --kills 2 --backend udp --leader-timeout-ms 200",
    ));
    assert_eq!((&report["schema"], &report["kills"], &report["replicas"]), (&1.into(), &2.into(), &3.into()));
    for metric in ["group_ms", "client_ms"] {
        let [p50, p99, max] = ["p50", "p99", "max"].map(|name| report[metric][name].as_f64().unwrap());
        // Only consistency is checked, because the durations depend on the machine.
        assert!(0.0 < p50 && p50 <= p99 && p99 <= max + 0.1, "{report}");
    }
}
