//! The connections to all peers, and their incarnations (L2). Every datagram identifies both ends, so no
//! handshake is needed, and a restarted process ignores datagrams addressed to its previous incarnation.

use std::collections::VecDeque;
use std::net::SocketAddr;

use super::connection::Connection;
use super::liveness::Liveness;
use super::wire::{self, Control, PathProbe};
use super::{Config, PAYLOAD_BYTES_MIN};
use crate::diagnostics::{MIN_MTU_PAYLOAD_BYTES, PathProber, Probe};
use crate::rules::same_address;
use crate::types::{ReplicaId, ReplicaSet};
use crate::{Endpoint, Error, Result};

/// A message or notification that a [`Transport`](super::Transport) has received. Broadcast records are delivered separately.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Incoming {
    /// A peer's message.
    Message(ReplicaId, Vec<u8>),
    /// This peer has restarted, has reset its connection, or responds again after it was unreachable. The messages that
    /// were queued for it are discarded, and it is excluded from the broadcasts.
    Restarted(ReplicaId),
    /// A datagram from this address was dropped. It is malformed, its sender is removed or not listed, or the
    /// sender's group number, member order or authentication setting differs from ours.
    Rejected(SocketAddr),
    /// This peer has acknowledged nothing for ten times [`Config::peer_timeout`]. Its queued messages are
    /// discarded, and further ones are refused until [`Self::Restarted`].
    Unreachable(ReplicaId),
    /// A member of this group runs at an address that this member does not list. Its datagrams are dropped.
    Unlisted(Unlisted),
}

/// A member that was added or has moved without this member's knowledge.
///
/// With keys, the ID and position are authenticated, but the address could be that of a replay. Without keys, anyone can send this.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unlisted {
    /// Its Raft ID, or with another library the `member_id` of its transport.
    pub id: u64,
    /// Its position in its own list of members.
    pub position: ReplicaId,
    /// The source address of its datagram.
    pub address: SocketAddr,
}

pub(super) struct Peers {
    me: ReplicaId,
    incarnation: u32,
    /// The words of this member's pings.
    ping: [u64; 4],
    /// The initial state for each connection.
    liveness: Liveness,
    addresses: Vec<SocketAddr>,
    connections: Vec<Connection>,
    removed: ReplicaSet,
    pub prober: PathProber,
    incoming: VecDeque<Incoming>,
    controls: VecDeque<(ReplicaId, Control)>,
    /// The peers whose incarnation the endpoint does not know yet, and whether each has restarted.
    incarnation_changes: Vec<(ReplicaId, bool)>,
    /// Set if a peer addresses a later incarnation of this member, which means that this process has been superseded.
    superseded_by: Option<u32>,
}

/// Returns the payload size that currently reaches all members.
pub(super) fn path_payload_bytes(endpoint: &Endpoint) -> usize {
    endpoint.path_payload_bytes().max(PAYLOAD_BYTES_MIN).min(endpoint.payload_bytes_max())
}

impl Peers {
    pub(crate) fn new(endpoint: &Endpoint, config: &Config) -> Self {
        let (me, incarnation) = (config.endpoint.me, config.endpoint.incarnation);
        let mut peers = Self {
            me,
            incarnation,
            ping: wire::ping(me, config.member_id),
            liveness: Liveness::new(config.peer_timeout),
            addresses: Vec::new(),
            connections: Vec::new(),
            removed: ReplicaSet::EMPTY,
            prober: PathProber::default(),
            incoming: VecDeque::new(),
            controls: VecDeque::new(),
            incarnation_changes: Vec::new(),
            superseded_by: None,
        };
        peers.resize(endpoint);
        peers
    }

    pub(crate) fn resize(&mut self, endpoint: &Endpoint) {
        self.addresses = endpoint.members().to_vec();
        // The connection ID is the time in milliseconds. It distinguishes two processes that have the same
        // incarnation because both started with a new directory in the same second.
        self.connections.resize_with(self.addresses.len(), || {
            Connection::new(endpoint.unix_ms(), endpoint.payload_bytes_max(), self.liveness)
        });
    }

