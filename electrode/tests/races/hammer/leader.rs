//! Stress test of a leader's ack counting (L1 to L4, L8).
//!
//! A round is one broadcast, whose acks the eBPF program counts in a slot of shared memory. Two CPUs send the
//! acks of four peers for many rounds, each ack exactly once. Meanwhile user space recounts the acks, and
//! reuses slots while their last acks are in flight. It also disables and re-enables the programs, by
//! freezing and reopening the gate. Each reopening starts a new epoch.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex};
use std::thread::Thread;
use std::time::{Duration, Instant};

use electrode::config::{Backend, Hook, Offloads};
use electrode::fabric::Fabric;
use electrode::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Event, Round, Verdict};

use super::CPUS;
use super::counters::Counters;
use super::sender::{self, Port};
use crate::common::group::{open, round};
use crate::common::hosts::{DEADLINE, attach_xdp_stubs, pin_to_cpu};
use crate::common::mock_peer::{MockPeer, Prepare};

/// The number of members, including the leader.
const MEMBERS: usize = 5;
const PEERS: u64 = MEMBERS as u64 - 1;
/// The number of rounds per burst, which equals the leader's `quorum_window`.
const ROUNDS: u64 = 256;
/// The number of acks that complete a round. It is one less than the number of peers, so that an ack can
/// still be in flight when its round's slot is reused.
const THRESHOLD: u32 = 3;

/// A window of rounds, which every peer acknowledges once.
#[derive(Copy, Clone, Debug)]
struct Burst {
    epoch: Epoch,
    first: u64,
}

struct Load<'f> {
    fabric: &'f Fabric,
    peers: Vec<MockPeer>,
    /// All bursts so far, in order.
    bursts: Mutex<Vec<Burst>>,
    /// Signals a new burst or the end of the test.
    changed: Condvar,
    /// A spin barrier that starts both CPUs together. It counts their arrivals over all bursts.
    ready: AtomicUsize,
    /// The number of bursts that each CPU has sent.
    done: [AtomicU64; CPUS],
    /// The thread to unpark after each burst.
    driver: Thread,
    sent: AtomicU64,
    stop: AtomicBool,
}

impl Load<'_> {
    /// Waits for a burst. Returns `None` at the end of the test.
    fn burst(&self, number: usize) -> Option<Burst> {
        let must_wait = |bursts: &mut Vec<Burst>| bursts.len() <= number && !self.stop.load(Ordering::SeqCst);
        let bursts = self.changed.wait_while(self.bursts.lock().unwrap(), must_wait).unwrap();
        bursts.get(number).copied()
    }

    /// Sends every other ack of each burst, so that the acks of each round and of each member race on two CPUs.
    fn send(&self, cpu: usize) {
        pin_to_cpu(cpu);
        let port = Port::new(self.fabric, 0, &self.sent);
        for number in 0.. {
            let Some(Burst { epoch, first }) = self.burst(number) else { return };
            let is_own_ack = |op: u64, member: u64| (op + member + number as u64) % CPUS as u64 == cpu as u64;
            let acks = (first..first + ROUNDS)
                .flat_map(|op| (1..=PEERS).map(move |member| (op, member)))
                .filter(|(op, member)| is_own_ack(*op, *member));
            let frames: Vec<_> = acks
                .map(|(op, member)| {
                    let prepare = Prepare { leader_epoch: epoch.0, ..Prepare::op(op) };
                    let ack = self.peers[member as usize - 1].ack_datagram(&prepare, op);
                    port.frame(member as usize, &ack)
                })
                .collect();
            self.start_together(number);
            for frame in frames {
                while !port.send(&frame) {
                    std::thread::yield_now();
                }
            }
            self.done[cpu].store(number as u64 + 1, Ordering::SeqCst);
            self.driver.unpark();
        }
    }

    /// Waits for the other CPU, unless the test has ended or failed.
    fn start_together(&self, burst: usize) {
        self.ready.fetch_add(1, Ordering::SeqCst);
        while self.ready.load(Ordering::SeqCst) < (burst + 1) * CPUS && !self.stop.load(Ordering::SeqCst) {
            std::hint::spin_loop();
        }
    }

    fn launch(&self, burst: Burst) {
        self.bursts.lock().unwrap().push(burst);
        self.changed.notify_all();
    }

    fn all_sent(&self) -> bool {
        let bursts = self.bursts.lock().unwrap().len() as u64;
        self.done.iter().all(|done| done.load(Ordering::SeqCst) == bursts)
    }
}

