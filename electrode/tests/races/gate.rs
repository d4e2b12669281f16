//! Stress tests of the gate, the shared word that enables and freezes the eBPF programs. Two CPUs append to
//! the kernel log while user space freezes the gate, drains the log and reopens the gate (U1, U2, U6, U8).

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use crate::common::StopOnDrop;
use crate::common::group::{PORT, Recorder, kernel_count, open, round, user_space_count};
use crate::common::hosts::{DEADLINE, fabric, pin_to_cpu};
use crate::common::mock_peer::{IDLE_TIMEOUT, MockPeer, Prepare};
use crate::common::stress::{LogChecker, NextPrepare, Progress, grow_receive_buffer, unique_payload};
use electrode::config::{Backend, EndpointConfig, Offloads};
use electrode::fabric::Family;
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Verdict};

/// The number of freezes. It is large enough that the epoch, which counts the openings of the gate, wraps around.
const FREEZES: u64 = 10_000;
/// The size of the kernel log. It is small enough that slots are reused, within and across epochs.
const LOG_SLOTS: u32 = 128;

/// The state shared by the two senders and the thread that collects acks.
struct Load {
    leader: MockPeer,
    to: SocketAddr,
    progress: Progress,
    stop: AtomicBool,
}

impl Load {
    /// Sends the next ops as fast as possible. Both senders use the same ops with different payloads.
    fn send_prepares(&self, sender: u64, reorder: bool) {
        pin_to_cpu(sender as usize);
        let (mut packet, mut last) = (sender, (0, 0));
        while !self.stop.load(Ordering::Relaxed) {
            let NextPrepare { view, acked, op } = self.progress.advance(&mut last);
            // Reversing small groups of ops forces user space to append them.
            let op = if reorder && sender == 1 { acked + 1 + (3 - op % 4) } else { op };
            let payload = unique_payload(view, op, packet);
            let prepare = Prepare { view, tag: packet, payload, ..Prepare::op(op) };
            // A packet that is lost to a full buffer is sent again later.
            let _ = self.leader.socket.send_to(&self.leader.datagram(&prepare), self.to);
            packet += 2;
        }
    }

    /// Runs `test` on this thread while both CPUs send.
    fn run_under_load<T>(&self, reorder: bool, test: impl FnOnce() -> T) -> T {
        std::thread::scope(|scope| {
            let _stop = StopOnDrop(&self.stop);
            for sender in 0..2 {
                scope.spawn(move || self.send_prepares(sender, reorder));
            }
            scope.spawn(|| self.progress.collect_acks(&self.leader, &self.stop));
            test()
        })
    }
}

fn with_loaded_follower(test: impl FnOnce(&Load, &mut Endpoint)) {
    let fabric = fabric(2, Family::V4);
    let leader = MockPeer::new(&fabric, 0);
    // The test compares the last ack of each epoch with the drained log, so the socket must not drop acks.
    grow_receive_buffer(&leader.socket);
    let load = Load {
        leader,
        to: (fabric.host(1).addr(), PORT).into(),
        progress: Progress::default(),
        stop: AtomicBool::new(false),
    };
    let adjust = |c: &mut EndpointConfig| {
        c.backend = Backend::Ebpf;
        c.offloads = Offloads { fast_ack: true, ..Offloads::NONE };
        c.log_slots = LOG_SLOTS;
    };
    test(&load, &mut open(&fabric, 2, 1, &adjust));
}

#[test]
fn drain_covers_every_ack() {
    require!(root);
    with_loaded_follower(|load, follower| {
        let tails = load.run_under_load(false, || load.progress.cycle_gate(follower, |view| *view < FREEZES));
        let acked = load.progress.acked();
        assert!(acked.len() as u64 > FREEZES / 10 * 9, "only {} epochs had acks", acked.len());
        load.progress.assert_drained(&tails);
        let stats = follower.stats().unwrap();
        assert!(stats.kernel(Verdict::TxAck) >= FREEZES / 2, "{stats:?}");
        assert!(stats.kernel(Verdict::PassFrozen) > 0, "no packet met a frozen gate: {stats:?}");
        assert!(stats.kernel(Verdict::TxAckRepeated) > 0, "the senders did not overlap: {stats:?}");
    });
}

