//! Benchmarks the shortest round: one Prepare to one follower, and its ack.

use criterion::{Criterion, criterion_group, criterion_main};
use electrode::config::Offloads;
use microbench::{Comparison, Effort, Group, Testbed};

fn ack_round_trip(criterion: &mut Criterion) {
    let testbed = Testbed::new(2);
    for payload_bytes in [64, 512, 1350] {
        let name = format!("ack_round_trip/{payload_bytes}_bytes");
        let comparison = Comparison::new(criterion, name, Effort::Normal);
        comparison.backends(&testbed, Offloads::ALL, payload_bytes, Group::rounds);
    }
}

criterion_group!(benches, ack_round_trip);
criterion_main!(benches);
