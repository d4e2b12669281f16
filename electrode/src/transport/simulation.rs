//! Runs whole transports on a simulated network and clock, with loss, duplication, reordering, partitions,
//! path MTU black holes, pauses and restarts. A run depends only on its seed.
//!
//! The simulator stands in for the consensus library: it appoints the leaders, and a follower catches up at once.
//! The endpoints have no kernel programs. The replica's simulator and the tests of `electrode-raft` cover those.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use electrode_testkit::{is_search, seeds};
use fastrand::Rng;

use self::network::{Faults, Network, Socket};
use super::{Config, Durability, Incoming, PeerState, Transport};
use crate::auth::{Key, Keys};
use crate::clock::Clock;
use crate::config::EndpointConfig;
use crate::types::{ReplicaId, View};

mod network;

const MEMBERS: usize = 3;
const MS: u64 = 1_000_000;
const PEER_TIMEOUT: Duration = Duration::from_millis(100);

/// A deliberate bug in the caller, which the checks must detect.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
enum Bug {
    /// X4: a follower reports records as persisted when it receives them.
    AckBeforeSync,
    /// X4: a restarted follower ignores the records of its journal.
    IgnoreJournal,
    /// A sender does not notice that its messages have expired.
    IgnoreLoss,
}

/// Returns the reproducible contents of a message or record, after a header with its two numbers.
fn contents(major: u64, minor: u64) -> Vec<u8> {
    let mut rng = Rng::with_seed(major << 32 ^ minor);
    let mut bytes = vec![0; rng.usize(..40_000) >> rng.u8(..10)];
    rng.fill(&mut bytes);
    [&major.to_le_bytes(), &minor.to_le_bytes(), &bytes[..]].concat()
}

/// The messages from one member to another. Each loss that the sender learns of starts a new series.
#[derive(Copy, Clone, Default)]
struct Stream {
    /// The series and number of the next message to send, and of the next one to receive.
    sent: (u64, u64),
    received: (u64, u64),
}

#[derive(Default)]
struct Member {
    transport: Option<Transport>,
    /// The view and index of the last record that the caller has received, and of the last one that it has persisted.
    appended: (View, u64),
    persisted: (View, u64),
    /// The highest index that a leader has counted for this member.
    acknowledged: (View, u64),
    paused_until: u64,
    /// Whether the caller has work for the transport. Otherwise only a packet or a deadline wakes it.
    is_woken: bool,
}

struct Simulation {
    rng: Rng,
    now: Arc<AtomicU64>,
    network: Arc<Mutex<Network>>,
    members: [Member; MEMBERS],
    streams: [[Stream; MEMBERS]; MEMBERS],
    view: View,
    durability: Durability,
    keys: Option<Keys>,
    bug: Option<Bug>,
    /// How often each kind of event has occurred, and a hash of their order.
    counts: BTreeMap<&'static str, u64>,
    trace: DefaultHasher,
    dir: tempfile::TempDir,
}

fn address(member: usize) -> SocketAddr {
    ([10, 0, 0, member as u8 + 1], 7000).into()
}

impl Simulation {
    fn run(seed: u64, bug: Option<Bug>) -> Self {
        let (mut rng, now) = (Rng::with_seed(seed), Arc::new(AtomicU64::new(MS)));
        let mut this = Self {
            network: Arc::new(Mutex::new(Network::new(rng.fork(), Arc::clone(&now)))),
            durability: [Durability::Synced, Durability::Process][seed as usize % 2],
            keys: rng.bool().then(|| Keys::new(Key::new(1, [1; 16]).unwrap().with_encryption())),
            rng,
            now,
            members: Default::default(),
            streams: Default::default(),
            view: View(0),
            bug,
            counts: BTreeMap::new(),
            trace: DefaultHasher::new(),
            // The transport syncs its files, which costs nothing in memory.
            dir: tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap(),
        };
        (0..MEMBERS).for_each(|member| this.start(member));
        for _ in 0..8 {
            this.inject_fault();
            let ms = if this.rng.u8(..4) == 0 { 1500 } else { this.rng.u64(..300) };
            (0..ms).for_each(|_| this.step(true));
        }
        this.heal();
        this
    }

    fn now(&self) -> u64 {
        self.now.load(Ordering::Relaxed)
    }

    fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
        (self.now(), event).hash(&mut self.trace);
    }

    fn start(&mut self, id: usize) {
        let mut endpoint = EndpointConfig::new((0..MEMBERS).map(address).collect(), ReplicaId(id as u8));
        endpoint.protected = false;
        endpoint.keys = self.keys.clone();
        let mut config = Config::new(endpoint, self.dir.path().join(id.to_string()));
        (config.durability, config.peer_timeout) = (self.durability, PEER_TIMEOUT);
        let socket = Box::new(Socket::bind(Arc::clone(&self.network), id));
        let mut transport =
            Transport::open_simulated(config, socket, Clock::Virtual(Arc::clone(&self.now))).unwrap();
        assert!(!transport.is_recovering(), "a crash of the process loses nothing");
        let mut recovered = self.members[id].persisted;
        while let Some(record) = transport.next_record() {
            assert!(
                record.bytes == contents(record.view.0, record.index),
                "the journal has changed a record"
            );
            if self.bug != Some(Bug::IgnoreJournal) {
                recovered = recovered.max((record.view, record.index));
            }
            self.count("recovered record");
        }
        let member = &mut self.members[id];
        assert!(recovered >= member.acknowledged, "X4: an acknowledged record is lost");
        (member.transport, member.appended, member.is_woken) = (Some(transport), recovered, true);
        (0..MEMBERS).for_each(|to| self.begin_series(id, to));
    }

    fn begin_series(&mut self, from: usize, to: usize) {
        let sent = &mut self.streams[from][to].sent;
        *sent = (sent.0 + 1, 0);
    }

    fn inject_fault(&mut self) {
        let (id, now) = (self.rng.usize(..MEMBERS), self.now());
        self.network.lock().unwrap().faults = Faults::random(&mut self.rng);
        match (self.rng.u8(..4), self.members[id].transport.take()) {
            (_, None) => self.start(id),
            (0, transport) => drop(transport),
            // A panic skips the clean shutdown.
            (1, transport) => drop(catch_unwind(AssertUnwindSafe(move || {
                let _crashes = transport;
                resume_unwind(Box::new(()))
            }))),
            (_, transport) => {
                self.members[id].transport = transport;
                self.members[id].paused_until = now + (self.rng.u64(..2000 * MS) >> self.rng.u8(..6));
            }
        }
        if self.members[id].transport.is_none() && self.rng.bool() {
            self.start(id);
        }
        self.appoint_leader();
    }

    /// Starts a new view at a running member. The previous leader continues until it is invited.
    fn appoint_leader(&mut self) -> usize {
        let id = self.rng.usize(..MEMBERS);
        self.view = self.view.next();
        if let Member { transport: Some(transport), is_woken, .. } = &mut self.members[id] {
            transport.leave().and_then(|()| transport.lead(self.view, 0)).unwrap();
            *is_woken = true;
        }
        id
    }

    /// Ends all faults. Every member must then receive all that is sent.
    fn heal(&mut self) {
        self.network.lock().unwrap().faults.heal();
        for id in 0..MEMBERS {
            self.members[id].paused_until = 0;
            if self.members[id].transport.is_none() {
                self.start(id);
            }
        }
        let leader = self.appoint_leader();
        (0..300).for_each(|_| self.step(true));
        let is_complete = |this: &Self| {
            let transport = this.members[leader].transport.as_ref().unwrap();
            let joined = PeerState::Joined { matched: transport.leading().unwrap().1 };
            (0..MEMBERS).all(|id| id == leader || transport.peer_state(ReplicaId(id as u8)) == joined)
                && this
                    .streams
                    .as_flattened()
                    .iter()
                    .all(|stream| stream.sent.1 == 0 || stream.sent == stream.received)
        };
        let has_converged = (0..60_000).any(|_| {
            self.step(false);
            is_complete(self)
        });
        assert!(has_converged, "messages or records are missing after the faults have ended");
    }

    fn step(&mut self, has_load: bool) {
        let now = self.now.fetch_add(MS, Ordering::Relaxed) + MS;
        for id in 0..MEMBERS {
            let member = &mut self.members[id];
            let Some(mut transport) = member.transport.take_if(|_| now >= member.paused_until) else {
                continue;
            };
            let (sends, syncs) = (has_load && self.rng.u8(..8) == 0, self.rng.u8(..8) == 0);
            let member = &mut self.members[id];
            if syncs && member.persisted != member.appended {
                (member.persisted, member.is_woken) = (member.appended, true);
            }
            let is_due = transport.deadline().is_some_and(|at| at <= now);
            if std::mem::take(&mut member.is_woken)
                || sends
                || is_due
                || self.network.lock().unwrap().has_packet(id)
            {
                transport.poll(&mut |from, _| panic!("{from} is no client")).unwrap();
                self.receive_messages(id, &mut transport);
                self.follow(id, &mut transport);
                self.lead(&mut transport, sends);
                if sends {
                    self.send_message(id, &mut transport);
                }
                transport.flush().unwrap();
            }
            self.members[id].transport = Some(transport);
        }
    }

    fn send_message(&mut self, id: usize, transport: &mut Transport) {
        let to = (id + self.rng.usize(1..MEMBERS)) % MEMBERS;
        let (peer, sent) = (ReplicaId(to as u8), &mut self.streams[id][to].sent);
        transport.send_unreliable(peer, b"");
        let is_queued = transport.send(peer, &contents(sent.0, sent.1));
        assert_eq!(is_queued, transport.is_reachable(peer));
        sent.1 += u64::from(is_queued);
    }

    fn receive_messages(&mut self, id: usize, transport: &mut Transport) {
        while let Some(incoming) = transport.next_incoming() {
            match incoming {
                Incoming::Message(_, bytes) if bytes.is_empty() => self.count("unreliable message"),
                Incoming::Message(from, bytes) => {
                    let [series, number] =
                        [0, 8].map(|at| u64::from_le_bytes(*bytes[at..].first_chunk().unwrap()));
                    let expected = &mut self.streams[from.index()][id].received;
                    assert!(
                        (series, number) == *expected || series > expected.0 && number == 0,
                        "a message is lost, repeated or out of order"
                    );
                    assert!(bytes == contents(series, number), "a message has changed");
                    *expected = (series, number + 1);
                    self.count("message");
                }
                _ if self.bug == Some(Bug::IgnoreLoss) => {}
                Incoming::Restarted(peer) => {
                    self.begin_series(id, peer.index());
                    self.count("restart");
                }
                Incoming::Unreachable(peer) => {
                    assert_eq!(transport.queued_bytes(peer), 0);
                    self.begin_series(id, peer.index());
                    self.count("expiry");
                }
                other => panic!("{other:?} from a correct member"),
            }
        }
        while let Some(warning) = transport.next_warning() {
            self.count(if warning.contains("black hole") { "black hole" } else { "other warning" });
        }
    }

    fn follow(&mut self, id: usize, transport: &mut Transport) {
        while let Some(record) = transport.next_record() {
            let appended = &mut self.members[id].appended;
            assert!(record.bytes == contents(record.view.0, record.index), "a record has changed");
            assert!(record.view == appended.0 && record.index <= appended.1 + 1, "a record is missing");
            appended.1 = appended.1.max(record.index);
            self.count("record");
        }
        let member = &mut self.members[id];
        let (view, index) =
            if self.bug == Some(Bug::AckBeforeSync) { member.appended } else { member.persisted };
        transport.set_persisted(view, index).unwrap();
        let promised = transport.leading().map_or(member.appended.0, |(view, _)| view.max(member.appended.0));
        if let Some(invitation) = transport.invitation().filter(|invitation| invitation.view >= promised)
            && transport.join().unwrap()
        {
            member.appended = member.appended.max((invitation.view, invitation.index));
            member.persisted = member.appended;
        }
    }

    fn lead(&mut self, transport: &mut Transport, appends: bool) {
        let Some((view, index)) = transport.leading() else { return };
        for (peer, member) in (0..).map(ReplicaId).zip(&mut self.members) {
            match transport.peer_state(peer) {
                PeerState::Excluded => transport.invite(peer),
                PeerState::Invited => {}
                PeerState::Joined { matched } => {
                    member.acknowledged = member.acknowledged.max((view, matched));
                    let is_safe =
                        self.durability == Durability::Process || (view, matched) <= member.persisted;
                    assert!(is_safe, "X4: a record is acknowledged before it is persisted");
                }
            }
        }
        if appends {
            transport.broadcast(index + 1, contents(view.0, index + 1));
        }
    }
}

