//! Tests of the load generator against fake replicas.

use super::*;
use crate::KvStore;
use electrode::internal::wire::Origin;
use electrode::types::{ReplicaId, ReplicaSet, View};
use electrode_replica::internal::wire::message::{Packet, ReplyStatus};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use zerocopy::IntoBytes;

/// What a fake replica does with the n-th request that it gets.
enum Action {
    Serve,
    Ignore,
    ServeTwice,
    Reject(ReplyStatus, u8),
    /// Acknowledges the request without applying it.
    LoseWrite,
}

struct FakeReplica {
    address: SocketAddr,
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<u64>>,
}

impl FakeReplica {
    fn start(
        socket: UdpSocket,
        config: &electrode_replica::Group,
        action: impl Fn(u64) -> Action + Send + 'static,
    ) -> Self {
        let address = socket.local_addr().unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        socket.set_read_timeout(Some(Duration::from_millis(5))).unwrap();
        let group = Group::new(config);
        let origin = Origin {
            group: config.group,
            config_hash: config.config_hash(),
            sender: Some(ReplicaId(0)),
            incarnation: 1,
        };
        let me = config.replicas.iter().position(|member| *member == address).unwrap() as u8;
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut store = KvStore::default();
            // Deduplicates requests, like a client table.
            let mut answered: HashMap<u64, (u64, Vec<u8>)> = HashMap::new();
            let mut buffer = [0; 2048];
            let mut count = 0;
            while !stopped.load(Ordering::Relaxed) {
                let Ok((length, from)) = socket.recv_from(&mut buffer) else { continue };
                let Some(Packet::Request(request)) = group.parse(&buffer[..length]) else { continue };
                let action = action(count);
                count += 1;
                let (status, leader, times) = match action {
                    Action::Ignore => continue,
                    Action::Serve | Action::LoseWrite => (ReplyStatus::Ok, me, 1),
                    Action::ServeTwice => (ReplyStatus::Ok, me, 2),
                    Action::Reject(status, leader) => (status, leader, 1),
                };
                let mut result = Vec::new();
                if status == ReplyStatus::Ok {
                    match answered.get(&request.client) {
                        Some((number, old)) if *number == request.request => result.clone_from(old),
                        _ if matches!(action, Action::LoseWrite) => {
                            store.clone().apply(request.command, &mut result)
                        }
                        _ => store.apply(request.command, &mut result),
                    }
                    answered.insert(request.client, (request.request, result.clone()));
                }
                let reply = ClientReply {
                    status,
                    leader: ReplicaId(leader),
                    view: View(0),
                    client: request.client,
                    request: request.request,
                    attempt: request.attempt,
                    result: &result,
                };
                let mut datagram = origin
                    .message(View(0), ReplicaSet::EMPTY, reply.encoded_bytes() as u16)
                    .as_bytes()
                    .to_vec();
                reply.encode(&mut datagram);
                for _ in 0..times {
                    let _ = socket.send_to(&datagram, from);
                }
            }
            count
        });
        Self { address, stop, thread: Some(thread) }
    }

    fn stop(mut self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap()
    }
}

fn sockets<const N: usize>() -> ([UdpSocket; N], electrode_replica::Group) {
    let sockets = [(); N].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    let mut config =
        electrode_replica::Group::new(3, sockets.iter().map(|s| s.local_addr().unwrap()).collect());
    config.timeouts.client_retry_ms = 20;
    config.timeouts.request_timeout_ms = 1000;
    (sockets, config)
}

/// Runs `clients` sessions for the given number of responses, then drains.
fn drive(config: &electrode_replica::Group, clients: usize, responses: u64) -> Outcome {
    drive_load(config, Load::closed(clients, 64), responses)
}

fn drive_load(config: &electrode_replica::Group, load: Load, responses: u64) -> Outcome {
    let group = Group::new(config);
    let control = Control::default();
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    std::thread::scope(|scope| {
        let run = scope.spawn(|| run(socket, &group, load, &control));
        for phase in [Phase::Measure, Phase::Drain] {
            // Count from here, because the generator may have run far ahead of this thread.
            let until = control.answered() + responses / 2;
            while control.answered() < until && !run.is_finished() {
                std::thread::sleep(Duration::from_millis(1));
            }
            control.enter(phase);
        }
        run.join().unwrap().unwrap()
    })
}

