//! Runs an encrypted group over a network that loses, replays and modifies datagrams, while followers restart as
//! this release or as one that knows no header tags (E4).

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use fastrand::Rng;

use crate::abi::Kind;
use crate::auth::planted_bug::PlantedBug;
use crate::auth::{Key, Keys};
use crate::clock::Clock;
use crate::config::EndpointConfig;
use crate::internal::simulation::{Transport, udp_path};
use crate::types::{OpNumber, ReplicaId, ReplicaSet, View};
use crate::{Endpoint, Event, Round, wire};

const MEMBERS: usize = 3;
const LEADER: ReplicaId = ReplicaId(0);
const STEPS: usize = 600;

fn address(member: usize) -> SocketAddr {
    ([127, 0, 0, 1], 7000 + member as u16).into()
}

#[derive(Clone)]
struct Datagram {
    from: usize,
    to: usize,
    bytes: Vec<u8>,
}

#[derive(Default)]
struct Network {
    sent: Vec<Datagram>,
    queues: [VecDeque<Datagram>; MEMBERS],
}

struct Socket(usize, Arc<Mutex<Network>>);

impl Transport for Socket {
    fn send(&mut self, to: SocketAddr, bytes: &[u8]) {
        let to = (0..MEMBERS).find(|member| address(*member) == to).expect("the receiver is a member");
        self.1.lock().unwrap().sent.push(Datagram { from: self.0, to, bytes: bytes.into() });
    }

    fn receive(&mut self, buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
        let Datagram { from, bytes, .. } = self.1.lock().unwrap().queues[self.0].pop_front()?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Some((bytes.len(), address(from)))
    }
}

/// Returns the payload of an op or of a message, which anyone can check.
fn payload(number: u64) -> Vec<u8> {
    let mut rng = Rng::with_seed(number);
    let bytes = rng.usize(..200);
    number.to_le_bytes().into_iter().chain(std::iter::repeat_with(|| rng.u8(..)).take(bytes)).collect()
}

fn round(op: u64) -> Round {
    Round::majority(MEMBERS, LEADER, OpNumber(op)..=OpNumber(op), OpNumber(0))
}

struct Run {
    rng: Rng,
    network: Arc<Mutex<Network>>,
    endpoints: Vec<Endpoint>,
    history: Vec<Datagram>,
    /// Each member's last op.
    logs: [u64; MEMBERS],
    /// The Prepares and the messages that had a header tag.
    header_tags: [usize; 2],
    cuts_off_old_member: bool,
}

impl Run {
    fn execute(seed: u64) -> Self {
        let (network, endpoints, history, logs, header_tags) = Default::default();
        let rng = Rng::with_seed(seed);
        let mut run =
            Self { rng, network, endpoints, history, logs, header_tags, cuts_off_old_member: false };
        run.endpoints = (0..MEMBERS).map(|member| run.start(member, 1)).collect();
        for _ in 0..STEPS {
            run.step();
        }
        run
    }

    fn start(&mut self, member: usize, incarnation: u32) -> Endpoint {
        let mut config = EndpointConfig::new((0..MEMBERS).map(address).collect(), ReplicaId(member as u8));
        config.keys = Some(Keys::new(Key::new(1, [7; 16]).unwrap().with_encryption()));
        config.incarnation = incarnation;
        let (socket, clock) =
            (Socket(member, Arc::clone(&self.network)), Clock::Virtual(Arc::new(AtomicU64::new(1))));
        let mut endpoint =
            Endpoint::open_simulated(config, Box::new(socket), udp_path(), clock, Default::default())
                .unwrap();
        endpoint.set_gso(self.rng.bool());
        if member == LEADER.index() {
            endpoint.gate().lead(View(0), OpNumber(0)).unwrap();
        } else {
            endpoint.encryption.header_tags.is_silent = self.rng.u8(..3) == 0;
            endpoint.gate().follow(View(0), LEADER, OpNumber(self.logs[member])).unwrap();
        }
        endpoint
    }

