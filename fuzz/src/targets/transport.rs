//! Fuzzes a whole [`Transport`] with the datagrams of one peer: streams, acks, control frames, probes and records.
//!
//! The first byte chooses the role. Each datagram then has a byte for its form, a length and its bytes.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use electrode::config::EndpointConfig;
use electrode::internal::simulation::Clock;
use electrode::internal::wire::{Batch, Origin};
use electrode::transport::{Config, Incoming, Transport};
use electrode::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use zerocopy::IntoBytes;

use super::Target;
use crate::memory::bounded;

pub(super) const TARGET: Target = Target {
    name: "transport",
    run,
    seeds,
    dictionary: &[b"elecping", &[0xff; 8], b"\x01\0\0\0\0\0\0\0", b"\x20\0\0\0\x01", b"\x18\0\0\0\x04"],
    bytes_max: 512,
    kilo_executions: 100,
};

const PEER: ReplicaId = ReplicaId(1);
/// The forms of a datagram. Those from 1 to 3 are the transport's kinds, and get a valid prefix.
const PREPARE: u8 = 0;
const UNRELIABLE: u8 = 1;
const DATA: u8 = 2;
const ACK: u8 = 3;
const FORMS: u8 = 5;

fn address(member: u8) -> SocketAddr {
    ([10, 0, 0, member + 1], 7000).into()
}

fn endpoint_config() -> EndpointConfig {
    {
        let mut config = EndpointConfig::new(vec![address(0), address(1)], ReplicaId(0));
        config.protected = false;
        config
    }
}

#[derive(Clone, Default)]
pub(super) struct Socket(Arc<Mutex<Datagrams>>);

#[derive(Default)]
struct Datagrams {
    incoming: VecDeque<Vec<u8>>,
    last_sent: Vec<u8>,
}

impl electrode::internal::simulation::Transport for Socket {
    fn send(&mut self, _: SocketAddr, datagram: &[u8]) {
        assert!(datagram.len() <= 1472, "a datagram fits the MTU");
        self.0.lock().unwrap().last_sent = datagram.to_vec();
    }

    fn receive(&mut self, buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
        let datagram = self.0.lock().unwrap().incoming.pop_front()?;
        buffer[..datagram.len()].copy_from_slice(&datagram);
        Some((datagram.len(), address(PEER.0)))
    }
}

/// Returns a directory in which syncs cost nothing, if there is one.
pub(super) fn scratch_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

pub(super) fn open(dir: &Path, socket: Socket, now: Arc<AtomicU64>) -> electrode::Result<Transport> {
    Transport::open_simulated(Config::new(endpoint_config(), dir), Box::new(socket), Clock::Virtual(now))
}

/// The other member.
struct Peer {
    socket: Socket,
    origin: Origin,
    /// The sender's connection ID and the receiver's identity.
    prefix: Vec<u8>,
    sequence: u64,
}

impl Peer {
    /// Learns the transport's identity from its first datagram.
    fn new(socket: Socket) -> Self {
        let (config, hello) = (endpoint_config(), socket.0.lock().unwrap().last_sent.clone());
        let (header, payload) = electrode::internal::wire::parse(&hello).unwrap();
        let origin = Origin {
            group: config.group,
            config_hash: config.wire_hash(),
            sender: Some(PEER),
            incarnation: 1,
        };
        let prefix = [&[1; 8], header.incarnation.as_bytes(), &payload[1..9]].concat();
        Self { socket, origin, prefix, sequence: 0 }
    }

