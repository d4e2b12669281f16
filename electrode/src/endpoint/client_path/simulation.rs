//! Runs the client path on a model of its programs, with random histories of requests, pauses and network changes.
//! Several clients hash to each entry, and triggers fail at any point.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::*;
use crate::auth::planted_bug::PlantedBug;
use crate::backend::client_path::Mac;
use crate::net::socket::{BatchSocket, Queue, SyscallMode};
use crate::read_cache::ClientHash;

const SECOND: u64 = 1_000_000_000;

#[derive(Default)]
struct Kernel {
    /// The client, the end of its admission and its next hop, by index.
    entries: BTreeMap<usize, (ClientHash, u64, Option<Mac>)>,
    has_ipsec: bool,
    sends_max: usize,
    wire: Vec<Vec<u8>>,
}

impl Kernel {
    fn entry(&mut self, client: SocketAddr) -> Option<&mut (ClientHash, u64, Option<Mac>)> {
        let hash = ClientHash::new(0, client);
        self.entries.get_mut(&hash.index(CLIENTS)).filter(|entry| entry.0.0 == hash.0)
    }
}

struct Model(Arc<Mutex<Kernel>>, Vec<Vec<u8>>);

impl ClientPrograms for Model {
    fn seed(&self) -> u64 {
        0
    }

    fn connect(&mut self, _: Option<&Interface>) -> Result<()> {
        Ok(())
    }

    fn own_mac(&self) -> Option<Mac> {
        (!self.0.lock().unwrap().has_ipsec).then_some([0xee; 6])
    }

    fn admit(&mut self, client: ClientHash, until_ns: u64) {
        self.0.lock().unwrap().entries.insert(client.index(CLIENTS), (client, until_ns, None));
    }

    fn revoke(&mut self, index: usize) {
        self.0.lock().unwrap().entries.remove(&index);
    }

    fn next_hop(&self, index: usize) -> Option<Mac> {
        self.0.lock().unwrap().entries.get(&index)?.2
    }

    fn receive(&mut self, _: &mut Frame) -> Option<usize> {
        None
    }

    fn has_requests(&self) -> bool {
        false
    }

    fn bell(&self) -> std::os::fd::BorrowedFd<'_> {
        unreachable!("the simulation never sleeps")
    }

    fn set_armed(&mut self, _: bool) {}

    fn reply_buffer(&mut self, slot: usize, bytes: usize) -> Option<&mut [u8]> {
        self.1[slot].resize(bytes, 0xff);
        Some(&mut self.1[slot])
    }

    fn send(&mut self, count: usize) -> usize {
        let mut kernel = self.0.lock().unwrap();
        let sent = count.min(kernel.sends_max);
        kernel.wire.extend_from_slice(&self.1[..sent]);
        sent
    }
}

/// Asserts that each reply leaves once, for its own client and next hop. Returns whether every packet that bypassed the
/// stack did so within a second after a request of its client had come through the stack.
fn admissions_end_in_time(seed: u64) -> bool {
    let (mut rng, kernel) = (fastrand::Rng::with_seed(seed), Arc::<Mutex<Kernel>>::default());
    let own = SocketAddr::from(([127, 0, 0, 1], 0));
    let mut path = ClientPath::new(Box::new(Model(kernel.clone(), vec![Vec::new(); REPLY_SLOTS])), own);
    // This socket only lends its outbox.
    let mut socket = BatchSocket::bind(own, SyscallMode::Batched).unwrap();
    let addresses = (1..).map(|port| SocketAddr::from(([10, 0, 0, 2], port)));
    let clients: Vec<_> =
        addresses.filter(|at| ClientHash::new(0, *at).index(CLIENTS) < 128).take(250).collect();
    let (mut is_blocked, mut through_stack_at, mut is_in_time) = ([false; 250], [None; 250], true);
    let is_recent = |at: Option<u64>, now| at.is_some_and(|at| now < at + SECOND);
    for round in 0..200u8 {
        is_blocked[rng.usize(..clients.len())] ^= true;
        kernel.lock().unwrap().has_ipsec = rng.u8(..30) == 0;
        kernel.lock().unwrap().sends_max = rng.usize(..200);
        let arrived_at = path.now;
        path.now += rng.u64(..SECOND / 5);
        let (mut replies, mut retried) = (BTreeMap::new(), Vec::new());
        for (id, &client) in clients.iter().enumerate() {
            let entry = kernel.lock().unwrap().entry(client).copied();
            path.is_reading_ring = entry.is_some_and(|(_, until, hop)| hop.is_some() && arrived_at < until);
            match path.is_reading_ring {
                true => is_in_time &= is_recent(through_stack_at[id], arrived_at),
                false if is_blocked[id] || rng.u8(..4) == 0 => continue,
                false => through_stack_at[id] = Some(path.now),
            }
            let number = round.saturating_sub((rng.u8(..100) == 0).into());
            path.on_request(client, &[number], &clients[..1]);
            if rng.u8(..200) == 0 {
                let fallbacks = path.stats.fallbacks;
                path.on_retry(client);
                retried.extend((path.stats.fallbacks > fallbacks).then_some(id as u8));
            }
            let reply = vec![id as u8; rng.usize(1..540)];
            let staged = socket.stage(&[&reply]);
            socket.queue_message(&staged, client, Queue::Members, true);
            replies.insert(client.port(), reply);
        }
        path.send(socket.outbox());
        let mut kernel = kernel.lock().unwrap();
        for sent in std::mem::take(&mut kernel.wire) {
            let (reply, port) =
                (frame::parse(&sent, own).unwrap().1, u16::from_be_bytes([sent[36], sent[37]]));
            assert_eq!((&replies.remove(&port).unwrap()[..], &sent[..6]), (reply, &[reply[0]; 6][..]));
            assert!(!kernel.has_ipsec && reply[0] != 0, "IPsec and members need the stack");
            assert!(!retried.contains(&reply[0]), "the socket answers a retry");
            is_in_time &= is_recent(through_stack_at[usize::from(reply[0])], path.now);
        }
        for (client, reply) in socket.outbox().iter() {
            assert_eq!(replies.remove(&client.port()).unwrap(), reply);
            kernel.entry(client).into_iter().for_each(|entry| entry.2 = Some([reply[0]; 6]));
        }
        assert!(replies.is_empty());
        socket.outbox().clear();
    }
    assert!(path.stats.replies > 1000 && path.stats.fallbacks > 0, "{:?}", path.stats);
    is_in_time
}

#[test]
fn only_recently_admitted_clients_bypass_the_stack() {
    PlantedBug::AdmitFromRing.assert_violates(|| (0..8).all(admissions_end_in_time));
}
