//! The interfaces for protocols of one's own. They have no keys here, because their peers have none.

use std::time::Duration;

use bench::peers::{RunParams, System};
use electrode::config::{Backend, Offloads, UdpSend};
use electrode_replica::Durability;
use microbench::{Group, GroupConfig, Testbed};
use paxos_demo::lab::bench::progress::Progress;
use paxos_demo::lab::bench::run;

use crate::comparison::{Comparisons, ONE_MEMBER, Row};
use crate::servers::beside_this_program;
use crate::{Result, SMALL_BYTES};

const MEMBERS: usize = 3;
/// The rounds between two looks at the clock.
const ROUNDS: u64 = 64;

pub fn compare(comparisons: &mut Comparisons) -> Result<()> {
    let (duration, stop) = (comparisons.duration, comparisons.stop.clone());
    // A Prepare holds at most one datagram.
    for payload_bytes in [SMALL_BYTES, 1350] {
        let operation = "round in memory".into();
        let row =
            Row { interface: "Endpoint", operation, payload_bytes, clients: 1, peer: "the UDP backend" };
        let backends = [Backend::Udp(UdpSend::Mmsg), Backend::Ebpf];
        comparisons.add(&row, ONE_MEMBER, |system| Ok(rounds(backends[system], payload_bytes, duration)))?;
    }
    for (operation, reads) in [("write", 0), ("read", 100)] {
        for (payload_bytes, clients) in [(SMALL_BYTES, 1), (SMALL_BYTES, 40), (20_000, 6)] {
            let (operation, peer) = (operation.into(), "raft-rs over TCP");
            let row = Row { interface: "raft-rs adapter", operation, payload_bytes, clients, peer };
            let (seconds, reads) = (duration.as_secs_f64(), Some(reads));
            let params = RunParams {
                replicas: MEMBERS,
                clients,
                payload_bytes,
                reads,
                seconds,
                ..RunParams::default()
            };
            comparisons.add(&row, ONE_MEMBER, |system| {
                let system = [System::RaftTcp, System::RaftEbpf][system];
                let mut spec = system.run_spec(&params, 0, beside_this_program(system.program())?);
                spec.setting.durability = Durability::Disk;
                let measured = run::measure(&spec, &stop, &mut Progress::new(0))?;
                match measured.problems.first() {
                    Some(problem) => Err(problem.as_str().into()),
                    None => Ok(measured.run.throughput_rps),
                }
            })?;
        }
    }
    Ok(())
}

/// Returns the rounds per second of a group whose members all run on this thread.
fn rounds(backend: Backend, payload_bytes: usize, duration: Duration) -> f64 {
    let testbed = Testbed::new(MEMBERS);
    let config = GroupConfig { members: MEMBERS, backend, offloads: Offloads::ALL, payload_bytes };
    let (mut group, mut elapsed, mut rounds) = (Group::open(&testbed, config), Duration::ZERO, 0);
    group.rounds(ROUNDS);
    while elapsed < duration {
        (elapsed, rounds) = (elapsed + group.rounds(ROUNDS), rounds + ROUNDS);
    }
    group.wait_for_all_acks();
    rounds as f64 / elapsed.as_secs_f64()
}
