//! Benchmarks a raft-rs proposal until it commits, with five members and in-memory logs.
//!
//! The result includes the followers' work. With kernel acks, the followers' event loops run once every 64
//! rounds. Otherwise they run in every round.

use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use criterion::{Criterion, criterion_group, criterion_main};
use electrode::config::{Backend, EndpointConfig, UdpSend};
use electrode::types::ReplicaId;
use microbench::node::{Frontend, Result, Write};
use microbench::raft_rs::{self, Durability, Network};
use microbench::{Comparison, Effort, Testbed};
use raft::StateRole;

const MEMBERS: u8 = 5;
const SOCKETS: Backend = Backend::Udp(UdpSend::Mmsg);

type Member = raft_rs::Member<EntryCounter>;

/// The benchmark proposes only empty entries, so its state is their number.
struct EntryCounter(u64);

impl Frontend for EntryCounter {
    fn new(_me: ReplicaId, _datagram_bytes_max: usize) -> Self {
        Self(0)
    }

    fn apply(&mut self, _write: Write<'_>) {
        self.0 += 1;
    }

    fn applied(&self) -> u64 {
        self.0
    }

    fn snapshot(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_le_bytes())
    }

    fn restore(&mut self, mut snapshot: &[u8]) -> Result<()> {
        self.0 = snapshot.try_get_u64_le()?;
        Ok(())
    }
}

fn step(members: &mut [Member]) {
    members.iter_mut().for_each(|member| member.step(Duration::ZERO).unwrap());
}

fn step_until(members: &mut [Member], is_done: impl Fn(&Member) -> bool) {
    let start = Instant::now();
    step(&mut members[..1]);
    while !is_done(&members[0]) {
        assert!(start.elapsed().as_secs() < 30, "the group makes no progress");
        step(&mut members[1..]);
        step(&mut members[..1]);
    }
}

fn rounds(members: &mut [Member], entries: u64, count: u64) -> Duration {
    let start = Instant::now();
    for round in 1..=count {
        let index = members[0].raft().raft_log.last_index() + entries;
        (0..entries).for_each(|_| members[0].propose(Bytes::from_static(&[0; 64])));
        step_until(members, |leader| leader.raft().raft_log.applied == index);
        if round % 64 == 0 || round == count {
            step(&mut members[1..]);
        }
    }
    start.elapsed()
}

fn raft(criterion: &mut Criterion) {
    let testbed = Testbed::new(MEMBERS.into());
    let variants = [
        ("tcp", Network::Tcp, SOCKETS),
        ("udp", Network::Udp, SOCKETS),
        ("ebpf", Network::Electrode, Backend::Ebpf),
    ];
    for entries in [1, 16] {
        let mut comparison = Comparison::new(criterion, format!("raft/{entries}_entries"), Effort::Normal);
        for (name, network, backend) in
            variants.into_iter().filter(|variant| testbed.backends().contains(&variant.2))
        {
            let (dir, addresses) = (tempfile::tempdir().unwrap(), testbed.members());
            let open = |id: u8| {
                let mut endpoint = EndpointConfig::new(addresses.clone(), ReplicaId(id));
                endpoint.backend = backend;
                endpoint.protected = false;
                let dir = dir.path().join(id.to_string());
                testbed.on_host(id.into(), || {
                    Member::open(network, endpoint, Durability::Memory, &dir, None).unwrap()
                })
            };
            let mut members: Vec<Member> = std::thread::scope(|scope| {
                let threads: Vec<_> = (0..MEMBERS).map(|id| scope.spawn(move || open(id))).collect();
                threads.into_iter().map(|thread| thread.join().unwrap()).collect()
            });
            step_until(&mut members, |first| first.raft().state == StateRole::Leader);
            rounds(&mut members, entries, 16);
            comparison.variant(name, |count| rounds(&mut members, entries, count));
        }
        comparison.finish();
    }
}

criterion_group!(benches, raft);
criterion_main!(benches);
