//! The connections to all peers, and their incarnations (L2). Every datagram identifies both ends, so no
//! handshake is needed, and a restarted process ignores datagrams addressed to its previous incarnation.

use std::collections::VecDeque;
use std::net::SocketAddr;

use super::connection::Connection;
use super::wire::{self, Control};
use crate::rules::same_address;
use crate::types::{ReplicaId, ReplicaSet};
use crate::{Endpoint, Error, Result};

/// A message or notification that a [`Transport`](super::Transport) has received. Broadcast records are delivered separately.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Incoming {
    /// A peer's message.
    Message(ReplicaId, Vec<u8>),
    /// This peer has restarted or reset its connection. The messages that were queued for it are discarded, and it is excluded from the broadcasts.
    Restarted(ReplicaId),
    /// A datagram from this address was dropped. It is malformed, or the sender's group number, member order
    /// or authentication setting differs from ours.
    Rejected(SocketAddr),
}

#[derive(Default)]
pub(super) struct Peers {
    me: usize,
    incarnation: u32,
    addresses: Vec<SocketAddr>,
    connections: Vec<Connection>,
    incoming: VecDeque<Incoming>,
    controls: VecDeque<(ReplicaId, Control)>,
    /// The peers whose incarnation the endpoint does not know yet, and whether each has restarted.
    incarnation_changes: Vec<(ReplicaId, bool)>,
    /// Set if a peer addresses a later incarnation of this member, which means that this process has been superseded.
    superseded_by: Option<u32>,
}

impl Peers {
    pub fn new(endpoint: &Endpoint, me: ReplicaId, incarnation: u32) -> Self {
        let mut peers = Self { me: me.index(), incarnation, ..Self::default() };
        peers.resize(endpoint);
        peers
    }

    pub fn resize(&mut self, endpoint: &Endpoint) {
        self.addresses = endpoint.members().to_vec();
        // The connection ID is the time in milliseconds. It distinguishes two processes that have the same
        // incarnation because both started with a new directory in the same second.
        self.connections.resize_with(self.addresses.len(), || {
            Connection::new(endpoint.unix_ms(), endpoint.payload_bytes_max())
        });
    }

    /// Replaces the connection. A peer that has used the old one sees this as a restart.
    pub fn reset(&mut self, endpoint: &mut Endpoint, peer: ReplicaId) {
        if let Some(connection) = self.get_mut(peer) {
            *connection = Connection::new(connection.id() + 1, endpoint.payload_bytes_max());
            endpoint.expect_incarnation(peer, 0);
        }
    }

    pub fn get_mut(&mut self, peer: ReplicaId) -> Option<&mut Connection> {
        self.connections.get_mut(peer.index()).filter(|_| peer.index() != self.me)
    }

    pub fn queued_bytes(&self, peer: ReplicaId) -> usize {
        self.connections.get(peer.index()).map_or(0, Connection::queued_bytes)
    }

    pub fn is_member(&self, address: SocketAddr) -> bool {
        self.addresses.iter().any(|member| same_address(*member, address))
    }

    pub fn reject(&mut self, from: SocketAddr) {
        self.incoming.push_back(Incoming::Rejected(from));
    }

    pub fn receive(&mut self, now: u64, from: ReplicaId, incarnation: u32, payload: &[u8]) {
        if self.try_receive(now, from, incarnation, payload).is_none() {
            self.reject(self.addresses[from.index()]);
        }
    }

    fn try_receive(&mut self, now: u64, from: ReplicaId, incarnation: u32, mut bytes: &[u8]) -> Option<()> {
        let [kind @ wire::UNRELIABLE..=wire::ACK] = wire::take(&mut bytes)? else { return None };
        let sender = (incarnation, wire::take_word(&mut bytes)?);
        let receiver = (u32::from_le_bytes(wire::take(&mut bytes)?), wire::take_word(&mut bytes)?);
        let connection = self.connections.get_mut(from.index()).filter(|_| incarnation != 0)?;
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
        connection.receive(now, kind, bytes, &mut |kind, body| match Control::decode(kind, body) {
            Some(control) => self.controls.push_back((from, control)),
            None if kind == wire::MESSAGE => self.incoming.push_back(Incoming::Message(from, body.to_vec())),
            None => self.incoming.push_back(Incoming::Rejected(self.addresses[from.index()])),
        })
    }

    /// Passes new incarnations to the endpoint, and returns the peers that have restarted.
    pub fn take_restarted(&mut self, endpoint: &mut Endpoint) -> Result<ReplicaSet> {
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

    pub fn next_incoming(&mut self) -> Option<Incoming> {
        self.incoming.pop_front()
    }

    pub fn next_control(&mut self) -> Option<(ReplicaId, Control)> {
        self.controls.pop_front()
    }

    pub fn send_control(&mut self, to: ReplicaId, control: &Control) {
        let (kind, body) = control.encode();
        match self.get_mut(to) {
            Some(connection) if matches!(control, Control::Gap { .. }) => {
                _ = connection.send_unreliable(kind, &body)
            }
            Some(connection) => connection.send(kind, &body),
            None => {}
        }
    }

    pub fn retransmit(&mut self, now: u64) {
        self.connections.iter_mut().for_each(|connection| connection.retransmit(now));
    }

    pub fn send(&mut self, endpoint: &mut Endpoint, now: u64) -> Result<()> {
        for (peer, connection) in self.connections.iter_mut().enumerate().filter(|(peer, _)| *peer != self.me)
        {
            connection
                .take_datagrams(now)
                .try_for_each(|bytes| endpoint.send_message(self.addresses[peer], &bytes))?;
        }
        Ok(())
    }

    pub fn deadline(&self) -> Option<u64> {
        if self.incoming.is_empty() {
            self.connections.iter().filter_map(Connection::deadline).min()
        } else {
            Some(0)
        }
    }
}
