//! Benchmarks the leader's cost of one `elec_broadcast` and `flush`, until each copy is in its peer's socket.
//!
//! Only the broadcast is offloaded, so that all backends deliver to a socket. `quorum_round` measures the whole fast path.

use std::time::{Duration, Instant};

use criterion::{Criterion, criterion_group, criterion_main};
use electrode::config::Offloads;
use microbench::{Comparison, Effort, Group, Testbed};

/// Number of broadcasts sent before the peers' sockets are drained. It is small enough that all copies fit
/// into those sockets and the kernel's queue.
const CHUNK: u64 = 32;

fn broadcast(criterion: &mut Criterion) {
    for peers in [2, 4, 6] {
        let testbed = Testbed::new(peers + 1);
        for payload_bytes in [64, 512, 1350] {
            let name = format!("broadcast/{peers}_peers_{payload_bytes}_bytes");
            let comparison = Comparison::new(criterion, name, Effort::Normal);
            let offloads = Offloads { broadcast: true, ..Offloads::NONE };
            comparison.backends(&testbed, offloads, payload_bytes, send);
        }
    }
}

fn send(group: &mut Group, iterations: u64) -> Duration {
    let mut elapsed = Duration::ZERO;
    let mut left = iterations;
    while left > 0 {
        let chunk = left.min(CHUNK);
        let start = Instant::now();
        for _ in 0..chunk {
            group.queue();
            group.flush();
        }
        elapsed += start.elapsed();
        group.wait_for_all_acks();
        left -= chunk;
    }
    elapsed
}

criterion_group!(benches, broadcast);
criterion_main!(benches);
