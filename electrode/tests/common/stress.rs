//! Helpers for stress tests in which several CPUs append to one log.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::mock_peer::MockPeer;
use super::raw::set_option;

/// Avoids drops while the reader is descheduled.
pub fn grow_receive_buffer(socket: &UdpSocket) {
    set_option(socket, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, 64 << 20);
}

/// Returns pseudo-random pauses that are the same in every run.
pub fn pauses() -> impl Iterator<Item = Duration> {
    let mut state = 1u64;
    std::iter::repeat_with(move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        Duration::from_nanos((state >> 33) % 30_000)
    })
}

pub fn spin(time: Duration) {
    let started = Instant::now();
    while started.elapsed() < time {
        std::hint::spin_loop();
    }
}

/// How far a sender runs ahead of the acknowledged op before it goes back.
const WINDOW: u64 = 64;

/// The follower's progress, shared by all senders. Tests use a new view each time they open the gate.
#[derive(Default)]
pub struct Progress {
    /// The view to prepare in and the last op that is acknowledged in it, in one word.
    word: AtomicU64,
    /// Highest op acknowledged in each view.
    acked: Mutex<BTreeMap<u64, u64>>,
}

/// The Prepare to send next.
pub struct Next {
    pub view: u64,
    /// The last op that is acknowledged.
    pub acked: u64,
    pub op: u64,
}

impl Progress {
    const OP_BITS: u32 = 40;

    /// Records that the gate was opened in `view` with its tail at `op`.
    pub fn set(&self, view: u64, op: u64) {
        self.word.store(view << Self::OP_BITS | op, Ordering::SeqCst);
    }

    /// Advances `last`, which is the view and op of the sender's previous Prepare.
    pub fn advance(&self, last: &mut (u64, u64)) -> Next {
        let word = self.word.load(Ordering::SeqCst);
        let (view, acked) = (word >> Self::OP_BITS, word & ((1 << Self::OP_BITS) - 1));
        let ahead = last.0 == view && (acked..acked + WINDOW).contains(&last.1);
        let op = if ahead { last.1 + 1 } else { acked + 1 };
        *last = (view, op);
        Next { view, acked, op }
    }

    fn record_ack(&self, view: u64, op: u64) {
        let mut acked = self.acked.lock().unwrap();
        let highest = acked.entry(view).or_default();
        *highest = op.max(*highest);
        // Ignore acks of older views.
        let is_current = |word: &u64| word >> Self::OP_BITS == view;
        let raise = |word| is_current(&word).then(|| word.max(view << Self::OP_BITS | op));
        let _ = self.word.fetch_update(Ordering::SeqCst, Ordering::SeqCst, raise);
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
pub fn assert_unique_payload(view: u64, op: u64, payload: &[u8]) {
    let word = |at: usize| u64::from_le_bytes(payload[at..at + 8].try_into().unwrap());
    assert_eq!((word(0), word(8)), (view, op), "a slot holds another op's payload");
    assert_eq!(payload, unique_payload(view, op, word(16)), "op {op}: torn payload");
}
