//! A mock member on a plain UDP socket, which sends crafted packets and collects the replies.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use electrode::auth;
use electrode::auth::Keys;
use electrode::fabric::{Fabric, Host};
use electrode::internal::abi::{Header, Kind};
use electrode::internal::wire;
use electrode::internal::wire::{Batch, Origin};
use electrode::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use zerocopy::IntoBytes;

use super::group::PORT;
use super::hosts::DEADLINE;

/// How long to wait before concluding that no packet is coming.
pub const IDLE_TIMEOUT: Duration = Duration::from_millis(100);

/// Binds a UDP socket on a virtual host.
pub fn socket(host: &Host, port: u16) -> UdpSocket {
    let addr = SocketAddr::new(host.addr(), port);
    host.netns().run(|| UdpSocket::bind(addr)).unwrap().unwrap_or_else(|e| panic!("bind {addr}: {e}"))
}

/// Receives one datagram, or returns `None` on timeout.
pub fn receive(socket: &UdpSocket, timeout: Duration) -> Option<(Vec<u8>, SocketAddr)> {
    let mut buffer = [0; 4096];
    socket.set_read_timeout(Some(timeout.max(Duration::from_micros(1)))).unwrap();
    loop {
        match socket.recv_from(&mut buffer) {
            Ok((bytes, from)) => return Some((buffer[..bytes].to_vec(), from)),
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => return None,
            // An ICMP error for an earlier datagram.
            Err(e) if matches!(e.kind(), ErrorKind::ConnectionRefused | ErrorKind::HostUnreachable) => {}
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            Err(e) => panic!("receive: {e}"),
        }
    }
}

/// Receives until the socket has been idle for [`IDLE_TIMEOUT`].
pub fn receive_all(socket: &UdpSocket) -> Vec<Vec<u8>> {
    std::iter::from_fn(|| receive(socket, IDLE_TIMEOUT)).map(|(bytes, _)| bytes).collect()
}

/// The fields of a Prepare that tests vary.
#[derive(Clone, Debug)]
pub struct Prepare {
    pub view: u64,
    pub first: u64,
    pub last: u64,
    pub commit: u64,
    pub tag: u64,
    pub leader_epoch: u16,
    pub payload: Vec<u8>,
    pub targets: ReplicaSet,
}

impl Prepare {
    /// Returns a Prepare of view 0 for one op, with a payload that identifies the op.
    pub fn op(op: u64) -> Self {
        let (payload, targets) = (payload_of(op), ReplicaSet::from_mask(u32::MAX));
        Self { view: 0, first: op, last: op, commit: 0, tag: 0, leader_epoch: 1, payload, targets }
    }
}

/// Returns the payload that [`Prepare::op`] uses for `op`.
pub fn payload_of(op: u64) -> Vec<u8> {
    format!("payload of op {op}").into_bytes()
}

pub struct MockPeer {
    pub socket: UdpSocket,
    pub origin: Origin,
    /// The authentication keys, if the group has any.
    pub keys: Option<Keys>,
}

impl MockPeer {
    /// Acts as member `i` on host `i`.
    pub fn new(fabric: &Fabric, i: usize) -> Self {
        Self::with_socket(socket(fabric.host(i), PORT), i)
    }

    /// Acts as member `i`, whatever the socket's address.
    pub fn with_socket(socket: UdpSocket, i: usize) -> Self {
        let sender = Some(ReplicaId(i as u8));
        Self { socket, origin: Origin { group: 1, config_hash: 0, sender, incarnation: 1 }, keys: None }
    }

    pub fn datagram(&self, p: &Prepare) -> Vec<u8> {
        self.with_auth_tag([self.header(p).as_bytes(), &p.payload].concat())
    }

    fn header(&self, p: &Prepare) -> Header {
        let batch = Batch {
            view: View(p.view),
            first: OpNumber(p.first),
            last: OpNumber(p.last),
            round_tag: p.tag,
            leader_epoch: Epoch(p.leader_epoch),
        };
        let bytes = p.payload.len() as u16;
        self.origin.prepare(&batch, OpNumber(p.commit), p.targets, bytes)
    }

    pub fn with_keys(mut self, keys: &Keys) -> Self {
        self.origin.config_hash = auth::config_hash(self.origin.config_hash, true);
        self.keys = Some(keys.clone());
        self
    }

