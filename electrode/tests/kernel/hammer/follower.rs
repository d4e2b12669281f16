//! Both CPUs send a follower new ops, duplicates and gaps with differing payloads. Meanwhile user space
//! drains, appends, freezes and follows the next view (C6, C8, U1, U2).
//!
//! Each epoch has its own view, so an ack identifies its epoch.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use electrode::abi::Verdict;
use electrode::config::{Backend, EndpointConfig, Hook, Offloads};
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Event};

use super::CPUS;
use super::counters::Counters;
use super::sender::{self, Port};
use crate::common::group::open;
use crate::common::hosts::{DEADLINE, pass_stubs, pin_to_cpu, wait_until};
use crate::common::mock_peer::{MockPeer, Prepare};
use crate::common::stress::{
    Next, Progress, assert_unique_payload, grow_receive_buffer, pauses, spin, unique_payload,
};

const LOG_SLOTS: u32 = 128;

/// The state shared by the senders and the thread that collects acks.
struct Load<'f> {
    leader: MockPeer,
    fabric: &'f electrode::fabric::Fabric,
    sent: AtomicU64,
    progress: Progress,
    stop: AtomicBool,
}

impl Load<'_> {
    /// Sends mostly the next op, and sometimes a duplicate or an op after a gap.
    fn send(&self, cpu: u64) {
        pin_to_cpu(cpu as usize);
        let port = Port::new(self.fabric, 1, &self.sent);
        let (mut packet, mut last) = (cpu, (0, 0));
        while !self.stop.load(Ordering::Relaxed) {
            let Next { view, acked, op: next } = self.progress.advance(&mut last);
            let op = match packet % 31 {
                7 => acked.max(1),
                19 => next + 2,
                _ => next,
            };
            let payload = unique_payload(view, op, packet);
            let prepare = Prepare { view, tag: packet, payload, ..Prepare::op(op) };
            port.send(&port.frame(0, &self.leader.datagram(&prepare)));
            packet += CPUS as u64;
        }
    }
}

/// Verifies the follower's log as it is drained (C6).
#[derive(Default)]
struct Drained(u64);

impl Drained {
    fn record(&mut self, event: &Event<'_>) {
        if let Event::Logged { view, first, last, payload } = event {
            assert_eq!((first.0, last.0), (self.0 + 1, self.0 + 1), "the log has a hole or a repetition");
            assert_unique_payload(view.0, first.0, payload);
            self.0 = last.0;
        }
    }
}

/// Freezes and reopens the gate for `time`. Returns the tail at each view's freeze.
fn cycle_gate(load: &Load<'_>, follower: &mut Endpoint, time: Duration) -> BTreeMap<u64, u64> {
    let (mut drained, mut tails) = (Drained::default(), BTreeMap::new());
    let started = Instant::now();
    for (view, pause) in (0..).zip(pauses()) {
        if started.elapsed() > time {
            break;
        }
        // The deadline is per epoch, because the total time depends on the machine.
        let opened = Instant::now();
        follower.gate().follow(View(view), ReplicaId(0), OpNumber(drained.0)).unwrap();
        load.progress.set(view, drained.0);
        let base = drained.0;
        // Mostly user space only drains; sometimes it appends and acknowledges as well (U8).
        let budget = if view % 4 == 0 { 64 } else { 0 };
        while drained.0 == base {
            assert!(opened.elapsed() < DEADLINE, "nothing logged in view {view}: {:?}", follower.stats());
            follower.elec_poll_message(budget, &mut |event| drained.record(&event)).unwrap();
        }
        spin(pause);
        let last = follower.gate().freeze(&mut |event| drained.record(&event)).unwrap();
        assert_eq!(last.0, drained.0);
        tails.insert(view, last.0);
    }
    tails
}

pub fn hammer(hook: Hook, time: Duration) {
    let fabric = sender::fabric(2);
    let _stubs = pass_stubs(&fabric);
    let leader = MockPeer::new(&fabric, 0);
    // The last ack of each epoch matters most, so none may be dropped.
    grow_receive_buffer(&leader.socket);
    let mut follower = open(&fabric, 2, 1, &|c: &mut EndpointConfig| {
        (c.backend, c.hook, c.log_slots) = (Backend::Ebpf, hook, LOG_SLOTS);
        c.offloads = Offloads { fast_ack: true, ..Offloads::NONE };
    });
    let counters = Counters::of(fabric.host(1));
    let load = Load {
        leader,
        fabric: &fabric,
        sent: AtomicU64::new(0),
        progress: Progress::default(),
        stop: AtomicBool::new(false),
    };
    let tails = std::thread::scope(|scope| {
        let _stop = crate::common::StopOnDrop(&load.stop);
        (0..CPUS as u64).for_each(|cpu| {
            drop(scope.spawn({
                let load = &load;
                move || load.send(cpu)
            }))
        });
        scope.spawn(|| load.progress.collect_acks(&load.leader, &load.stop));
        cycle_gate(&load, &mut follower, time)
    });

    let acked = load.progress.acked();
    for (view, op) in &acked {
        assert!(*op <= tails[view], "view {view}: op {op} was acked, the drain returned {}", tails[view]);
    }
    assert!(acked.len() > tails.len() / 2, "acks in {} of {} epochs only", acked.len(), tails.len());
    let sent = load.sent.load(Ordering::SeqCst);
    wait_until("every frame is processed", || counters.processed() >= sent);
    assert_eq!(counters.processed(), sent, "counters do not add up: {:?}", counters.by_cpu());
    counters.assert_parallel(CPUS, &[Verdict::TxAck]);
    for verdict in [Verdict::TxAckRepeated, Verdict::PassFrozen, Verdict::PassGap, Verdict::PassViewNew] {
        println!("{}: {}", verdict.name(), counters.count(&[verdict]));
    }
    assert!(counters.count(&[Verdict::TxAckRepeated]) > 0 && counters.count(&[Verdict::PassFrozen]) > 0);
    for wrong in [Verdict::DropChecksum, Verdict::PassMalformed, Verdict::DropSource] {
        assert_eq!(counters.count(&[wrong]), 0, "{}", wrong.name());
    }
    println!("{hook:?}: {sent} Prepares, {} epochs, acks in {}", tails.len(), acked.len());
}
