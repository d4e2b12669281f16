//! A host without a key captures the members' traffic and floods them with forged and replayed datagrams.
//! Responses must stay correct, the view must not change, and the drops must be counted.
//!
//! The host uses its own MAC address, because authentication cannot prevent the poisoning of a switch's MAC table.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use electrode::auth::Key;
use electrode::internal::abi::{FLAG_KEY_1, Header};
use electrode::internal::wire::{Batch, Origin, prepare_ok};
use electrode::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use electrode_replica::internal::core::{Counters, Status};
use electrode_replica::internal::wire::{PeerMessage, Refusal, ViewStart, Vote, codec};
use zerocopy::{FromBytes, IntoBytes};

use super::spoofer::{Captured, Sniffer, Spoofer};
use super::support::*;
use crate::harness::*;

/// Number of datagrams to capture before the flood.
const CAPTURED: usize = 1500;
/// Minimum forged datagrams in the phase with full client load.
const FORGED: u64 = 60_000;
/// Minimum number of client responses in the phase with full client load.
const RESPONSES: u64 = 3000;
/// Keys written and read back in the sequential phase.
const SEQUENTIAL_KEYS: u64 = 300;
const FORGED_PER_KEY: u64 = 400;
/// Counters of datagrams dropped for a wrong authentication tag, key ID, recipient or sender.
const DROP_VERDICTS: [&str; 4] = ["drop_tag", "drop_key", "drop_target", "drop_source"];
/// Datagrams sent between two yields.
const BURST: u64 = 64;

/// The authentication tag of a forged datagram.
#[derive(Copy, Clone, Debug)]
enum Tag {
    None,
    Random,
    /// Computed with the right key ID and a wrong secret.
    WrongSecret,
    /// Computed with a key ID that the group does not use.
    UnknownKeyId,
}

struct Forger {
    sniffer: Sniffer,
    spoofer: Spoofer,
    members: Vec<SocketAddr>,
    /// Two keys with a wrong secret: one with the group's key ID, and one with an unused ID.
    wrong_keys: [Key; 2],
    captured: Vec<Captured>,
    /// The captured datagrams that have a single target.
    unicasts: Vec<Captured>,
    rng: fastrand::Rng,
}

impl Forger {
    fn new(cluster: &Cluster) -> Self {
        let members = cluster.config().replicas.clone();
        let fabric = cluster.fabric().expect("on virtual hosts");
        let key = |id| Key::new(id, [0x5a; 16]).unwrap();
        Self {
            sniffer: Sniffer::new(fabric.switch(), &members),
            spoofer: Spoofer::new(fabric.host(REPLICAS).netns()),
            members,
            wrong_keys: [key(1), key(2)],
            captured: Vec::new(),
            unicasts: Vec::new(),
            rng: fastrand::Rng::with_seed(1),
        }
    }

    /// Captures traffic until it has samples between the leader and every follower.
    fn capture(&mut self) {
        wait_until("datagrams of all members", || {
            while let Some(captured) = self.sniffer.next_datagram() {
                if captured.header().targets.get().count_ones() == 1 {
                    self.unicasts.push(captured.clone());
                }
                if self.captured.len() < CAPTURED || !self.has_captured(captured.from, captured.to) {
                    self.captured.push(captured);
                }
            }
            // Followers send only to the leader.
            let all = (1..REPLICAS).all(|peer| self.has_captured(peer, 0) && self.has_captured(0, peer));
            self.captured.len() >= CAPTURED && all && !self.unicasts.is_empty()
        });
    }

    fn has_captured(&self, from: usize, to: usize) -> bool {
        self.captured.iter().any(|c| (c.from, c.to) == (from, to))
    }

    /// Returns the sender identity (`Origin`) and the header of the member's last captured datagram.
    fn origin(&self, member: usize) -> (Origin, Header) {
        let header =
            self.captured.iter().rfind(|c| c.from == member).expect("every member was captured").header();
        let origin = Origin {
            group: header.group.get(),
            config_hash: header.config_hash.get(),
            sender: Some(ReplicaId(member as u8)),
            incarnation: header.incarnation.get(),
        };
        (origin, *header)
    }

    fn send_from(&mut self, from: usize, to: usize, mut bytes: Vec<u8>, tag: Tag) {
        let (header, payload) = Header::mut_from_prefix(&mut bytes).expect("the datagram has a header");
        match tag {
            Tag::None => header.auth_tag = 0.into(),
            Tag::Random => {
                header.flags |= FLAG_KEY_1;
                header.auth_tag = self.rng.u64(..).into();
            }
            Tag::WrongSecret => self.wrong_keys[0].seal(header, payload),
            Tag::UnknownKeyId => self.wrong_keys[1].seal(header, payload),
        }
        self.spoofer.send(self.members[from], self.members[to], &bytes);
    }