    fn step(&mut self) {
        let member = self.rng.usize(..MEMBERS);
        match self.rng.u8(..40) {
            0 if member != LEADER.index() => {
                self.endpoints[member] = self.start(member, self.endpoints[member].config.incarnation + 1);
            }
            0..8 => {
                self.logs[0] += 1;
                self.endpoints[0].elec_broadcast(&round(self.logs[0]), &payload(self.logs[0])).unwrap();
            }
            8..14 if self.logs[member] < self.logs[0] => {
                let (op, target) = (self.logs[member] + 1, ReplicaSet::EMPTY.with(ReplicaId(member as u8)));
                self.endpoints[0].resend(&round(op), target, &payload(op)).unwrap();
            }
            8..22 => {
                let targets = ReplicaSet::from_mask(self.rng.u32(..1 << MEMBERS));
                self.endpoints[member].broadcast_message(targets, &payload(self.rng.u64(..))).unwrap();
            }
            22..28 => self.replay(),
            _ => self.poll(member),
        }
    }

    /// Delivers an earlier datagram again. Half of them have one bit flipped.
    fn replay(&mut self) {
        let Some(mut datagram) = self.rng.choice(&self.history).cloned() else { return };
        if self.rng.bool() {
            let at = self.rng.usize(..datagram.bytes.len());
            datagram.bytes[at] ^= 1 << self.rng.u8(..8);
        }
        self.network.lock().unwrap().queues[datagram.to].push_back(datagram);
    }

    fn poll(&mut self, member: usize) {
        self.flush(member);
        let mut incarnations = Vec::new();
        let mut on_event = |event: Event<'_>| match event {
            Event::Logged { last, payload: logged, .. } => {
                assert_eq!((last.0, logged), (self.logs[member] + 1, &payload(last.0)[..]), "E4: a wrong op");
                self.logs[member] = last.0;
            }
            Event::Message { sender: Some(sender), incarnation, payload: message, .. } => {
                assert_eq!(
                    message,
                    payload(u64::from_le_bytes(*message.first_chunk().unwrap())),
                    "E4: a wrong message"
                );
                incarnations.push((sender, incarnation));
            }
            _ => {}
        };
        self.endpoints[member].elec_poll_message(64, &mut on_event).unwrap();
        self.route();
        for (sender, incarnation) in incarnations {
            if incarnation > self.endpoints[member].receiver.expected_incarnation(sender) {
                self.endpoints[member].expect_incarnation(sender, incarnation);
            }
        }
        let acked = self.endpoints[0].acked(ReplicaId(member as u8));
        assert!(acked.0 <= self.logs[member], "an ack covers an op that is not logged");
    }

    fn flush(&mut self, member: usize) {
        self.endpoints[member].flush().unwrap();
        self.route();
    }

    fn route(&mut self) {
        let mut network = self.network.lock().unwrap();
        for datagram in std::mem::take(&mut network.sent) {
            let (header, _) = wire::parse(&datagram.bytes).unwrap();
            let (sender, receiver) = (&self.endpoints[datagram.from], &self.endpoints[datagram.to]);
            if header.has_header_tag() {
                self.header_tags[usize::from(header.kind() == Some(Kind::Message))] += 1;
                if receiver.encryption.header_tags.is_silent {
                    let expected = sender.receiver.expected_incarnation(receiver.config.me);
                    self.cuts_off_old_member |= expected == receiver.config.incarnation;
                    continue;
                }
            }
            if self.rng.u8(..10) > 0 {
                network.queues[datagram.to].push_back(datagram.clone());
            }
            self.history.push(datagram);
        }
    }
}

#[test]
fn e4_payloads_stay_authentic_and_older_releases_get_full_tags() {
    PlantedBug::ReplayEnablesHeaderTags.assert_violates(|| {
        let runs: Vec<_> = electrode_testkit::seeds(40, 400).map(Run::execute).collect();
        for kind in 0..2 {
            assert!(runs.iter().map(|run| run.header_tags[kind]).sum::<usize>() > 10 * runs.len());
        }
        assert!(runs.iter().map(|run| run.logs[1]).sum::<u64>() > 10 * runs.len() as u64);
        runs.iter().all(|run| !run.cuts_off_old_member)
    });
}
