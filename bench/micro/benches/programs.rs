//! Benchmarks each kernel program, in isolation (`BPF_PROG_TEST_RUN`) and under real traffic.
//!
//! `partial` packets have an offloaded checksum, as on veth, which the programs trust. `full` packets have a
//! checksum that the NIC has not verified, so the programs compute it.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use criterion::{Criterion, criterion_group, criterion_main};
use electrode::Verdict;
use electrode::config::{Backend, Offloads};
use microbench::frames::{self, Checksum, FOLLOWER, LEADER};
use microbench::programs::{Hook, Programs};
use microbench::run_stats::{AttachedProgram, Direction, RunCounters, RunStats};
use microbench::{Comparison, Effort, Group, GroupConfig, Testbed, report_skipped};

const INGRESS: [Hook; 2] = [Hook::Tc, Hook::Xdp];
const CHECKSUMS: [(&str, Checksum); 2] = [("partial", Checksum::Partial), ("full", Checksum::Full)];
/// Number of broadcasts sent before the peers' sockets are drained, as in the `broadcast` benchmark.
const CHUNK: u64 = 32;

fn in_isolation(criterion: &mut Criterion) {
    [false, true].iter().for_each(|authenticated| bench_follower(criterion, *authenticated));
    [false, true].iter().for_each(|authenticated| bench_leader(criterion, *authenticated));
}

fn bench_follower(criterion: &mut Criterion, authenticated: bool) {
    let prefix = if authenticated { "keyed_" } else { "" };
    let programs = match Programs::load(FOLLOWER, authenticated) {
        Ok(programs) => programs,
        Err(e) => return report_skipped(&format!("cost of the follower's programs: {e}")),
    };
    let clock_overhead_ns = INGRESS.map(|hook| programs.clock_overhead_ns(hook));
    println!("reading the clock takes {clock_overhead_ns:?} ns at {INGRESS:?}, which the figures exclude\n");
    let tail = Cell::new(0);
    // A `Verdict` is a packet's expected outcome: `Tx*` replies, `Drop*` consumes it, and `Pass*` hands it to the stack.
    for bytes in [64, 512, 1392] {
        for (checksum_name, checksum) in CHECKSUMS {
            let name = format!("{prefix}new_op_{bytes}_bytes_{checksum_name}");
            measure(criterion, &programs, &name, Some(Verdict::TxAck), &INGRESS, |_| {
                tail.set(tail.get() + 1);
                frames::prepare(tail.get(), bytes, checksum)
            });
        }
    }
    // The duplicate case needs a logged op. A benchmark filter may have skipped all the cases above, so log one here.
    tail.set(tail.get() + 1);
    let logged = frames::prepare(tail.get(), 64, Checksum::Partial);
    programs.run(Hook::Tc, Some(Verdict::TxAck), 1, |_| logged.clone());
    let mut measure_repeated = |name, verdict, frame: Vec<u8>| {
        measure(criterion, &programs, &format!("{prefix}{name}"), Some(verdict), &INGRESS, |_| frame.clone());
    };
    measure_repeated("duplicate_64_bytes", Verdict::TxAckRepeated, logged);
    measure_repeated("commit", Verdict::DropCommit, frames::commit(1, Checksum::Partial));
    measure_repeated("message_512_bytes", Verdict::PassMessage, frames::message(512));
    measure_repeated("foreign_512_bytes", Verdict::PassForeign, frames::foreign(512));
    if authenticated {
        return;
    }
    measure(criterion, &programs, "foreign_512_bytes_sent", None, &[Hook::TcEgress], |_| {
        frames::foreign(512)
    });
}

/// Measures the leader's ingress program as it counts acks. In verdict and benchmark names, a "vote" is a counted ack.
fn bench_leader(criterion: &mut Criterion, authenticated: bool) {
    let prefix = if authenticated { "keyed_" } else { "" };
    let programs = match Programs::load(LEADER, authenticated) {
        Ok(programs) => programs,
        Err(e) => return report_skipped(&format!("cost of the leader's programs: {e}")),
    };
    let op = Cell::new(0);
    let next_ack = |programs: &Programs, checksum| {
        op.set(op.get() + 1);
        programs.begin_round(op.get());
        frames::ack(op.get(), checksum)
    };
    for (checksum_name, checksum) in CHECKSUMS {
        let name = format!("{prefix}vote_{checksum_name}");
        measure(criterion, &programs, &name, Some(Verdict::DropVote), &INGRESS, |programs| {
            next_ack(programs, checksum)
        });
    }
    let ack = next_ack(&programs, Checksum::Partial);
    programs.run(Hook::Tc, Some(Verdict::DropVote), 1, |_| ack.clone());
    let repeated = Some(Verdict::DropVoteRepeated);
    measure(criterion, &programs, &format!("{prefix}vote_repeated"), repeated, &INGRESS, |_| ack.clone());
}

