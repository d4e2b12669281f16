//! The simulated network, which delays, drops, duplicates, replays and forges frames.

use std::hash::Hasher;
use std::net::SocketAddr;
use std::sync::Weak;

use electrode::Verdict;
use electrode::internal::abi::{HEADER_BYTES, Header, Kind};
use electrode::internal::model::frame;
use electrode::internal::wire;
use electrode::types::OpNumber;
use zerocopy::{FromBytes, IntoBytes};

use super::check::Ack;
use super::fault_profile::{MS, US};
use super::frame::{Frame, build, header};
use super::keys;
use super::trace::WordHasher;
use super::world::{PORT, SimEvent, World};
use crate::simulate::coverage::Case;
use crate::storage::Durability;
use crate::wire::codec;
use crate::wire::history::Position;
use crate::wire::message::Packet;

/// The number of recent frames that are kept for replay and forgery.
const RECENT_FRAMES_MAX: usize = 128;
/// The programs' packets arrive during this period, so that the fallback ends and has to start again.
const REPAIRED_NS: std::ops::Range<u64> = 2000 * MS..4500 * MS;
/// The source address of forged frames.
const NON_MEMBER: [u8; 4] = [10, 0, 9, 9];

impl World {
    /// Sends a frame from a host. `verify_ack` is false for an ack that was checked when the tail advanced.
    pub(super) fn send_frame(&mut self, node: usize, frame: Frame, verify_ack: bool) {
        self.trace.mix(&[node as u64, frame.len() as u64, hash(&frame)]);
        if self.profile.has_operator {
            let acked = &mut self.nodes[node].volume.acked;
            *acked = Ack::parse(&frame).map_or(*acked, |Ack { view, op }| Position { view, op }.max(*acked));
        } else if let Some(ack) = Ack::parse(&frame) {
            let mut checked = Ok(());
            if verify_ack {
                checked = self.checker.check_ack(node, ack, &self.nodes[node].kernel);
            }
            if checked.is_ok() {
                let disk = &self.nodes[node].volume.confirmed;
                let durable = if self.profile.durability == Durability::Disk {
                    Some(disk.durable)
                } else {
                    disk.ack_limit
                };
                checked = self.checker.on_ack_sent(node, ack, durable);
            }
            self.report(checked);
        } else if let Some(commit) = claimed_commit(&frame) {
            let durable = self.nodes[node].volume.confirmed.durable;
            let checked = self.checker.on_commit(node, commit, Some(durable));
            self.report(checked);
        }
        self.route(node, frame);
    }

    /// Sends a frame from a host to the host or client with its destination address.
    pub(super) fn route(&mut self, node: usize, frame: Frame) {
        let Some(to) = destination(&frame) else { return };
        match self.node_at(to) {
            Some(peer) => self.transmit(node, peer, frame),
            None => {
                if let Some(client) = self.clients.index_of(to) {
                    for at in self.arrivals() {
                        self.schedule(at, SimEvent::ToClient { client, frame: frame.clone() });
                    }
                }
                self.scenario_on_reply(to, &frame);
            }
        }
    }

    /// Transmits a frame between two hosts.
    pub(super) fn transmit(&mut self, from: usize, to: usize, frame: Frame) {
        if from == to {
            return self.schedule(self.now + US, SimEvent::Arrive { node: to, frame });
        }
        if self.scenario.is_some() {
            return self.scenario_transmit(from, to, frame);
        }
        self.record_recent(to, &frame);
        self.record(from, to, &frame);
        if self.links[from][to].blocked
            || self.nodes[from].is_unplugged
            || self.nodes[to].is_unplugged
            || self.loses_clock_report(&frame)
        {
            return;
        }
        let enqueue = |model| self.links[from][to].enqueue(model, frame.len(), self.now, &mut self.rng);
        let Some(delay) = self.profile.link.map_or(Some(0), enqueue) else {
            self.checker.coverage[Case::FullQueue] += 1;
            return trace!(self, "r{from} to r{to}: the link's queue is full");
        };
        let clogged = self.links[from][to].clogged_until;
        for at in self.arrivals().map(|at| at + delay) {
            let at = if at < clogged { clogged + self.rng.u64(0..50 * US) } else { at };
            self.schedule(at, SimEvent::Arrive { node: to, frame: frame.clone() });
        }
        self.replay_or_forge();
    }