#[test]
fn correct_service_has_no_errors() {
    let ([socket], config) = sockets();
    let replica = FakeReplica::start(socket, &config, |_| Action::Serve);
    let outcome = drive(&config, 16, 2000);
    assert_eq!((outcome.errors, outcome.error_samples), (0, vec![]));
    assert!(outcome.checked >= 2000 + 16 * 4, "the keys are read once more: {}", outcome.checked);
    assert!(outcome.requests > 0 && outcome.requests <= outcome.checked);
    // Each session can add a latency for a request that was in flight when the window ended.
    assert!((outcome.requests..=outcome.requests + 16).contains(&outcome.latency.len()));
    assert!(outcome.seconds > 0.0);
    assert!(replica.stop() >= outcome.checked);
}

/// An open loop must record the latency of the requests that queue behind a lost one. A closed loop would not have sent them.
#[test]
fn open_loop_avoids_coordinated_omission() {
    let lost = |n| if n == 700 { Action::Ignore } else { Action::Serve };
    let count_slow_requests = |rate| {
        let ([socket], mut config) = sockets();
        // The first retransmission happens after a sixteenth of the retry time, which is 100 ms.
        (config.timeouts.client_retry_ms, config.timeouts.request_timeout_ms) = (1600, 10_000);
        let replica = FakeReplica::start(socket, &config, lost);
        let outcome = drive_load(&config, Load { rate, ..Load::closed(1, 64) }, 1000);
        assert_eq!((outcome.errors, outcome.error_samples), (0, vec![]));
        replica.stop();
        outcome.latency.count_between(50_000_000, u64::MAX)
    };
    // 500 requests arrive during that 100 ms stall, and half of them wait longer than 50 ms.
    assert!(count_slow_requests(Some(5000.0)) >= 250);
    // The margin allows for a slow machine.
    assert!(count_slow_requests(None) < 250);
}

/// Ends a window in which three requests have waited for `waiting_ms`, and others completed with `latencies_ms`.
fn window_end(rate: Option<f64>, waiting_ms: [u64; 3], latencies_ms: &[u64]) -> Outcome {
    let ([_socket], config) = sockets();
    let (group, control) = (Group::new(&config), Control::default());
    let load = Load { rate, ..Load::closed(4, 8) };
    let mut run = Run::new(&group, load, &control);
    let start = Instant::now();
    run.window_start = Some(start);
    let now = start + Duration::from_secs(1);
    for (client, ms) in run.clients.iter_mut().zip(waiting_ms) {
        client.session.begin(&group, b"x", start);
        client.arrived = now - Duration::from_millis(ms);
    }
    latencies_ms.iter().for_each(|ms| run.outcome.latency.record(ms * 1_000_000).unwrap());
    run.phase = Phase::Measure;
    control.enter(Phase::Drain);
    run.update_phase(now);
    run.outcome
}

#[test]
fn requests_in_flight_at_window_end_are_recorded() {
    let milliseconds = |outcome: &Outcome| {
        let values = outcome.latency.iter_recorded();
        values.map(|at| (at.value_iterated_to() as f64 / 1e6).round() as u64).collect::<Vec<_>>()
    };
    let open = window_end(Some(0.001), [1, 7, 30], &[2, 9]);
    assert_eq!(milliseconds(&open), [1, 2, 7, 9, 30]);
    let closed = window_end(None, [1, 7, 30], &[2, 9]);
    assert_eq!(milliseconds(&closed), [2, 9, 30], "recent requests are not recorded");
    let stuck = window_end(None, [900, 900, 900], &[]);
    assert_eq!((stuck.latency.len(), stuck.requests, stuck.seconds), (3, 0, 1.0));
}

#[test]
fn response_received_with_phase_change_is_measured() {
    let ([socket], mut config) = sockets();
    // Use long timeouts, so that the first receive call returns the response even on a slow machine.
    config.timeouts.client_retry_ms = 40_000;
    config.timeouts.request_timeout_ms = 60_000;
    let (group, control) = (Group::new(&config), Control::default());
    let replica = FakeReplica::start(socket, &config, |_| Action::Serve);
    let client = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut run = Run::new(&group, Load::closed(1, 8), &control);
    run.phase = Phase::Measure;
    run.window_start = Some(Instant::now());
    // The phase changes before the first response arrives.
    control.enter(Phase::Drain);
    run.event_loop(client).unwrap();
    assert_eq!((run.outcome.requests, run.outcome.latency.len()), (1, 1));
    replica.stop();
}