/// Stops the senders, even if the test panics.
struct StopSenders<'a, 'f>(&'a Load<'f>);

impl Drop for StopSenders<'_, '_> {
    fn drop(&mut self) {
        // Holding the lock prevents a lost wake-up.
        let _lock = self.0.bursts.lock();
        self.0.stop.store(true, Ordering::SeqCst);
        self.0.changed.notify_all();
    }
}

/// Drives the leader and tracks its expected state.
struct Driver<'f> {
    load: &'f Load<'f>,
    leader: Endpoint,
    counters: Counters,
    epoch: Epoch,
    /// The last op broadcast in this epoch.
    last_op: u64,
    /// The last op with a quorum event in this epoch.
    complete: u64,
}

impl Driver<'_> {
    fn lead(&mut self) {
        // The ops of earlier epochs are inherited, so that they can be broadcast again.
        self.epoch = self.leader.gate().lead(View(0), OpNumber(self.last_op)).unwrap();
        (self.last_op, self.complete) = (0, 0);
    }

    fn broadcast(&mut self) -> Burst {
        let first = self.last_op + 1;
        for op in first..first + ROUNDS {
            let round = Round { targets: ReplicaSet::EMPTY, ..round(MEMBERS, op, op - 1, THRESHOLD) };
            self.leader.elec_broadcast(&round, b"").unwrap();
        }
        self.last_op += ROUNDS;
        Burst { epoch: self.epoch, first }
    }

    /// Polls the leader, and asserts that each round completes exactly once and in order (L4).
    fn poll(&mut self) {
        let complete = &mut self.complete;
        let event = &mut |event: Event<'_>| {
            if let Event::Quorum { last, .. } = event {
                assert_eq!(last.0, *complete + 1, "a round completed twice, or not at all");
                *complete = last.0;
            }
        };
        self.leader.elec_poll_message(1024, event).unwrap();
        assert!(self.complete <= self.last_op);
    }

    fn poll_until(&mut self, what: &str, done: impl Fn(&Self) -> bool) {
        let started = Instant::now();
        while !done(self) {
            assert!(
                started.elapsed() < DEADLINE,
                "{what}: epoch {:?}, {} of {} complete: {:?}",
                self.epoch,
                self.complete,
                self.last_op,
                self.leader.stats()
            );
            self.poll();
            std::thread::yield_now();
        }
    }

    /// Waits until the program has processed every ack.
    fn wait_for_all_acks(&mut self) {
        let started = Instant::now();
        while !self.load.all_sent() {
            assert!(started.elapsed() < DEADLINE, "acks were not sent: {:?}", self.leader.stats());
            std::thread::park_timeout(Duration::from_millis(10));
        }
        self.poll_until("acks are processed", |driver| {
            driver.counters.processed() == driver.load.sent.load(Ordering::SeqCst)
        });
    }

    /// Asserts that every round has completed and every peer's match index is the last op. The gate must have
    /// been open for all acks.
    fn assert_no_ack_lost(&mut self) {
        self.poll_until("every round completes", |driver| driver.complete == driver.last_op);
        for member in 1..=PEERS {
            let acked = self.leader.acked(ReplicaId(member as u8)).0;
            assert_eq!(acked, self.last_op, "member {member}: an ack was lost");
        }
    }

    /// Runs one burst in isolation, and checks how many acks the program counted before the quorum
    /// (`DropVote`), at the quorum (`PassQuorum` with a wake-up, `DropQuorumQuiet` without) and after it
    /// (`DropVoteRepeated`).
    fn isolated_burst(&mut self) {
        use Verdict::{DropQuorumQuiet, DropVote, DropVoteRepeated, PassContended, PassQuorum};
        self.wait_for_all_acks();
        let classes: [&[Verdict]; 3] = [&[DropVote], &[DropQuorumQuiet, PassQuorum], &[DropVoteRepeated]];
        let count = |driver: &Self| classes.map(|class| driver.counters.count(class));
        let contended = self.counters.count(&[PassContended]);
        let before = count(self);
        let burst = self.broadcast();
        self.load.launch(burst);
        // No slot is reused until all acks are processed.
        self.wait_for_all_acks();
        self.assert_no_ack_lost();
        let after = count(self);
        let counted = [0, 1, 2].map(|i| after[i] - before[i]);
        // The counts are exact only without contention. The program passes an ack to user space if its CAS fails too often.
        if self.counters.count(&[PassContended]) == contended {
            let threshold = u64::from(THRESHOLD);
            let expected = [(threshold - 1) * ROUNDS, ROUNDS, (PEERS - threshold) * ROUNDS];
            assert_eq!(counted, expected, "acks below, at and above the threshold of {ROUNDS} rounds");
        }
    }

    /// Overlaps bursts, so that slots are reused while acks are in flight.
    fn overlapping_bursts(&mut self, bursts: u64) {
        for _ in 0..bursts {
            let burst = self.broadcast();
            self.load.launch(burst);
            self.poll_until("every round completes", |driver| driver.complete == driver.last_op);
        }
        self.wait_for_all_acks();
        self.assert_no_ack_lost();
    }

    /// Reopens the gate during a burst and broadcasts again. No ack of the old epoch may count.
    fn step_down(&mut self, acks: u64) {
        let old = self.broadcast();
        let sent = self.load.sent.load(Ordering::SeqCst);
        self.load.launch(old);
        self.poll_until("acks are sent", |driver| driver.load.sent.load(Ordering::SeqCst) >= sent + acks);
        self.leader.gate().freeze(&mut |_| {}).unwrap();
        self.lead();
        let new = self.broadcast();
        self.wait_for_all_acks();
        assert_eq!(self.complete, 0, "acks of an earlier epoch completed a round");
        for member in 1..=PEERS {
            let acked = self.leader.acked(ReplicaId(member as u8));
            assert_eq!(acked, OpNumber(0), "member {member}: an ack of an earlier epoch counted");
        }
        self.load.launch(new);
        self.wait_for_all_acks();
        self.assert_no_ack_lost();
    }
}