    fn send(&mut self, form: u8, body: &[u8], next_op: OpNumber) {
        let payload = match form {
            UNRELIABLE..=ACK => [&[form], &self.prefix[..], body].concat(),
            _ => body.to_vec(),
        };
        let (targets, bytes) = (ReplicaSet::all(1), payload.len() as u16);
        let batch =
            Batch { view: View(1), first: next_op, last: next_op, round_tag: 0, leader_epoch: Epoch(1) };
        self.sequence += 1;
        let mut header = match form {
            PREPARE => self.origin.prepare(&batch, OpNumber(0), targets, bytes),
            _ => self.origin.message(View(0), targets, bytes),
        };
        header.round_tag = self.sequence.into();
        self.socket.0.lock().unwrap().incoming.push_back([header.as_bytes(), &payload].concat());
    }
}

fn run(input: &[u8]) {
    let Some((role, mut rest)) = input.split_first() else { return };
    let (dir, socket, now) = (scratch_dir(), Socket::default(), Arc::new(AtomicU64::new(1)));
    let mut transport = open(dir.path(), socket.clone(), Arc::clone(&now)).unwrap();
    let poll = |transport: &mut Transport| {
        now.fetch_add(5_000_000, Ordering::Relaxed);
        transport.poll(&mut |from, _| panic!("{from} is no client")).and_then(|_| transport.flush())
    };
    poll(&mut transport).unwrap();
    let mut peer = Peer::new(socket);
    if role % 2 == 1 {
        transport.lead(View(1), 0).unwrap();
        transport.invite(PEER);
        transport.broadcast(1, vec![0; 5000]);
    }
    transport.send(PEER, &[0; 5000]);
    while let [form, length, tail @ ..] = rest {
        let body;
        (body, rest) = tail.split_at(tail.len().min((*length).into()));
        peer.send(form % FORMS, body, transport.endpoint().last_op().next());
        match bounded(1 << 20, || poll(&mut transport)) {
            Err(electrode::Error::Superseded { .. }) => return,
            result => result.unwrap(),
        }
        while let Some(record) = transport.next_record() {
            assert!(record.bytes.len() < input.len());
            transport.set_persisted(record.view, record.index).unwrap();
        }
        transport.join().unwrap();
        while transport.next_incoming().is_some() {}
    }
    // Whatever the peer has sent, its next incarnation gets through.
    peer.origin.incarnation += 1;
    peer.send(DATA, &[words(&[1]), frame(0, b"again")].concat(), OpNumber(0));
    poll(&mut transport).unwrap();
    let last = std::iter::from_fn(|| transport.next_incoming()).last();
    assert_eq!(last, Some(Incoming::Message(PEER, b"again".into())));
}

fn words(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    [&(body.len() as u32).to_le_bytes()[..], &[kind], body].concat()
}

fn seeds() -> Vec<Vec<u8>> {
    let datagram = |form: u8, body: Vec<u8>| [vec![form, body.len() as u8], body].concat();
    let control = |kind, fields: &[u64]| datagram(UNRELIABLE, frame(kind, &words(fields)));
    let (invite, joined) = (control(1, &[1, 1, 0, 0]), control(2, &[1, 1]));
    let message = frame(0, b"a message");
    let data = |number, bytes: &[u8]| datagram(DATA, [&words(&[number]), bytes].concat());
    let prepare = |flags: u8, index| datagram(PREPARE, [vec![flags, 7], words(&[index])].concat());
    let scripts = [
        vec![data(2, &message[3..]), data(1, &message[..3])],
        vec![datagram(DATA, words(&[0, u64::from_le_bytes(*b"elecping"), 1, 9]))],
        vec![datagram(ACK, words(&[0])), datagram(ACK, words(&[1, 2, 3])), datagram(ACK, words(&[4]))],
        vec![invite, prepare(3, 1), prepare(1, 0), prepare(2, 2)],
        vec![joined, control(4, &[1, 1, 2]), control(3, &[1])],
        vec![control(3, &[0, 1]), control(3, &[0, 0x101])],
        vec![datagram(FORMS - 1, [vec![ACK], vec![0; 28]].concat())],
    ];
    scripts.iter().flat_map(|script| [0, 1].map(|role| [vec![role], script.concat()].concat())).collect()
}