#[test]
fn only_single_closed_loop_session_busy_polls() {
    let busy_polls = |clients, rate| Load { rate, ..Load::closed(clients, 8) }.is_single_closed_loop();
    assert!(busy_polls(1, None));
    assert!(!busy_polls(2, None) && !busy_polls(1, Some(10.0)));
}

#[test]
fn lost_and_duplicate_packets_are_tolerated() {
    let ([socket], config) = sockets();
    let replica = FakeReplica::start(socket, &config, |n| match n % 11 {
        3 => Action::Ignore,
        5 => Action::ServeTwice,
        7 => Action::Reject(ReplyStatus::TryAgain, 0),
        _ => Action::Serve,
    });
    let outcome = drive(&config, 4, 300);
    assert_eq!((outcome.errors, outcome.error_samples), (0, vec![]));
    assert!(outcome.retries >= 300 / 11, "{}", outcome.retries);
    replica.stop();
}

#[test]
fn lost_write_is_reported_and_run_continues() {
    let ([socket], config) = sockets();
    // Drop enough consecutive writes that some session reads one of their keys.
    let replica = FakeReplica::start(socket, &config, |n| {
        if (20..60).contains(&n) { Action::LoseWrite } else { Action::Serve }
    });
    let outcome = drive(&config, 4, 1000);
    assert!(outcome.errors > 0);
    assert!(outcome.error_samples[0].contains("expected"), "{:?}", outcome.error_samples);
    assert!(outcome.checked > 1000);
    replica.stop();
}

#[test]
fn sessions_follow_redirect_to_leader() {
    let ([first, second], mut config) = sockets();
    (config.timeouts.client_retry_ms, config.timeouts.request_timeout_ms) = (10_000, 60_000);
    let follower = FakeReplica::start(first, &config, |_| Action::Reject(ReplyStatus::NotLeader, 1));
    let leader = FakeReplica::start(second, &config, |_| Action::Serve);
    assert_eq!(leader.address, config.replicas[1]);
    let outcome = drive(&config, 8, 500);
    assert_eq!((outcome.errors, outcome.error_samples), (0, vec![]));
    assert!(follower.stop() <= 8 * 2, "all sessions follow the redirect");
    assert!(leader.stop() >= 500);
}

#[test]
fn unresponsive_group_ends_run_with_errors() {
    let ([socket], mut config) = sockets();
    config.timeouts.request_timeout_ms = 100;
    let replica = FakeReplica::start(socket, &config, |_| Action::Ignore);
    let group = Group::new(&config);
    let control = Control::default();
    control.enter(Phase::Drain);
    let client = UdpSocket::bind("127.0.0.1:0").unwrap();
    let outcome = run(client, &group, Load::closed(2, 8), &control).unwrap();
    assert!(outcome.errors >= 2);
    assert!(outcome.error_samples[0].contains("may or may not have been applied"));
    replica.stop();
}

#[test]
fn values_that_the_store_cannot_hold_are_refused() {
    let ([socket], config) = sockets();
    let group = Group::new(&config);
    let max = VALUE_BYTES_MAX;
    let control = Control::default();
    control.enter(Phase::Abort);
    let try_size =
        |payload_bytes| run(socket.try_clone().unwrap(), &group, Load::closed(1, payload_bytes), &control);
    assert!(try_size(max).is_ok());
    assert!(matches!(try_size(max + 1), Err(LoadError::TooLong(_))));
}

#[test]
fn generators_share_sessions_rate_and_keys() {
    let keys = Some(Keys { count: 50, skew: Skew::Uniform });
    let load = Load { rate: Some(1000.0), keys, ..Load::closed(5, 8) };
    let parts = |generators| {
        let summary = |part: &Load| (part.clients, part.rate.unwrap(), part.keys.unwrap().count);
        load.parts(generators).iter().map(summary).collect::<Vec<_>>()
    };
    assert_eq!(parts(1), [(5, 1000.0, 50)]);
    assert_eq!(parts(2), [(3, 600.0, 30), (2, 400.0, 20)]);
    assert_eq!(parts(9), [(1, 200.0, 10); 5]);
}