    /// Queues a frame in a socket other than the endpoint's. Returns whether its destination is such a socket.
    pub(super) fn deliver_to_socket(&mut self, node: usize, frame: &Frame) -> bool {
        let is_for_endpoint = |to: &SocketAddr| to.port() == PORT && self.nodes[node].admin.is_some();
        let Some(to) = destination(frame).filter(|to| !is_for_endpoint(to)) else { return false };
        let Some(inbox) = self.sockets.get(&to).and_then(Weak::upgrade) else { return false };
        let datagram =
            frame::parse(frame, to).ok().map(|datagram| (datagram.payload(frame).to_vec(), datagram.from));
        crate::util::lock(&inbox).extend(datagram);
        true
    }

    /// Sends a client's frame to a host.
    pub(super) fn send_request(&mut self, to: usize, frame: Frame) {
        for at in self.arrivals() {
            self.schedule(at, SimEvent::Arrive { node: to, frame: frame.clone() });
        }
    }

    /// Draws the arrival times of a frame's zero, one or two copies.
    fn arrivals(&mut self) -> impl Iterator<Item = u64> + use<> {
        let Self { profile, rng, now, .. } = self;
        let arrival = |rng: &mut fastrand::Rng| {
            let late = profile.overtake.hit(rng);
            *now + rng.u64(20 * US..100 * US) + if late { rng.u64(0..profile.overtake_ns_max) } else { 0 }
        };
        let first = (!profile.loss.hit(rng)).then(|| arrival(rng));
        let second = profile.duplicate.hit(rng).then(|| arrival(rng));
        first.into_iter().chain(second)
    }

    fn record_recent(&mut self, to: usize, frame: &Frame) {
        if self.faults_ended {
            return;
        }
        if self.recent_frames.len() == RECENT_FRAMES_MAX {
            self.recent_frames.pop_front();
        }
        self.recent_frames.push_back((to, frame.clone()));
    }

    /// Randomly replays or forges a recent frame.
    fn replay_or_forge(&mut self) {
        if self.profile.replay.hit(&mut self.rng) {
            let (to, frame) = self.pick_recent();
            let at = self.now + self.rng.u64(0..50 * MS);
            self.schedule(at, SimEvent::Arrive { node: to, frame });
        }
        if self.profile.forge.hit(&mut self.rng) {
            let (to, frame) = self.pick_recent();
            if let Some(frame) = self.forge(to, &frame) {
                let at = self.now + self.rng.u64(10 * US..200 * US);
                self.schedule(at, SimEvent::Arrive { node: to, frame });
            }
        }
    }

    fn pick_recent(&mut self) -> (usize, Frame) {
        let index = self.rng.usize(0..self.recent_frames.len());
        self.recent_frames[index].clone()
    }

    /// Corrupts a frame, or gives it a random header and a non-member's address. Members' addresses are
    /// spoofed only if the group has keys, because it otherwise trusts the network.
    fn forge(&mut self, to: usize, frame: &Frame) -> Option<Frame> {
        let own = self.nodes[to].addr;
        let datagram = frame::parse(frame, own).ok()?;
        let rng = &mut self.rng;
        match rng.u8(0..4) {
            // Flip a bit without updating the checksum.
            0 => {
                let mut bytes = frame.to_vec();
                let at = rng.usize(42..bytes.len().max(43));
                *bytes.get_mut(at)? ^= 1 << rng.u8(0..8);
                Some(bytes.into())
            }
            // Make it foreign traffic: another protocol, another port, or an IP fragment.
            1 => {
                let mut bytes = frame.to_vec();
                match rng.u8(0..3) {
                    0 => bytes[23] = 6,
                    1 => bytes[37] ^= 1,
                    _ => bytes[20] |= 0x20,
                }
                Some(bytes.into())
            }
            _ => {
                let mut payload = datagram.payload(frame).to_vec();
                let (bytes, body) = payload.split_at_mut_checked(HEADER_BYTES)?;
                let header = Header::mut_from_bytes(bytes).ok()?;
                forge_header(header, rng, self.profile.members);
                let mut from = (NON_MEMBER, datagram.from.port()).into();
                if self.profile.has_keys() {
                    // Spoof the address of the header's sender, without having the key.
                    let sender_addr = self.nodes.get(usize::from(header.sender)).map(|machine| machine.addr);
                    from = sender_addr.unwrap_or(datagram.from);
                    match rng.u8(0..5) {
                        0 => header.auth_tag = rng.u64(..).into(),
                        1 => keys::foreign().seal(header, &[]),
                        2 => header.targets = u32::MAX.into(),
                        // A header tag leaves it to the cipher to notice this (E4).
                        3 if self.profile.encrypts() && !body.is_empty() => {
                            body[rng.usize(..body.len())] ^= 1
                        }
                        _ => {}
                    }
                }
                Some(build(from, own, &payload))
            }
        }
    }

