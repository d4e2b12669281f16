//! Tests that drive replicas directly, with scripted inputs and expected outputs. This module holds the shared helpers.

mod amplification;
mod cancellation;
mod capacity;
mod clocks;
mod cluster_id;
mod discovery;
mod divergence;
mod donor;
mod eviction;
mod flow;
mod follower;
mod gated_writes;
mod handshake;
mod handshake_replay;
mod hostile;
mod identity;
mod jobs;
mod large;
mod leader;
mod leadership_transfer;
mod learners;
mod liveness;
mod membership;
mod network;
mod path_mtu;
mod pre_vote;
mod quorum_reads;
mod reads;
mod recovery;
mod remote;
mod replay;
mod resend;
mod resume;
mod rollback;
mod timers;
mod versions;
mod view_change;
mod writers;

use super::*;
use crate::core::log::LogEntry;
use crate::core::status::{RoleName, Status};
use crate::test_store::{Command, EXPIRING_KEY, Store};
use crate::wire::batch::{self, BatchEntry};
use crate::wire::message::{ClientRequest, Packet, ReplyStatus};
use crate::wire::peer::{PeerMessage, Refusal};
use bytes::Bytes;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use std::net::SocketAddr;

type Replica = super::Replica<Store>;

const MS: u64 = 1_000_000;
const HASH: u64 = 0xc0ffee;

/// The bit that marks a request number as a read's.
const READ: u64 = 1 << 63;

fn id(id: u8) -> ReplicaId {
    ReplicaId(id)
}

fn op(op: u64) -> OpNumber {
    OpNumber(op)
}

fn address(port: u16) -> SocketAddr {
    ([10, 1, 0, 1], port).into()
}

/// Each member has a different incarnation, so that a mix-up fails the test.
fn incarnation_of(member: u8) -> u32 {
    100 + u32::from(member)
}

fn config(me: u8, members: usize) -> ReplicaConfig {
    let config = ReplicaConfig::new(id(me), members, incarnation_of(me), HASH);
    ReplicaConfig { payload_bytes_max: 400, begins_with_all: false, vow_ns: 0, vow_ns_max: 0, ..config }
}

/// Takes the pending actions, except for metadata writes, events, cluster IDs and peer info.
fn drain(replica: &mut Replica) -> Vec<Action> {
    let is_ignored = |action: &Action| {
        matches!(
            action,
            Action::SavePast(_)
                | Action::Say(_)
                | Action::Send {
                    message: PeerMessage::Founding { .. } | PeerMessage::Voters { .. } | PeerMessage::Info(_),
                    ..
                }
        )
    };
    std::iter::from_fn(|| replica.next_action()).filter(|action| !is_ignored(action)).collect()
}

/// Delivers a peer's response that it has no cluster ID yet.
fn report_no_cluster_id(replica: &mut Replica, now: u64, from: u8, incarnation: u32) {
    let answers = replica.config().incarnation;
    replica.on_peer_message(
        now,
        id(from),
        incarnation,
        PeerMessage::Founding { number: 0, answers, asks: false },
    );
}

fn hello(replica: &mut Replica, now: u64, from: u8) {
    replica.on_member_heard(now, id(from), incarnation_of(from));
    report_no_cluster_id(replica, now, from, incarnation_of(from));
    replica.on_peer_message(
        now,
        id(from),
        incarnation_of(from),
        PeerMessage::Hello { config_hash: HASH, born: incarnation_of(from) },
    );
}

/// Delivers a Welcome from the given incarnation of a peer.
fn welcomed_by(replica: &mut Replica, now: u64, by: u8, incarnation: u32) {
    report_no_cluster_id(replica, now, by, incarnation);
    let welcome = PeerMessage::Welcome {
        config_hash: HASH,
        incarnation: replica.config().incarnation,
        born: incarnation_of(by),
    };
    replica.on_peer_message(now, id(by), incarnation, welcome);
}

/// Admits a restarted peer, which passes the rollback check.
fn rejoin(replica: &mut Replica, now: u64, by: u8, incarnation: u32) {
    welcomed_by(replica, now, by, incarnation);
    let request = drain(replica);
    let Some(PeerMessage::Met { life: previous, .. }) = sent(&request, by).first() else {
        panic!("{request:?}")
    };
    replica.on_peer_message(now, id(by), incarnation, PeerMessage::Remembers { life: *previous });
    welcomed_by(replica, now, by, incarnation);
}

/// Completes the handshake with a peer.
fn introduce(replica: &mut Replica, now: u64, peer: u8) {
    hello(replica, now, peer);
    welcomed_by(replica, now, peer, incarnation_of(peer));
}

/// Returns a leader that has admitted all voters.
fn leading_with(config: ReplicaConfig) -> Replica {
    let members = config.members as u8;
    let mut replica = Replica::new(0, config).unwrap();
    for peer in 1..members {
        introduce(&mut replica, 0, peer);
    }
    assert!(replica.is_leading());
    drain(&mut replica);
    replica
}

fn leading(members: usize) -> Replica {
    leading_with(config(0, members))
}

/// Replica 1, following replica 0.
fn following_with(config: ReplicaConfig) -> Replica {
    let mut replica = Replica::new(0, config).unwrap();
    introduce(&mut replica, 0, 0);
    assert_eq!(replica.status().role, RoleName::Follower);
    drain(&mut replica);
    replica
}

pub(crate) fn following(members: usize) -> Replica {
    following_with(config(1, members))
}