    /// Sends one forged datagram of a random kind.
    fn forge(&mut self) {
        let (from, to) = (self.rng.usize(..REPLICAS), self.rng.usize(..REPLICAS));
        let tag = [Tag::None, Tag::Random, Tag::WrongSecret, Tag::UnknownKeyId][self.rng.usize(..4)];
        let target = ReplicaSet::EMPTY.with(ReplicaId(to as u8));
        let (origin, sender_header) = self.origin(from);
        let (leader, leader_header) = self.origin(0);
        let (view, last) = (leader_header.view(), leader_header.last());
        let epoch = Epoch(leader_header.leader_epoch.get());
        let future_op = OpNumber(last.0 + self.rng.u64(1..50));
        let junk = vec![0xa5; self.rng.usize(..600)];
        let batch = Batch { view, first: future_op, last: future_op, round_tag: 0, leader_epoch: epoch };
        let prepare = |junk: &[u8]| leader.prepare(&batch, future_op, target, junk.len() as u16);
        let bytes = match self.rng.u8(..5) {
            0 => [prepare(&junk).as_bytes(), &junk].concat(),
            1 => {
                let ack = prepare_ok(&prepare(&[]), ReplicaId(from as u8), origin.incarnation, future_op);
                // The target must match, or the ack would be dropped before its tag is checked.
                Header { targets: target.mask().into(), ..ack }.as_bytes().to_vec()
            }
            2 => leader.commit(view, epoch, future_op, target).as_bytes().to_vec(),
            _ => {
                let victim = self.origin(to).0.incarnation;
                let message =
                    forged_message(self.rng.usize(..23), view, future_op, victim, origin.config_hash);
                let payload = codec::encode(&message);
                // Sometimes claim a newer incarnation.
                let incarnation = origin.incarnation + u32::from(self.rng.u8(..4) == 0);
                let origin = Origin { incarnation, ..origin };
                let mut header = origin.message(sender_header.view(), target, payload.len() as u16);
                header.round_tag = u64::MAX.into();
                [header.as_bytes(), &payload].concat()
            }
        };
        self.send_from(from, to, bytes, tag);
    }

    /// Sends a mix of forgeries and replays, then yields the CPU to the replicas.
    fn burst(&mut self) {
        for _ in 0..BURST {
            if self.rng.u8(..3) == 0 { self.replay() } else { self.forge() }
        }
        std::thread::yield_now();
    }

    /// Replays a captured datagram: unchanged, with a corrupted byte, or to the wrong member.
    fn replay(&mut self) {
        let mode = self.rng.u8(..3);
        let pool = if mode == 0 { &self.unicasts } else { &self.captured };
        let Captured { from, mut to, mut bytes } = pool[self.rng.usize(..pool.len())].clone();
        match mode {
            0 => to = (to + 1) % REPLICAS,
            1 => {
                let at = self.rng.usize(..bytes.len());
                bytes[at] ^= self.rng.u8(1..);
            }
            _ => {}
        }
        self.spoofer.send(self.members[from], self.members[to], &bytes);
    }
}

/// Builds a message of the given kind, with values that would be harmful if it were accepted.
///
/// `victim` is the receiver's incarnation.
fn forged_message(kind: usize, view: View, op: OpNumber, victim: u32, config_hash: u64) -> PeerMessage {
    let later = View(view.0 + 7);
    let start = ViewStart { origin: later, length: OpNumber(0), last_op: OpNumber(0), commit: OpNumber(0) };
    let nonce = u64::from(victim) << 32 | 1;
    let (offset, total_bytes, bytes) = (0, 10, Bytes::from_static(b"forged"));
    match kind {
        0 => PeerMessage::hello(config_hash, victim),
        1 => PeerMessage::Welcome { config_hash, incarnation: victim, storage_id: victim + 1 },
        2 => PeerMessage::Refused { incarnation: victim, reason: Refusal::Restarted { known: 1 } },
        3 => PeerMessage::NeedPrepares { view, have: OpNumber(0), upto: op },
        4 => PeerMessage::Stable { view, op },
        5 => PeerMessage::PreVote { view },
        6 => PeerMessage::PreVote { view: later },
        7 => PeerMessage::StartViewChange { view: later },
        8 => {
            let vote = Vote { last_normal_view: view, last_op: op, commit: op };
            PeerMessage::DoViewChange { view: later, vote }
        }
        9 => PeerMessage::Fetching { view },
        10 => PeerMessage::StartView { view: later, start },
        11 => PeerMessage::AskStartView { view: later },
        12 => PeerMessage::Recovery { nonce, view: later },
        13 => PeerMessage::RecoveryResponse { nonce, view: later, start: Some(start) },
        14 => PeerMessage::NotNormal { nonce, recovering: true },
        15 => PeerMessage::GetState { view, after: OpNumber(0), upto: op },
        16 => PeerMessage::StateGone { view, oldest: op },
        17 => PeerMessage::GetSnapshot { op: OpNumber(0), offset },
        18 => PeerMessage::Fingerprint { op, fingerprint: nonce, oldest: op },
        19 => PeerMessage::AskFingerprint { op },
        20 => PeerMessage::Challenge { nonce },
        21 => PeerMessage::ClusterId { number: nonce, answers: victim, asks: true },
        _ => PeerMessage::SnapshotChunk { view, op, total_bytes, offset, bytes },
    }
}