    fn with_auth_tag(&self, mut datagram: Vec<u8>) -> Vec<u8> {
        if let Some(keys) = &self.keys {
            keys.seal(&mut datagram);
        }
        datagram
    }

    pub fn prepare(&self, to: SocketAddr, p: &Prepare) {
        self.socket.send_to(&self.datagram(p), to).unwrap();
    }

    /// Sends one Prepare per op.
    pub fn prepare_ops(&self, to: SocketAddr, ops: impl IntoIterator<Item = u64>) {
        ops.into_iter().for_each(|op| self.prepare(to, &Prepare::op(op)));
    }

    /// Builds the ack of `last` in response to member 0's Prepare `p`.
    pub fn ack_datagram(&self, p: &Prepare, last: u64) -> Vec<u8> {
        let prepare = Header { sender: 0, incarnation: 1.into(), ..self.header(p) };
        let me = self.origin.sender.unwrap();
        let ack = wire::prepare_ok(&prepare, me, self.origin.incarnation, OpNumber(last));
        self.with_auth_tag(ack.as_bytes().to_vec())
    }

    pub fn ack(&self, to: SocketAddr, p: &Prepare, last: u64) {
        self.socket.send_to(&self.ack_datagram(p, last), to).unwrap();
    }

    /// Builds a Commit datagram with the sequence number `commit_seq`.
    pub fn commit_datagram(&self, commit: u64, commit_seq: u64) -> Vec<u8> {
        let all = ReplicaSet::from_mask(u32::MAX);
        let header = self.origin.commit(View(0), Epoch(1), OpNumber(commit), all);
        self.with_auth_tag(Header { round_tag: commit_seq.into(), ..header }.as_bytes().to_vec())
    }

    /// Builds a quorum read's request for the last op of all members.
    pub fn ask_tail_datagram(&self, number: u64) -> Vec<u8> {
        let header = self.origin.ask_tail(View(0), number, ReplicaSet::from_mask(u32::MAX));
        self.with_auth_tag(header.as_bytes().to_vec())
    }

    /// Builds a Message datagram that targets all members.
    pub fn message_datagram(&self, payload: &[u8]) -> Vec<u8> {
        let all = ReplicaSet::from_mask(u32::MAX);
        let header = self.origin.message(View(0), all, payload.len() as u16);
        self.with_auth_tag([header.as_bytes(), payload].concat())
    }

    /// Returns the next ack, or `None` on timeout.
    pub fn next_ack(&self, timeout: Duration) -> Option<Header> {
        let started = Instant::now();
        while let Some(left) = timeout.checked_sub(started.elapsed()) {
            let (datagram, _) = receive(&self.socket, left)?;
            let (header, payload) = wire::parse(&datagram).expect("a well-formed datagram");
            if header.kind() == Some(Kind::PrepareOk) {
                // Validate it as a real leader would: an ack is addressed to the leader only.
                let me = self.origin.sender.unwrap();
                assert_eq!(header.targets.get(), ReplicaSet::EMPTY.with(me).mask(), "{header:?}");
                if let Some(keys) = &self.keys {
                    assert_eq!(keys.admit(me, header, payload), Ok(()), "{header:?}");
                }
                return Some(*header);
            }
        }
        None
    }

    /// Reads acks until one covers `op`, and returns the op number of each.
    pub fn acks_up_to(&self, op: u64) -> Vec<u64> {
        let mut ops = vec![];
        while ops.last().is_none_or(|last| *last < op) {
            let ack = self.next_ack(DEADLINE).unwrap_or_else(|| panic!("no ack of {op}; there were {ops:?}"));
            ops.push(ack.last().0);
        }
        ops
    }

    /// Returns the acknowledged ops, once the socket has been idle for [`IDLE_TIMEOUT`].
    pub fn acks_so_far(&self) -> Vec<u64> {
        std::iter::from_fn(|| self.next_ack(IDLE_TIMEOUT)).map(|ack| ack.last().0).collect()
    }
}

/// Returns a client's message for an endpoint with the default group and no keys.
pub fn client_datagram(payload: &[u8]) -> Vec<u8> {
    let client = Origin { group: 1, config_hash: 0, sender: None, incarnation: 0 };
    [client.message(View(0), ReplicaSet::EMPTY, payload.len() as u16).as_bytes(), payload].concat()
}