    /// Replaces the connection. A peer that has used the old one sees this as a restart.
    pub(crate) fn reset(&mut self, endpoint: &mut Endpoint, peer: ReplicaId) {
        if let Some(connection) = self.connections.get_mut(peer.index()).filter(|_| peer != self.me) {
            *connection = Connection::new(connection.id() + 1, endpoint.payload_bytes_max(), self.liveness);
            endpoint.expect_incarnation(peer, 0);
        }
    }

    /// Replaces the set of removed peers, and returns those that were not removed before.
    pub(crate) fn set_removed(&mut self, endpoint: &mut Endpoint, removed: ReplicaSet) -> ReplicaSet {
        let before = self.current();
        self.removed = removed.intersection(ReplicaSet::all(self.addresses.len())).without(self.me);
        endpoint.set_removed(self.removed);
        self.prober.retain(self.current());
        before.intersection(self.removed)
    }

    /// Returns the peers that are not removed.
    fn current(&self) -> ReplicaSet {
        ReplicaSet::all(self.addresses.len()).without(self.me).difference(self.removed)
    }

    /// Returns the connection to `peer`, unless that is removed or unreachable.
    pub(crate) fn get(&self, peer: ReplicaId) -> Option<&Connection> {
        let connection = self.connections.get(peer.index())?;
        (self.current().contains(peer) && !connection.is_unreachable()).then_some(connection)
    }

    pub(crate) fn get_mut(&mut self, peer: ReplicaId) -> Option<&mut Connection> {
        self.get(peer)?;
        Some(&mut self.connections[peer.index()])
    }

    pub(crate) fn silent(&self) -> ReplicaSet {
        self.current().iter().filter(|peer| self.connections[peer.index()].is_silent()).collect()
    }

    pub(crate) fn queued_bytes(&self, peer: ReplicaId) -> usize {
        self.connections.get(peer.index()).map_or(0, Connection::queued_bytes)
    }

    pub(crate) fn is_member(&self, address: SocketAddr) -> bool {
        self.addresses.iter().any(|member| same_address(*member, address))
    }

    pub(crate) fn reject(&mut self, from: SocketAddr) {
        self.incoming.push_back(Incoming::Rejected(from));
    }

    /// Reports a member's datagram from an unlisted address.
    pub(crate) fn on_unlisted(&mut self, address: SocketAddr, payload: &[u8]) {
        self.incoming.push_back(match wire::parse_ping(payload) {
            Some((position, id)) => Incoming::Unlisted(Unlisted { id, position, address }),
            None => Incoming::Rejected(address),
        });
    }

    pub(crate) fn receive(&mut self, now: u64, from: ReplicaId, incarnation: u32, payload: &[u8]) {
        if self.try_receive(now, from, incarnation, payload).is_none() {
            self.reject(self.addresses[from.index()]);
        }
    }

    fn try_receive(&mut self, now: u64, from: ReplicaId, incarnation: u32, mut bytes: &[u8]) -> Option<()> {
        let [kind @ wire::UNRELIABLE..=wire::ACK] = wire::take(&mut bytes)? else { return None };
        let sender = (incarnation, wire::take_word(&mut bytes)?);
        let receiver = (u32::from_le_bytes(wire::take(&mut bytes)?), wire::take_word(&mut bytes)?);
        let is_admitted = incarnation != 0 && !self.removed.contains(from);
        let connection = self.connections.get_mut(from.index()).filter(|_| is_admitted)?;
        if receiver.0 > self.incarnation {
            self.superseded_by = Some(receiver.0);
            return Some(());
        }
        if sender > connection.peer() {
            let is_restart = connection.set_peer(sender);
            self.incarnation_changes.push((from, is_restart));
            self.controls.retain(|(sender, _)| *sender != from);
            self.incoming.extend(is_restart.then_some(Incoming::Restarted(from)));
        }
        if (sender, receiver) != (connection.peer(), (self.incarnation, connection.id())) {
            connection.request_ack();
            return Some(());
        }
        self.incoming.extend(connection.revive().then_some(Incoming::Restarted(from)));
        let mut probed = None;
        connection.receive(now, kind, bytes, &mut |kind, body| match (
            PathProbe::decode(kind, body),
            Control::decode(kind, body),
        ) {
            (Some(PathProbe { size, is_response: true }), _) => self.prober.on_response(from, size),
            (Some(probe), _) => probed = Some(probe),
            (_, Some(control)) => self.controls.push_back((from, control)),
            _ if kind == wire::MESSAGE => self.incoming.push_back(Incoming::Message(from, body.to_vec())),
            _ => self.incoming.push_back(Incoming::Rejected(self.addresses[from.index()])),
        })?;
        if let Some(probe) = probed {
            let (kind, body) = PathProbe { is_response: true, ..probe }.encode(0);
            connection.send_unreliable(kind, &body);
        }
        Some(())
    }

