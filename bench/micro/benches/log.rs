//! Benchmarks a follower's log: the cost per op of appending Prepares and reading them with `elec_poll_message`.
//!
//! With eBPF, an op is logged and acknowledged on arrival, and read from mapped memory. With sockets, the
//! poll logs and acknowledges it. A poll sends one ack for all its ops, whereas the kernel sends one per GSO batch.
//! The result includes counting those acks at the leader.

use std::time::{Duration, Instant};

use criterion::{Criterion, criterion_group, criterion_main};
use electrode::config::Offloads;
use microbench::{Comparison, Effort, Group, Testbed};

const FOLLOWER: usize = 1;

#[derive(Copy, Clone)]
enum TimedPhase {
    AppendAndPoll,
    Poll,
}

fn log(criterion: &mut Criterion) {
    let testbed = Testbed::new(2);
    for (phase, name, effort) in [
        (TimedPhase::AppendAndPoll, "append_and_poll", Effort::Normal),
        (TimedPhase::Poll, "poll", Effort::SetupHeavy),
    ] {
        for (ops, payload_bytes) in [(1, 64), (64, 64), (64, 1350)] {
            let name = format!("log/{name}_{ops}_ops_{payload_bytes}_bytes");
            let comparison = Comparison::new(criterion, name, effort);
            let routine = |group: &mut Group, iterations| run(group, phase, ops, iterations);
            comparison.backends(&testbed, Offloads::ALL, payload_bytes, routine);
        }
    }
}

/// Returns the time of `iterations` ops, sent and polled in batches of `ops`. It runs only whole batches, so that
/// a single iteration, as in `cargo test`, takes the same path as a measurement.
fn run(group: &mut Group, phase: TimedPhase, ops: u64, iterations: u64) -> Duration {
    let mut elapsed = Duration::ZERO;
    let batches = iterations.div_ceil(ops);
    for _ in 0..batches {
        let mut start = Instant::now();
        for _ in 0..ops {
            group.queue();
        }
        group.flush();
        if matches!(phase, TimedPhase::Poll) {
            start = Instant::now();
        }
        group.wait_until_logged(FOLLOWER);
        elapsed += start.elapsed();
        group.wait_for_all_acks();
    }
    elapsed.mul_f64(iterations as f64 / (batches * ops) as f64)
}

criterion_group!(benches, log);
criterion_main!(benches);
