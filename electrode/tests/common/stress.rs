//! Helpers for stress tests in which several CPUs append to one log.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Event};

use super::hosts::DEADLINE;
use super::mock_peer::MockPeer;
use super::raw::set_option;

/// Enlarges the receive buffer, to avoid drops while the reader is descheduled.
pub fn grow_receive_buffer(socket: &UdpSocket) {
    set_option(socket, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, 64 << 20);
}

fn spin(time: Duration) {
    let started = Instant::now();
    while started.elapsed() < time {
        std::hint::spin_loop();
    }
}

/// The most ops that a sender sends past the last ack before it retransmits.
const WINDOW: u64 = 64;

/// The follower's progress, shared by all senders.
#[derive(Default)]
pub struct Progress {
    /// The current view and its last acknowledged op, packed into one word.
    word: AtomicU64,
    /// Highest op acknowledged in each view.
    acked: Mutex<BTreeMap<u64, u64>>,
}

/// The Prepare to send next.
pub struct NextPrepare {
    pub view: u64,
    /// The last op that is acknowledged.
    pub acked: u64,
    pub op: u64,
}

impl Progress {
    const OP_BITS: u32 = 40;

    /// Repeatedly enables and disables the follower's kernel logging, by opening and freezing its gate, while
    /// `proceed(view)` is true. Each cycle uses a new view, so an ack's view identifies its cycle. Returns
    /// the last op that was logged in each view.
    pub fn cycle_gate(&self, follower: &mut Endpoint, proceed: impl Fn(&u64) -> bool) -> BTreeMap<u64, u64> {
        let (mut drained, mut tails) = (LogChecker::default(), BTreeMap::new());
        let mut rng = fastrand::Rng::with_seed(1);
        for view in (0..).take_while(proceed) {
            // The deadline is per cycle, because the total time depends on the machine.
            let opened = Instant::now();
            follower.gate().follow(View(view), ReplicaId(0), OpNumber(drained.last)).unwrap();
            self.word.store(view << Self::OP_BITS | drained.last, Ordering::SeqCst);
            let base = drained.last;
            // With a budget of 0, user space only drains the kernel log. In every fourth view it also reads
            // the socket, and so appends and acknowledges ops itself (U8).
            let budget = if view % 4 == 0 { 64 } else { 0 };
            while drained.last == base {
                assert!(opened.elapsed() < DEADLINE, "nothing logged in view {view}: {:?}", follower.stats());
                follower.elec_poll_message(budget, &mut |event| drained.record(&event)).unwrap();
            }
            spin(Duration::from_nanos(rng.u64(..30_000)));
            let last = follower.gate().freeze(&mut |event| drained.record(&event)).unwrap();
            assert_eq!(last.0, drained.last);
            tails.insert(view, last.0);
        }
        tails
    }

    /// Asserts that each freeze returned every op that was acknowledged in its view (C8).
    pub fn assert_drained(&self, tails: &BTreeMap<u64, u64>) {
        for (view, op) in &self.acked() {
            assert!(*op <= tails[view], "view {view}: op {op} was acked, the drain returned {}", tails[view]);
        }
    }

    /// Returns the next Prepare to send, and updates `last`, the view and op of the sender's previous Prepare.
    pub fn advance(&self, last: &mut (u64, u64)) -> NextPrepare {
        let word = self.word.load(Ordering::SeqCst);
        let (view, acked) = (word >> Self::OP_BITS, word & ((1 << Self::OP_BITS) - 1));
        let ahead = last.0 == view && (acked..acked + WINDOW).contains(&last.1);
        let op = if ahead { last.1 + 1 } else { acked + 1 };
        *last = (view, op);
        NextPrepare { view, acked, op }
    }

    fn record_ack(&self, view: u64, op: u64) {
        let mut acked = self.acked.lock().unwrap();
        let highest = acked.entry(view).or_default();
        *highest = op.max(*highest);
        self.skip_to(view, op);
    }

    /// Lets the senders continue after `op`, unless `view` has ended.
    pub fn skip_to(&self, view: u64, op: u64) {
        let is_current = |word: &u64| word >> Self::OP_BITS == view;
        let raise = |word| is_current(&word).then(|| word.max(view << Self::OP_BITS | op));
        let _ = self.word.try_update(Ordering::SeqCst, Ordering::SeqCst, raise);
    }

    /// Records all acks until `stop`, including those that are still in flight then.
    pub fn collect_acks(&self, leader: &MockPeer, stop: &AtomicBool) {
        loop {
            let stopped = stop.load(Ordering::SeqCst);
            while let Some(ack) = leader.next_ack(Duration::from_millis(20)) {
                self.record_ack(ack.view().0, ack.last().0);
            }
            if stopped {
                return;
            }
        }
    }

    /// The highest op that was acknowledged in each view.
    pub fn acked(&self) -> BTreeMap<u64, u64> {
        self.acked.lock().unwrap().clone()
    }
}

/// Returns a self-describing payload, which reveals a misplaced or torn write.
pub fn unique_payload(view: u64, op: u64, packet: u64) -> Vec<u8> {
    let mut payload = [view.to_le_bytes(), op.to_le_bytes(), packet.to_le_bytes()].concat();
    payload.resize(24 + (packet as usize * 53) % 1300, packet as u8);
    payload
}

#[track_caller]
fn assert_unique_payload(view: u64, op: u64, payload: &[u8]) {
    let word = |at: usize| u64::from_le_bytes(payload[at..at + 8].try_into().unwrap());
    assert_eq!((word(0), word(8)), (view, op), "a slot holds another op's payload");
    assert_eq!(payload, unique_payload(view, op, word(16)), "op {op}: torn payload");
}

/// Verifies the follower's log as it is drained (C6).
#[derive(Default)]
pub struct LogChecker {
    pub last: u64,
}

impl LogChecker {
    pub fn record(&mut self, event: &Event<'_>) {
        if let Event::Logged { view, first, last, payload } = event {
            assert_eq!(
                (first.0, last.0),
                (self.last + 1, self.last + 1),
                "the log has a hole or a repetition"
            );
            assert_unique_payload(view.0, first.0, payload);
            self.last = last.0;
        }
    }
}