/// Returns a follower that has admitted all members.
fn follower(me: u8, members: usize) -> Replica {
    let mut replica = Replica::new(0, config(me, members)).unwrap();
    for peer in (0..members as u8).filter(|peer| *peer != me) {
        introduce(&mut replica, 0, peer);
    }
    drain(&mut replica);
    replica
}

pub(crate) fn set(value: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    Command::Set { key: b"k", value: value.as_bytes() }.encode(&mut bytes).unwrap();
    bytes
}

fn get() -> Vec<u8> {
    let mut bytes = Vec::new();
    Command::Get { key: b"k" }.encode(&mut bytes).unwrap();
    bytes
}

/// Delivers a client's request. The client ID doubles as its port.
fn submit(replica: &mut Replica, now: u64, client: u64, request: u64, command: &[u8]) {
    let request = ClientRequest { client, request, attempt: 1, command };
    replica.on_request(now, address(client as u16), request);
}

/// The payload of one Prepare.
pub(crate) fn payload(entries: &[(u64, u64, &[u8])]) -> Bytes {
    let mut bytes = Vec::new();
    batch::encode_header(0, &mut bytes);
    for (client, request, command) in entries {
        BatchEntry::whole(*client, *request, command).encode(&mut bytes);
    }
    bytes.into()
}

/// The replies among some actions: address, status and result.
fn replies(actions: &[Action]) -> Vec<(u16, ReplyStatus, Vec<u8>)> {
    let reply = |action: &Action| {
        let Action::Reply { to, bytes } = action else { return None };
        let Ok(Packet::Reply(reply)) = Packet::parse(bytes) else { panic!("not a reply: {bytes:?}") };
        Some((to.port(), reply.status, reply.result.to_vec()))
    };
    actions.iter().filter_map(reply).collect()
}

/// First and last op of the Prepares among some actions.
fn prepares(actions: &[Action]) -> Vec<(u64, u64)> {
    let prepare = |action: &Action| match action {
        Action::Prepare { first, last, .. } => Some((first.0, last.0)),
        _ => None,
    };
    actions.iter().filter_map(prepare).collect()
}

/// First op and targets of the resends among some actions.
fn resends(actions: &[Action]) -> Vec<(u64, u32)> {
    let resend = |action: &Action| match action {
        Action::Resend { first, targets, .. } => Some((first.0, targets.mask())),
        _ => None,
    };
    actions.iter().filter_map(resend).collect()
}

fn start_view_change(view: u64) -> PeerMessage {
    PeerMessage::StartViewChange { view: View(view) }
}

/// Delivers a peer's message that is not a replay, and returns the resulting actions.
fn deliver(replica: &mut Replica, now: u64, peer: u8, message: PeerMessage) -> Vec<Action> {
    replica.on_member_heard(now, id(peer), incarnation_of(peer));
    replica.on_peer_message(now, id(peer), incarnation_of(peer), message);
    drain(replica)
}

/// Returns the messages for one member.
fn sent(actions: &[Action], to: u8) -> Vec<&PeerMessage> {
    let mut messages = Vec::new();
    for action in actions {
        if let Action::Send { to: target, message } = action
            && *target == id(to)
        {
            messages.push(message);
        }
    }
    messages
}

fn position(actions: &[Action], predicate: impl Fn(&Action) -> bool) -> usize {
    actions.iter().position(predicate).unwrap_or_else(|| panic!("not in {actions:#?}"))
}

#[test]
fn stopped_replica_ignores_input() {
    let mut replica = following(3);
    replica.on_logged(0, View(0), op(5), op(5), op(0), b"");
    assert!(matches!(drain(&mut replica)[..], [Action::Fatal(Fatal::OutOfOrder(_))]));
    assert_eq!(replica.status().role, RoleName::Stopped);

    hello(&mut replica, 0, 2);
    submit(&mut replica, 0, 1, 1, &set("v"));
    replica.on_commit(View(0), op(9));
    replica.on_gap(0, op(0), op(9));
    replica.on_tick(10_000 * MS);
    assert_eq!(drain(&mut replica), []);
    assert_eq!(replica.next_deadline(), None);
}

#[test]
fn ignores_unknown_members_and_incarnations() {
    let mut replica = leading(3);
    let ignored = replica.status().counters.ignored;
    for (from, incarnation) in [(3, 1), (200, 1), (0, incarnation_of(0)), (1, 0)] {
        let hello = PeerMessage::Hello { config_hash: HASH, born: 1 };
        replica.on_peer_message(0, id(from), incarnation, hello);
    }
    // Known, but not in this incarnation.
    let request = PeerMessage::NeedPrepares { view: View(0), have: op(0), upto: op(1) };
    replica.on_peer_message(0, id(1), incarnation_of(1) + 1, request);
    assert_eq!(drain(&mut replica), []);
    assert_eq!(replica.status().counters.ignored, ignored + 5);
}

#[test]
fn status_fits_datagram() {
    let json = serde_json::to_vec(&leading(3).status()).unwrap();
    assert!(json.len() < 1100, "{} bytes", json.len());
    assert_eq!(serde_json::from_slice::<Status>(&json).unwrap().role, RoleName::Leader);
}

#[test]
fn tolerates_clock_going_back() {
    let mut replica = leading(3);
    submit(&mut replica, 100 * MS, 1, 1, &set("v"));
    drain(&mut replica);
    replica.on_tick(0);
    assert_eq!(resends(&drain(&mut replica)), []);
    assert!(replica.next_deadline().unwrap() > 100 * MS);
}
