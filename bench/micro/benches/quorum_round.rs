//! Benchmarks the whole fast path, from `elec_broadcast` to the leader's quorum event, one round at a time.
//!
//! The result includes the followers' work. With sockets they receive and acknowledge every Prepare. With
//! eBPF they drain their log every 64 ops.

use criterion::{Criterion, criterion_group, criterion_main};
use electrode::config::Offloads;
use microbench::{Comparison, Effort, Group, Testbed};

fn quorum_round(criterion: &mut Criterion) {
    for members in [3, 5, 7] {
        let testbed = Testbed::new(members);
        for payload_bytes in [64, 1350] {
            let name = format!("quorum_round/{members}_replicas_{payload_bytes}_bytes");
            let comparison = Comparison::new(criterion, name, Effort::Normal);
            comparison.backends(&testbed, Offloads::ALL, payload_bytes, Group::rounds);
        }
    }
}

criterion_group!(benches, quorum_round);
criterion_main!(benches);
