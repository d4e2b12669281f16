//! Application messages, which are neither logged nor acknowledged.

use std::net::SocketAddr;

use zerocopy::{FromBytes, IntoBytes};

use crate::abi::Header;
use crate::endpoint::Endpoint;
use crate::error::{Error, Result};
use crate::net::socket::Queue;
use crate::rules::same_address;
use crate::types::{ReplicaId, ReplicaSet};

/// # Sending messages
///
/// Messages carry the rest of your protocol, such as votes and catch-up. They are datagrams,
/// which can be lost, and they arrive as [`Event::Message`](crate::Event::Message) in any state of the gate.
impl Endpoint {
    /// Queues an application message for a member.
    ///
    /// # Errors
    ///
    /// [`Error::Config`] if `to` is not a member; [`Error::TooLarge`] if the payload is too large.
    pub fn send_to_member(&mut self, to: ReplicaId, payload: &[u8]) -> Result<()> {
        let Some(addr) = self.config.members.get(to.index()).copied() else {
            return Err(Error::Config(format!("{to} is not a member")));
        };
        self.send_message(addr, payload)
    }

    /// Queues an application message for several members as one broadcast.
    ///
    /// # Errors
    ///
    /// [`Error::TooLarge`] if the payload is too large.
    pub fn broadcast_message(&mut self, targets: ReplicaSet, payload: &[u8]) -> Result<()> {
        self.check_size(payload)?;
        let header = self.sender.origin.message(self.gate.view(), targets, payload.len() as u16);
        let header = self.with_sequence(header);
        self.queue_broadcast(&[(header, payload)], targets);
        Ok(())
    }

    /// Queues an application message for any address. The datagram starts with Electrode's internal header, so
    /// respond to ordinary clients [on another socket](Endpoint#serving-clients).
    ///
    /// # Errors
    ///
    /// [`Error::TooLarge`] if the payload is too large.
    pub fn send_message(&mut self, to: SocketAddr, payload: &[u8]) -> Result<()> {
        self.send_messages(to, [payload])
    }

    /// Queues several application messages for one address. That costs less than [`Self::send_message`] for each.
    ///
    /// # Errors
    ///
    /// [`Error::TooLarge`] at the first payload that is too large. The earlier ones are queued.
    pub fn send_messages<'a>(
        &mut self,
        to: SocketAddr,
        payloads: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<()> {
        self.queue_messages(to, self.members_at(to), Queue::Members, payloads)
    }

    /// Like [`Self::send_messages`], for client traffic, such as forwarded requests and their replies.
    ///
    /// A member receives these messages in its clients' queue, so they cannot crowd out votes and heartbeats. They
    /// have no order relative to other messages, and no replay protection: ignore [`fresh`](crate::Event::Message::fresh).
    ///
    /// A message that the endpoint must split for a path MTU black hole takes the members' queue, because its reassembly
    /// needs sequence numbers.
    ///
    /// # Errors
    ///
    /// As for `send_messages`.
    pub fn send_client_messages<'a>(
        &mut self,
        to: SocketAddr,
        payloads: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<()> {
        self.queue_messages(to, self.members_at(to), Queue::Clients, payloads)
    }

    #[inline]
    fn members_at(&self, address: SocketAddr) -> ReplicaSet {
        let members = (0..).map(ReplicaId).zip(&self.config.members);
        members.filter(|(_, addr)| same_address(**addr, address)).map(|(id, _)| id).collect()
    }

    #[inline]
    fn queue_messages<'a>(
        &mut self,
        to: SocketAddr,
        targets: ReplicaSet,
        queue: Queue,
        payloads: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<()> {
        self.queue_gso_batch();
        // Only a member has a separate queue for client traffic.
        let queue = if targets.is_empty() { Queue::Members } else { queue };
        let common = self.sender.origin.message(self.gate.view(), targets, 0);
        for payload in payloads {
            self.check_size(payload)?;
            let mut header = Header { payload_bytes: (payload.len() as u16).into(), ..common };
            // The receiver steers by the sequence number. Without one, a message in the clients' queue also cannot
            // make those that it overtakes look like replays (U9).
            if queue == Queue::Members {
                header = self.with_sequence(header);
            }
            if targets.is_empty() {
                // `outside` counts messages to non-members.
                self.stats.sent.outside += 1;
            } else {
                let (black_holes, bytes) = self.monitor.too_long_for(payload, targets);
                if !black_holes.is_empty() {
                    self.queue_fragments(&header, payload, bytes, targets);
                    continue;
                }
                self.stats.sent.messages += 1;
                self.sender.refusals.on_unicast(targets);
            }
            // Copying a header that was just written would stall the CPU, so the fields that vary are set in place.
            let staged = self.socket.stage(&[common.as_bytes(), payload]);
            let (copy, body) =
                Header::mut_from_prefix(self.socket.staged_mut(&staged)).expect("a header was staged");
            (copy.payload_bytes, copy.round_tag) = (header.payload_bytes, header.round_tag);
            if self.encryption.is_on()
                && targets.is_empty()
                && let Some(cipher) = self.encryption.for_client(to)
            {
                cipher.encrypt_message(copy, body);
            }
            self.socket.queue_message(&staged, to, queue, !self.sender.is_paced || targets.is_empty());
        }
        Ok(())
    }

    /// Like [`Self::send_to_member`], for a member that may have moved to `address`. Only that member accepts the
    /// message, if the group has keys.
    ///
    /// # Errors
    ///
    /// As for `send_to_member`.
    pub fn send_to_member_at(&mut self, to: ReplicaId, address: SocketAddr, payload: &[u8]) -> Result<()> {
        if to.index() >= self.config.members.len() {
            return Err(Error::Config(format!("{to} is not a member")));
        }
        self.queue_messages(address, ReplicaSet::EMPTY.with(to), Queue::Members, [payload])
    }

    /// Sends all queued packets.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if the socket is broken. A datagram that the kernel refuses is treated as packet loss,
    /// not as an error.
    pub fn flush(&mut self) -> Result<()> {
        self.queue_gso_batch();
        (self.sender.burst, self.sender.has_large_batch) = (None, false);
        if self.socket.has_queued() {
            self.assign_paced();
            self.share_with_tx_thread();
            if let Some(keys) = &self.config.keys {
                // Tags are computed only now, because a burst changes the flags of staged packets.
                let logs_in_kernel = self.fast_path.appends();
                self.socket.each_staged(|datagram| {
                    self.encryption.encrypt_queued(datagram, logs_in_kernel);
                    keys.seal(datagram);
                });
            }
            if let Some(path) = &mut self.client_path {
                path.now = self.clock.now_ns();
                path.send(self.socket.outbox());
            }
            self.socket.flush().map_err(Error::io("sendmmsg"))?;
            self.sender.refusals.on_flush(&self.config.members, self.socket.refused());
            self.collect_missed();
            // Detect templates that did not reach the egress program.
            if let Some(seen) = self.fast_path.templates_seen() {
                self.stats.carriers_lost += self.sender.templates.on_flush(seen);
            }
        }
        Ok(())
    }
}