pub fn hammer(hook: Hook, time: Duration) {
    let fabric = sender::fabric(MEMBERS);
    let _stubs = attach_xdp_stubs(&fabric);
    let peers = (1..MEMBERS).map(|i| MockPeer::new(&fabric, i)).collect();
    let leader = open(&fabric, MEMBERS, 0, &|c| {
        (c.backend, c.hook, c.quorum_window) = (Backend::Ebpf, hook, ROUNDS as u32);
        c.offloads = Offloads { quorum: true, ..Offloads::NONE };
    });
    let counters = Counters::of(fabric.host(0));
    let load = Load {
        fabric: &fabric,
        peers,
        bursts: Mutex::default(),
        changed: Condvar::new(),
        ready: AtomicUsize::new(0),
        driver: std::thread::current(),
        done: Default::default(),
        sent: AtomicU64::new(0),
        stop: AtomicBool::new(false),
    };
    let mut epochs = 0;
    std::thread::scope(|scope| {
        let _stop = StopSenders(&load);
        for cpu in 0..CPUS {
            let load = &load;
            scope.spawn(move || load.send(cpu));
        }
        let mut driver = Driver { load: &load, leader, counters, epoch: Epoch(0), last_op: 0, complete: 0 };
        driver.lead();
        let started = Instant::now();
        for iteration in 0u64.. {
            if started.elapsed() > time {
                break;
            }
            for _ in 0..4 {
                driver.isolated_burst();
            }
            driver.overlapping_bursts(2);
            driver.step_down(iteration * 37 % (ROUNDS * PEERS));
            epochs += 1;
        }
        use Verdict::{DropQuorumQuiet, DropVote, DropVoteRepeated, DropVoteStale, PassFrozen, PassQuorum};
        let counted = [DropVote, DropQuorumQuiet, PassQuorum, DropVoteRepeated];
        driver.counters.assert_parallel(CPUS, &counted);
        let count = |verdict| driver.counters.count(&[verdict]);
        assert!(count(DropVoteStale) > 0, "no stale ack hit a reused slot");
        println!(
            "{hook:?}: {} acks, {epochs} epochs, {} stale, {} frozen",
            load.sent.load(Ordering::SeqCst),
            count(DropVoteStale),
            count(PassFrozen)
        );
    });
}
