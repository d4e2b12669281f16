//! The simulated network and its faults.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use fastrand::Rng;

use super::{MEMBERS, MS, address};

/// The largest datagram that passes a path MTU black hole.
const BLACK_HOLE_BYTES: usize = 1300;

#[derive(Default)]
pub(super) struct Faults {
    loss_percent: u8,
    duplication_percent: u8,
    /// Each packet's delay is random up to this, which reorders packets.
    delay_ns_max: u64,
    /// The links that drop all packets, by sender and receiver.
    cuts: [[bool; MEMBERS]; MEMBERS],
    /// The member that large packets do not reach.
    black_hole: Option<usize>,
}

impl Faults {
    pub(crate) fn random(rng: &mut Rng) -> Self {
        let has_cuts = rng.u8(..3) == 0;
        Self {
            loss_percent: rng.u8(..30) >> rng.u8(..5),
            duplication_percent: rng.u8(..30) >> rng.u8(..5),
            delay_ns_max: rng.u64(..50 * MS) >> rng.u8(..8),
            cuts: [(); MEMBERS].map(|()| [(); MEMBERS].map(|()| has_cuts && rng.bool())),
            black_hole: (rng.u8(..4) == 0).then(|| rng.usize(..MEMBERS)),
        }
    }

    /// Ends all faults but the black hole, which the transport must cope with.
    pub(crate) fn heal(&mut self) {
        *self = Self { black_hole: self.black_hole, ..Self::default() };
    }
}

/// The packets on their way to one member, with their senders, by arrival time and serial number.
type Queue = BTreeMap<(u64, u64), (usize, Vec<u8>)>;

pub(super) struct Network {
    pub faults: Faults,
    rng: Rng,
    now: Arc<AtomicU64>,
    serial: u64,
    queues: [Queue; MEMBERS],
}

impl Network {
    pub(crate) fn new(rng: Rng, now: Arc<AtomicU64>) -> Self {
        Self { faults: Faults::default(), rng, now, serial: 0, queues: Default::default() }
    }

    pub(crate) fn has_packet(&self, member: usize) -> bool {
        self.queues[member]
            .first_key_value()
            .is_some_and(|((at, _), _)| *at <= self.now.load(Ordering::Relaxed))
    }
}

pub(super) struct Socket {
    network: Arc<Mutex<Network>>,
    member: usize,
}

impl Socket {
    /// Drops the packets that have arrived while the member had no socket.
    pub(crate) fn bind(network: Arc<Mutex<Network>>, member: usize) -> Self {
        let mut locked = network.lock().unwrap();
        while locked.has_packet(member) {
            locked.queues[member].pop_first();
        }
        drop(locked);
        Self { network, member }
    }
}

impl crate::internal::simulation::Transport for Socket {
    fn send(&mut self, to: SocketAddr, datagram: &[u8]) {
        let to = (0..MEMBERS).find(|member| address(*member) == to).expect("the receiver is a member");
        let Network { faults, rng, now, serial, queues } = &mut *self.network.lock().unwrap();
        let is_too_large = faults.black_hole == Some(to) && datagram.len() > BLACK_HOLE_BYTES;
        if faults.cuts[self.member][to] || is_too_large || rng.u8(..100) < faults.loss_percent {
            return;
        }
        for _ in 0..=u8::from(rng.u8(..100) < faults.duplication_percent) {
            *serial += 1;
            let at = now.load(Ordering::Relaxed) + rng.u64(..=faults.delay_ns_max);
            queues[to].insert((at, *serial), (self.member, datagram.to_vec()));
        }
    }

    fn receive(&mut self, buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
        let mut network = self.network.lock().unwrap();
        let (_, (from, bytes)) =
            network.has_packet(self.member).then(|| network.queues[self.member].pop_first())??;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Some((bytes.len(), address(from)))
    }
}