/// User space appends out-of-order ops and then hands the log back to the kernel (U8).
#[test]
fn two_appenders_never_overlap() {
    require!(root);
    with_loaded_follower(|load, follower| {
        let mut drained = LogChecker::default();
        follower.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
        load.run_under_load(true, || {
            // While the sender without reordering runs, the kernel closes each gap before user space sees it.
            pin_to_cpu(0);
            let (mut taken_over, mut taken_over_at) = (0, Instant::now());
            while taken_over < 100 || drained.last < 1000 {
                assert!(
                    taken_over_at.elapsed() < DEADLINE,
                    "user space appends nothing: {:?}",
                    follower.stats()
                );
                for _ in 0..64 {
                    follower.elec_poll_message(256, &mut |event| drained.record(&event)).unwrap();
                    // On a slow machine the acks queue up, and senders that went by them would send only duplicates.
                    load.progress.skip_to(0, drained.last);
                }
                // This counts how often user space paused the program to append ops itself.
                let count = follower.stats().unwrap().taken_over;
                if std::mem::replace(&mut taken_over, count) < count {
                    taken_over_at = Instant::now();
                }
            }
        });
        let tail = follower.gate().freeze(&mut |event| drained.record(&event)).unwrap();
        let acked = load.progress.acked()[&0];
        assert!(acked <= tail.0, "op {acked} was acked, the drain returned {tail}");
        let stats = follower.stats().unwrap();
        assert!(stats.logged_by_kernel > 0 && stats.logged_by_user > 0, "{stats:?}");
        assert_eq!(stats.logged_by_kernel + stats.logged_by_user, drained.last);
    });
}

/// Runs once with acks counted in the kernel, and once with acks counted in user space (L8).
#[test]
fn acks_of_earlier_epoch_do_not_count() {
    require!(root);
    for quorum in [true, false] {
        let fabric = fabric(3, Family::V4);
        let mut leader = open(&fabric, 3, 0, &|c| {
            c.backend = Backend::Ebpf;
            c.offloads = Offloads { quorum, ..Offloads::NONE };
        });
        let followers = [1, 2].map(|i| MockPeer::new(&fabric, i));
        let to = leader.local_addr();
        let quorums = |leader: &mut Endpoint, expect: &[u64]| {
            let mut seen = Recorder::default();
            if expect.is_empty() {
                std::thread::sleep(IDLE_TIMEOUT);
                seen.poll(leader);
            }
            seen.poll_until(leader, "quorum", |s| s.quorums.len() == expect.len());
            assert_eq!(seen.quorums, expect);
        };

        let old = leader.gate().lead(View(0), OpNumber(0)).unwrap();
        leader.elec_broadcast(&round(3, 1, 0, 2), b"1").unwrap();
        followers[0].ack(to, &Prepare { leader_epoch: old.0, ..Prepare::op(1) }, 1);
        quorums(&mut leader, &[]);
        leader.gate().freeze(&mut |_| {}).unwrap();
        let new = leader.gate().lead(View(0), OpNumber(0)).unwrap();
        assert_ne!(old, new);
        leader.elec_broadcast(&round(3, 1, 0, 2), b"1").unwrap();
        followers[1].ack(to, &Prepare { leader_epoch: new.0, ..Prepare::op(1) }, 1);
        followers[0].ack(to, &Prepare { leader_epoch: old.0, ..Prepare::op(1) }, 1);
        quorums(&mut leader, &[]);
        followers[0].ack(to, &Prepare { leader_epoch: new.0, ..Prepare::op(1) }, 1);
        quorums(&mut leader, &[1]);
        // `DropVoteStale` counts the acks of earlier epochs.
        assert_eq!(
            kernel_count(&leader, Verdict::DropVoteStale) + user_space_count(&leader, Verdict::DropVoteStale),
            1
        );
    }
}
