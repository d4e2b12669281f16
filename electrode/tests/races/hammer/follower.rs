//! Stress test of a follower. Two CPUs send it new ops, duplicates and out-of-order ops with differing
//! payloads. Meanwhile user space drains the kernel log, appends to it, freezes the gate (which stops the
//! eBPF program from logging) and moves to the next view (C6, C8, U1, U2).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use electrode::Verdict;
use electrode::config::{Backend, Hook, Offloads};

use super::CPUS;
use super::counters::Counters;
use super::sender::{self, Port};
use crate::common::group::open;
use crate::common::hosts::{attach_xdp_stubs, pin_to_cpu, wait_until};
use crate::common::mock_peer::{MockPeer, Prepare};
use crate::common::stress::{NextPrepare, Progress, grow_receive_buffer, unique_payload};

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
            let NextPrepare { view, acked, op: next } = self.progress.advance(&mut last);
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

pub fn hammer(hook: Hook, time: Duration) {
    let fabric = sender::fabric(2);
    let _stubs = attach_xdp_stubs(&fabric);
    let leader = MockPeer::new(&fabric, 0);
    // The test compares the last ack before each freeze with the drained log, so the socket must not drop acks.
    grow_receive_buffer(&leader.socket);
    let mut follower = open(&fabric, 2, 1, &|c| {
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
        for cpu in 0..CPUS as u64 {
            let load = &load;
            scope.spawn(move || load.send(cpu));
        }
        scope.spawn(|| load.progress.collect_acks(&load.leader, &load.stop));
        let started = Instant::now();
        load.progress.cycle_gate(&mut follower, |_| started.elapsed() <= time)
    });

    let acked = load.progress.acked();
    load.progress.assert_drained(&tails);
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
