//! Tests with netem (loss, delay, duplication, reordering) and fq (pacing). Some kernels lack these qdiscs,
//! so `scripts/kernels` runs the tests in its VMs.

use std::time::{Duration, Instant};

use crate::common::broadcaster::{followers_of, resolve};
use crate::common::foreign::command;
use crate::common::group::{Entry, Recorder, group, poll_all, round};
use crate::common::hosts::{DEADLINE, fabric};
use electrode::config::Backend;
use electrode::fabric::Family;
use electrode::types::{ReplicaId, ReplicaSet};
use electrode::{Endpoint, Verdict, WakePolicy};

const N: usize = 3;
const OPS: u64 = 300;
/// The maximum number of ops in flight.
const WINDOW: u64 = 32;
/// The retransmission timeout.
const RESEND: Duration = Duration::from_millis(20);

fn payload(op: u64) -> Vec<u8> {
    format!("op {op}").into_bytes()
}

/// Retransmits `op` to all followers.
fn resend(leader: &mut Endpoint, op: u64) {
    let retry = round(N, op, op - 1, 1);
    leader.resend(&retry, ReplicaSet::all(N), &payload(op)).unwrap();
    leader.flush().unwrap();
}

fn commit_all(endpoints: &mut [Endpoint], seen: &mut [Recorder]) {
    let (mut sent, mut done, mut started) = (0, 0, Instant::now());
    while done < OPS {
        assert!(started.elapsed() < DEADLINE, "{done} of {OPS} after {DEADLINE:?} without progress");
        while sent < OPS.min(done + WINDOW) {
            sent += 1;
            // One ack and the leader form a majority.
            endpoints[0].elec_broadcast(&round(N, sent, done, 1), &payload(sent)).unwrap();
        }
        endpoints[0].wait(RESEND, WakePolicy::Eager).unwrap();
        poll_all(endpoints, seen);
        let best = seen[0].quorums.iter().max().copied().unwrap_or(0);
        if best > done {
            (done, started) = (best, Instant::now());
        } else {
            resend(&mut endpoints[0], done + 1);
        }
    }
}

/// Retransmits until every follower has the ops up to `last`.
fn catch_up(endpoints: &mut [Endpoint], seen: &mut [Recorder], last: u64) {
    let started = Instant::now();
    loop {
        poll_all(endpoints, seen);
        let held = seen[1..].iter().map(|s| s.log.len() as u64).min().unwrap();
        if held >= last {
            return;
        }
        assert!(started.elapsed() < DEADLINE, "a follower holds {held} of {last} ops");
        resend(&mut endpoints[0], held + 1);
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Returns how many new ops each follower's kernel has acknowledged.
fn kernel_acks(endpoints: &[Endpoint]) -> Vec<u64> {
    endpoints[1..].iter().map(|follower| follower.stats().unwrap().kernel(Verdict::TxAck)).collect()
}

#[test]
#[ignore = "needs sch_netem and sch_fq: scripts/kernels runs it"]
fn netem_and_fq_lose_nothing() {
    require!(root);
    for family in [Family::V4, Family::V6] {
        let fabric = fabric(N, family);
        for i in 0..N {
            let netem = "root netem loss 8% duplicate 3% delay 2ms 2ms";
            command(fabric.switch(), &format!("tc qdisc replace dev {} {netem}", fabric.port_name(i)));
            let host = fabric.host(i);
            command(host.netns(), &format!("tc qdisc replace dev {} root fq", host.interface()));
        }
        let mut endpoints = group(&fabric, N, |c| c.backend = Backend::Ebpf);
        let mut seen = vec![Recorder::default(); N];
        commit_all(&mut endpoints, &mut seen);
        catch_up(&mut endpoints, &mut seen, OPS);
        // So far, each Prepare may have followed a gap or asked for an ack from the socket (F13), so single ops follow.
        let (before, started, mut last) = (kernel_acks(&endpoints), Instant::now(), OPS);
        while kernel_acks(&endpoints).iter().zip(&before).any(|(now, before)| now == before) {
            assert!(started.elapsed() < DEADLINE, "a follower's kernel acks none of {} ops", last - OPS);
            last += 1;
            endpoints[0].elec_broadcast(&round(N, last, last - 1, 1), &payload(last)).unwrap();
            endpoints[0].wait(RESEND, WakePolicy::Eager).unwrap();
            catch_up(&mut endpoints, &mut seen, last);
        }
        let expected: Vec<_> =
            (1..=last).map(|op| Entry { first: op, last: op, payload: payload(op) }).collect();
        for (follower, seen) in endpoints[1..].iter().zip(&seen[1..]) {
            assert_eq!(seen.log, expected);
            let stats = follower.stats().unwrap();
            assert!(stats.kernel(Verdict::PassGap) > 0, "{stats:?}");
        }
    }
}

/// Checks only a lower bound on the time, which also holds on a slow machine.
#[test]
#[ignore = "needs sch_fq: scripts/kernels runs it"]
fn fq_paces_long_messages() {
    require!(root);
    for family in [Family::V4, Family::V6] {
        let fabric = fabric(N, family);
        let mut endpoints = group(&fabric, N, |c| c.backend = Backend::Ebpf);
        let [sender, receiver, _] = &mut endpoints[..] else { unreachable!() };
        let host = fabric.host(0);
        assert!(!host.netns().run(|| can_pace(sender)).unwrap());
        command(host.netns(), &format!("tc qdisc replace dev {} root fq", host.interface()));
        assert!(host.netns().run(|| can_pace(sender)).unwrap());

        resolve(sender, followers_of(N));
        Recorder::default().poll_until(receiver, "the greeting", |seen| !seen.messages.is_empty());

        // At this rate, each message takes 25 ms.
        sender.set_pace(std::num::NonZeroU64::new(40_000));
        let (started, mut seen) = (Instant::now(), Recorder::default());
        for number in 0..41 {
            sender.send_to_member(ReplicaId(1), &[number; 1000]).unwrap();
            sender.flush().unwrap();
            while seen.messages.len() <= usize::from(number) {
                assert!(started.elapsed() < DEADLINE, "{number} is lost");
                seen.poll(receiver);
            }
        }
        assert!(started.elapsed() >= Duration::from_secs(1), "{:?}", started.elapsed());
        let output = host
            .netns()
            .command("tc")
            .args(["-s", "qdisc", "show", "dev", host.interface()])
            .output()
            .unwrap();
        let output = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.lines().any(|line| line.contains("gc ") && !line.contains("throttled 0")),
            "fq held nothing back: {output}"
        );
    }
}

/// Takes `&mut` because an endpoint is `Send` but not `Sync`.
fn can_pace(endpoint: &mut Endpoint) -> bool {
    endpoint.can_pace()
}
