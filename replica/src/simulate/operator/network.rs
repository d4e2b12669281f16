//! The UDP sockets and the network of the operator simulation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use electrode::simulation::Transport;
use fastrand::Rng;

use crate::simulate::fault_profile::MS;
use crate::util::lock;

/// The longest time that a datagram travels.
pub const DELAY_MS_MAX: u64 = 8;

type Datagram = (SocketAddr, Vec<u8>);

/// The incoming and outgoing queues of a socket, shared by its clones.
#[derive(Clone, Default)]
pub struct Socket(Arc<Mutex<(VecDeque<Datagram>, Vec<Datagram>)>>);

impl Socket {
    const CAPACITY: usize = 128;

    pub fn deliver(&self, from: SocketAddr, bytes: Vec<u8>) {
        let (incoming, _) = &mut *lock(&self.0);
        if incoming.len() < Self::CAPACITY {
            incoming.push_back((from, bytes));
        }
    }

    pub fn is_readable(&self) -> bool {
        !lock(&self.0).0.is_empty()
    }

    pub fn read(&self) -> Option<Datagram> {
        lock(&self.0).0.pop_front()
    }

    pub fn take_sent(&self) -> Vec<Datagram> {
        std::mem::take(&mut lock(&self.0).1)
    }
}

impl Transport for Socket {
    fn send(&mut self, to: SocketAddr, datagram: &[u8]) {
        lock(&self.0).1.push((to, datagram.into()));
    }

    fn receive(&mut self, buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
        let (from, bytes) = self.read()?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Some((bytes.len(), from))
    }
}

#[derive(Default)]
pub struct Network {
    /// Destinations and datagrams, by time of arrival.
    in_flight: BTreeMap<u64, Vec<(SocketAddr, Datagram)>>,
    cuts: BTreeSet<(usize, usize)>,
    pub healed_at: u64,
    /// This percentage of the datagrams is lost, as many are delayed, and as many are duplicated.
    pub fault_percent: u8,
}

impl Network {
    pub fn cut(&mut self, a: usize, b: usize) {
        self.cuts.extend([(a, b), (b, a)]);
    }

    pub fn heal(&mut self, now: u64) {
        self.healed_at = now;
        self.cuts.clear();
    }

    pub fn connects(&self, a: usize, b: usize) -> bool {
        a == b || !self.cuts.contains(&(a, b))
    }

    pub fn send(&mut self, now: u64, rng: &mut Rng, from: SocketAddr, to: SocketAddr, bytes: Vec<u8>) {
        let (fault, late) = (rng.u8(..100).checked_div(self.fault_percent), rng.u64(2..=DELAY_MS_MAX));
        let mut queue =
            |ms: u64, bytes| self.in_flight.entry(now + ms * MS).or_default().push((to, (from, bytes)));
        match fault {
            Some(0) => {}
            Some(1) => queue(late, bytes),
            Some(2) => {
                queue(late, bytes.clone());
                queue(1, bytes);
            }
            _ => queue(1, bytes),
        }
    }

    pub fn take_arrivals(&mut self, now: u64) -> Vec<(SocketAddr, Datagram)> {
        self.in_flight.remove(&now).unwrap_or_default()
    }
}