    /// Models the egress program, which clones a broadcast template for each peer (broadcast.h).
    pub(super) fn broadcast(&mut self, node: usize, datagram: &[u8]) {
        if self.profile.clone_fails.hit(&mut self.rng) && self.rng.u8(0..4) == 0 {
            // An earlier TC filter drops the template, so it is not counted.
            return;
        }
        self.nodes[node].count_template();
        let Ok((header, _)) = wire::parse(datagram) else { return };
        let (op, view) = (header.last(), header.view());
        let prepare = header.kind() == Some(Kind::Prepare);
        let from = self.nodes[node].addr;
        for peer in (0..electrode::MEMBERS_MAX).filter(|peer| header.targets.get() >> peer & 1 == 1) {
            let to = self.nodes[node].peer_addresses[peer];
            if to == from || !to.is_ipv4() {
                continue;
            }
            if self.profile.clone_fails.hit(&mut self.rng) {
                trace!(self, "r{node} clone for r{peer} fails, op {op}");
                if prepare {
                    self.nodes[node].record_missed(op, view, peer);
                }
                continue;
            }
            if !self.vanishes(node, Verdict::CloneSent) {
                self.send_frame(node, build(from, to, datagram), true);
            }
        }
    }

    /// Returns whether the network drops the packets that this host's programs send with this verdict (F13).
    pub(super) fn vanishes(&self, node: usize, verdict: Verdict) -> bool {
        let kind = match verdict {
            Verdict::CloneSent => 0,
            Verdict::TxAck | Verdict::TxAckRepeated => 1,
            Verdict::TxTail => 2,
            _ => 3,
        };
        let is_repaired = !self.faults_ended && REPAIRED_NS.contains(&self.now);
        self.profile.vanishing[kind].rotate_right(node as u32) & 1 == 1 && !is_repaired
    }
}

fn forge_header(header: &mut Header, rng: &mut fastrand::Rng, members: usize) {
    for _ in 0..rng.u8(0..3) {
        match rng.u8(0..8) {
            0 => header.sender = rng.u8(0..members as u8 + 1),
            1 => header.view = (header.view.get() + rng.u64(0..2)).into(),
            2 => header.last = (header.last.get() + rng.u64(0..4)).into(),
            3 => header.commit = (header.commit.get() + rng.u64(0..4)).into(),
            4 => header.incarnation = rng.u32(0..4).into(),
            5 => header.group = 2.into(),
            6 => header.kind = rng.u8(0..5),
            _ => header.round_tag = 1.into(),
        }
    }
}

fn destination(frame: &[u8]) -> Option<SocketAddr> {
    let ip: [u8; 4] = frame.get(30..34)?.try_into().ok()?;
    let port = u16::from_be_bytes(frame.get(36..38)?.try_into().ok()?);
    Some((ip, port).into())
}

/// Returns the commit number in a leader's frame.
fn claimed_commit(frame: &[u8]) -> Option<OpNumber> {
    let header = header(frame)?;
    matches!(header.kind(), Some(Kind::Prepare | Kind::Commit)).then(|| header.commit())
}

/// Summarises a message for the trace.
pub(super) fn describe_message(body: &[u8]) -> String {
    match Packet::parse(body) {
        Ok(Packet::Request(r)) => format!("request {}/{}", r.client, r.request),
        Ok(Packet::Reply(r)) => format!("reply {:?} to {}/{}", r.status, r.client, r.request),
        Ok(Packet::Peer(bytes)) => match codec::decode(bytes) {
            Ok(message) => {
                let mut text = format!("{message:?}");
                if text.len() > 300 {
                    text.truncate(300);
                    text.push_str(" ...");
                }
                text
            }
            Err(_) => "an unreadable peer message".into(),
        },
        _ => format!("a message of {} bytes", body.as_bytes().len()),
    }
}

fn hash(bytes: &[u8]) -> u64 {
    let mut hasher = WordHasher(0);
    hasher.write(bytes);
    hasher.finish()
}