#[test]
fn messages_and_records_survive_every_fault() {
    let mut counts = BTreeMap::<_, u64>::new();
    for seed in seeds(60, 3000) {
        let run =
            catch_unwind(|| Simulation::run(seed, None)).unwrap_or_else(|_| panic!("seed {seed} fails"));
        run.counts.into_iter().for_each(|(event, count)| *counts.entry(event).or_default() += count);
    }
    for event in
        ["message", "unreliable message", "record", "recovered record", "restart", "expiry", "black hole"]
    {
        assert!(counts.contains_key(event) || is_search(), "no run had a {event}: {counts:?}");
    }
}

#[test]
fn a_seed_repeats_its_run() {
    let trace = |seed| Simulation::run(seed, None).trace.finish();
    assert!(trace(1) == trace(1) && trace(1) != trace(2));
}

#[test]
fn the_checks_detect_planted_bugs() {
    let bugs = [
        (Bug::AckBeforeSync, "before it is persisted"),
        (Bug::IgnoreJournal, "acknowledged record is lost"),
        (Bug::IgnoreLoss, "a message is lost"),
    ];
    for (bug, symptom) in bugs {
        let detects = |seed| {
            let panic = catch_unwind(|| Simulation::run(seed, Some(bug))).err();
            panic.is_some_and(|panic| panic.downcast_ref::<&str>().is_some_and(|text| text.contains(symptom)))
        };
        assert!((0..100).any(detects), "{bug:?} went unnoticed");
    }
}