    /// Passes new incarnations to the endpoint, and returns the peers that have restarted.
    pub(crate) fn take_restarted(&mut self, endpoint: &mut Endpoint) -> Result<ReplicaSet> {
        if let Some(known) = self.superseded_by {
            return Err(Error::Superseded { incarnation: self.incarnation, known });
        }
        for (peer, _) in &self.incarnation_changes {
            endpoint.expect_incarnation(*peer, self.connections[peer.index()].peer().0);
        }
        Ok(self
            .incarnation_changes
            .drain(..)
            .filter_map(|(peer, is_restart)| is_restart.then_some(peer))
            .collect())
    }

    pub(crate) fn next_incoming(&mut self) -> Option<Incoming> {
        self.incoming.pop_front()
    }

    pub(crate) fn next_control(&mut self) -> Option<(ReplicaId, Control)> {
        self.controls.pop_front()
    }

    pub(crate) fn send_control(&mut self, to: ReplicaId, control: &Control) {
        let (kind, body) = control.encode();
        match self.get_mut(to) {
            Some(connection) if matches!(control, Control::Gap { .. }) => {
                _ = connection.send_unreliable(kind, &body)
            }
            Some(connection) => connection.send(kind, &body),
            None => {}
        }
    }

    /// Runs the timers, and returns the peers that have become unreachable.
    pub(crate) fn run_timers(&mut self, now: u64, payload_bytes: usize) -> ReplicaSet {
        let mut expired = ReplicaSet::EMPTY;
        for peer in self.current().iter() {
            let connection = &mut self.connections[peer.index()];
            connection.set_payload_bytes(payload_bytes);
            if connection.ping(now, &self.ping) {
                expired = expired.with(peer);
                self.controls.retain(|(sender, _)| *sender != peer);
                self.incoming.push_back(Incoming::Unreachable(peer));
            }
            connection.retransmit(now);
            if connection.take_needs_probe() {
                self.prober.schedule_probe(ReplicaSet::EMPTY.with(peer));
            }
        }
        expired
    }

    /// Sends the path MTU probes that are due, and returns the peers that are newly behind a black hole.
    pub(crate) fn probe_paths(&mut self, endpoint: &mut Endpoint, now: u64) -> Result<ReplicaSet> {
        let changed = self.prober.poll(endpoint, now, |endpoint, peer, size| {
            let (connection, large) = (&self.connections[peer.index()], endpoint.payload_bytes_max());
            let bytes = if size == Probe::Large { large } else { large.min(MIN_MTU_PAYLOAD_BYTES) };
            let (kind, body) = PathProbe { size, is_response: false }.encode(bytes);
            let frame = [&wire::frame_header(kind, &body), &body[..]].concat();
            let datagram = wire::datagram(wire::UNRELIABLE, connection.id(), connection.peer(), &[], &frame);
            endpoint.send_to_member(peer, &datagram)
        })?;
        Ok(changed.intersection(self.prober.black_holes()))
    }

    pub(crate) fn send(&mut self, endpoint: &mut Endpoint, now: u64) -> Result<()> {
        for peer in self.current().iter() {
            self.connections[peer.index()]
                .take_datagrams(now)
                .try_for_each(|bytes| endpoint.send_to_member(peer, &bytes))?;
        }
        Ok(())
    }

    pub(crate) fn deadline(&self) -> Option<u64> {
        if !self.incoming.is_empty() {
            return Some(0);
        }
        let connections = self.current().iter().filter_map(|peer| self.connections[peer.index()].deadline());
        connections.chain(self.prober.deadline()).min()
    }
}