/// Measures one case at each of `hooks`.
fn measure(
    criterion: &mut Criterion,
    programs: &Programs,
    name: &str,
    verdict: Option<Verdict>,
    hooks: &[Hook],
    next_frame: impl Fn(&Programs) -> Vec<u8>,
) {
    let mut comparison = Comparison::new(criterion, format!("programs/{name}"), Effort::SetupHeavy);
    for &hook in hooks {
        comparison.variant(hook.name(), |count| programs.run(hook, verdict, count, &next_frame));
    }
    comparison.finish_without_baseline();
}

fn in_traffic(criterion: &mut Criterion) {
    let testbed = Testbed::new(3);
    if !testbed.has_ebpf() {
        return;
    }
    let _stats = match RunStats::enable() {
        Ok(stats) => stats,
        Err(e) => return report_skipped(&format!("cost of programs in traffic: {e}")),
    };
    if let Err(e) = rounds(criterion, &testbed).and_then(|()| broadcasts(criterion)) {
        report_skipped(&format!("cost of programs in traffic: {e}"));
    }
}

/// Measures the leader's and a follower's ingress program during rounds.
fn rounds(criterion: &mut Criterion, testbed: &Testbed) -> io::Result<()> {
    for payload_bytes in [64, 512, 1350] {
        let name = format!("programs/in_traffic_{payload_bytes}_bytes");
        let mut comparison = Comparison::new(criterion, name, Effort::SetupHeavy);
        for (name, member) in [("new_op", FOLLOWER), ("vote", LEADER)] {
            let offloads = Offloads::ALL;
            let config = GroupConfig { members: 3, backend: Backend::Ebpf, offloads, payload_bytes };
            let mut group = Group::open(testbed, config);
            let program = attached(testbed, member.index(), Direction::Ingress)?;
            comparison.variant(name, |count| {
                let runs = runs_during(&program, || {
                    group.rounds(count);
                    group.wait_for_all_acks();
                });
                assert!(runs.count >= count, "{runs:?} in {count} rounds");
                Duration::from_nanos((runs.ns_per_run() * count as f64) as u64)
            });
            group.verify();
        }
        comparison.finish_without_baseline();
    }
    Ok(())
}

/// Measures the egress program on broadcast templates, the datagrams that it clones for each peer.
///
/// Each clone passes the hook while the program is still running on the template, so the kernel counts the
/// clone's time twice. The result corrects for that.
fn broadcasts(criterion: &mut Criterion) -> io::Result<()> {
    let name = "programs/in_traffic_broadcast_64_bytes".to_owned();
    let mut comparison = Comparison::new(criterion, name, Effort::SetupHeavy);
    for peers in [2, 4, 6] {
        let testbed = Testbed::new(peers + 1);
        let offloads = Offloads { broadcast: true, ..Offloads::NONE };
        let config = GroupConfig { members: peers + 1, backend: Backend::Ebpf, offloads, payload_bytes: 64 };
        let mut group = Group::open(&testbed, config);
        let program = attached(&testbed, LEADER.index(), Direction::Egress)?;
        let pass_through_ns = runs_during(&program, || group.send_messages(200)).ns_per_run();
        comparison.variant(&format!("to_{peers}"), |count| {
            let runs = runs_during(&program, || {
                for sent in 1..=count {
                    group.queue();
                    group.flush();
                    if sent % CHUNK == 0 {
                        group.wait_for_all_acks();
                    }
                }
                group.wait_for_all_acks();
            });
            assert_eq!(runs.count, count * peers as u64, "a broadcast template and its clones");
            let double_counted_ns = pass_through_ns * (runs.count - count) as f64;
            Duration::from_nanos((runs.ns as f64 - double_counted_ns) as u64)
        });
        group.verify();
    }
    comparison.finish_without_baseline();
    Ok(())
}

fn attached(testbed: &Testbed, member: usize, direction: Direction) -> io::Result<AttachedProgram> {
    let fabric = testbed.fabric().expect("kernel programs run on virtual hosts");
    AttachedProgram::find(fabric.host(member), direction)
}

fn runs_during(program: &AttachedProgram, work: impl FnOnce()) -> RunCounters {
    let runs = || program.runs().expect("an open program's counters are readable");
    let before = runs();
    work();
    runs().since(before)
}

criterion_group!(benches, in_isolation, in_traffic);
criterion_main!(benches);