/// Detects a counter that has stalled.
struct StallDetector {
    seen: u64,
    at: Instant,
}

impl StallDetector {
    fn new(seen: u64) -> Self {
        Self { seen, at: Instant::now() }
    }

    fn is_advancing(&mut self, count: u64) -> bool {
        if count > self.seen {
            *self = Self::new(count);
        }
        self.at.elapsed() < TIMEOUT
    }
}

/// The increase of the members' counters between two sets of statuses.
struct CounterDelta {
    refused: BTreeMap<&'static str, u64>,
    /// Datagrams sent by the members, including client replies and kernel acks.
    sent: u64,
}

impl CounterDelta {
    /// Computes the increase, and asserts that views, roles and incarnations are unchanged.
    fn between(before: &[NodeStatus], after: &[NodeStatus]) -> Self {
        let mut delta = Self { refused: BTreeMap::new(), sent: 0 };
        for (before, after) in before.iter().zip(after) {
            let (earlier, later) = (counts(before), counts(after));
            let get = |counts: &BTreeMap<String, u64>, name: &str| counts.get(name).copied().unwrap_or(0);
            // A status omits counters that do not fit its datagram.
            let increase = |name: &str| get(&later, name).saturating_sub(get(&earlier, name));
            for name in DROP_VERDICTS {
                *delta.refused.entry(name).or_default() += increase(name);
            }
            delta.sent += increase("sent") + increase("tx_ack") + increase("tx_ack_repeated");
            let (old, new) = (&before.replica, &after.replica);
            assert_eq!((new.view, new.role), (old.view, old.role), "the view changed");
            let disruptions = |status: &Status| {
                let Counters { view_changes, steps_down, recoveries, snapshots_refused, .. } =
                    status.counters;
                (view_changes, steps_down, recoveries, snapshots_refused)
            };
            assert_eq!(disruptions(new), disruptions(old));
            assert_eq!(after.node.incarnation, before.node.incarnation);
        }
        delta
    }
}

/// Sends sequential requests during a continuous flood, and returns the number of forged datagrams. Each
/// request waits for `FORGED_PER_KEY` of them, so that the ratio does not depend on the machine's speed.
fn request_under_flood(cluster: &Cluster, mut forger: Forger) -> u64 {
    let (forged, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let mut client = cluster.client().unwrap();
    std::thread::scope(|scope| {
        let flood = scope.spawn(|| {
            let before = forger.spoofer.sent;
            while !stop.load(Ordering::Relaxed) {
                forger.burst();
                forged.store(forger.spoofer.sent - before, Ordering::Relaxed);
            }
        });
        // Stops the flood even if the test panics.
        let _stop = StopOnDrop(&stop);
        for n in 0..SEQUENTIAL_KEYS {
            let due = n * FORGED_PER_KEY;
            let enough = || (forged.load(Ordering::Relaxed) >= due || flood.is_finished()).then_some(());
            wait_for("the flood", enough);
            let (key, value) = ((n % 7).to_le_bytes(), n.to_le_bytes());
            client.put(&key, &value).unwrap();
            assert_eq!(client.get(&key).unwrap().as_deref(), Some(&value[..]));
        }
    });
    forged.into_inner()
}

fn forgeries_are_dropped(backend: BackendChoice) {
    let mut cluster = start(with_long_timeouts(spec(backend)));
    let writers = Writers::start(&cluster);
    let mut forger = Forger::new(&cluster);
    forger.capture();

    // Phase 1: full client load.
    let (before, answered) = (statuses(&cluster), writers.answered());
    let mut progress = StallDetector::new(answered);
    while forger.spoofer.sent < FORGED || writers.answered() < answered + RESPONSES {
        forger.burst();
        assert!(progress.is_advancing(writers.answered()), "the clients have stalled");
    }
    let (forged, responses) = (forger.spoofer.sent, writers.answered() - answered);
    let outcome = writers.finish();
    await_agreement(&mut cluster);
    let midway = statuses(&cluster);
    let CounterDelta { refused, sent } = CounterDelta::between(&before, &midway);
    println!(
        "{backend}: {forged} forged versus {sent} of the members, {responses} answered, {} retries; refused {refused:?}",
        outcome.retries
    );
    // Every drop verdict occurred.
    assert!(DROP_VERDICTS.iter().all(|name| refused[name] > 0), "{refused:?}");

    // Phase 2: forged traffic far exceeds real traffic.
    let forged = request_under_flood(&cluster, forger);
    await_agreement(&mut cluster);
    let CounterDelta { refused, sent } = CounterDelta::between(&midway, &statuses(&cluster));
    println!("{backend}: {forged} forged versus {sent} of the members; refused {refused:?}");
    assert!(forged > 5 * sent, "{forged} forged, {sent} of the members");
    assert!(DROP_VERDICTS.iter().all(|name| refused[name] > 0), "{refused:?}");
}

over_both_backends!(forgeries_are_dropped);
