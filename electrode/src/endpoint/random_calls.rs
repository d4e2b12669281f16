//! Drives the public calls in random order and with extreme arguments, over a simulated network and clock.
//!
//! The caller keeps only the duties that an endpoint cannot check: a view has one leader, a follower's log is a prefix
//! of that leader's, and a resent, inherited or dropped op keeps its bytes. No call may panic, and no quorum may be
//! reported for bytes that too few followers hold (L19, U10).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;

use crate::auth::{Key, Keys};
use crate::clock::Clock;
use crate::config::{Acks, EndpointConfig};
use crate::internal::simulation::{Transport, udp_path};
use crate::types::{OpNumber, ReplicaId, ReplicaSet, View};
use crate::{Endpoint, Event, GateState, Round, WakePolicy};

const MEMBERS: usize = 3;
const STEPS: usize = 1500;
/// The test tracks the bytes of the ops up to this one.
const TRACKED_OP_MAX: u64 = 200;
const EXTREMES: [u64; 8] = [0, 1, 32, 40, OpNumber::MAX.0, OpNumber::MAX.0 + 1, u64::MAX - 1, u64::MAX];

#[derive(Copy, Clone, PartialEq)]
enum PlantedBug {
    /// L19: the leader forgets which ops it has broadcast.
    ForgetUsedOps,
    /// U10: a frozen gate forgets its view and its acks.
    ForgetView,
}

fn address(member: usize) -> SocketAddr {
    ([127, 0, 0, 1], 7000 + member as u16).into()
}

/// The datagrams on their way to each address, with their sources.
type Network = BTreeMap<SocketAddr, Vec<(SocketAddr, Vec<u8>)>>;

/// A socket that loses, duplicates and reorders datagrams.
struct Socket {
    address: SocketAddr,
    network: Arc<Mutex<Network>>,
    rng: Rng,
}

impl Transport for Socket {
    fn send(&mut self, to: SocketAddr, datagram: &[u8]) {
        for _ in 0..self.rng.choice([0, 1, 1, 1, 1, 1, 1, 2]).unwrap() {
            self.network.lock().unwrap().entry(to).or_default().push((self.address, datagram.into()));
        }
    }

    fn receive(&mut self, buffer: &mut [u8]) -> Option<(usize, SocketAddr)> {
        let mut network = self.network.lock().unwrap();
        let queue = network.get_mut(&self.address)?;
        let (from, datagram) = queue.swap_remove(self.rng.choice(0..queue.len())?);
        buffer[..datagram.len()].copy_from_slice(&datagram);
        Some((datagram.len(), from))
    }
}

/// The payload of each op, which is one number.
type Log = BTreeMap<u64, u64>;

fn tracked(first: OpNumber, last: OpNumber) -> std::ops::RangeInclusive<u64> {
    first.0..=last.0.min(TRACKED_OP_MAX)
}

/// What the callers know about one view.
#[derive(Default)]
struct ViewState {
    logs: [Log; MEMBERS],
    /// The ops that the leader may broadcast although they already have their bytes.
    repeatable: BTreeSet<u64>,
    /// The rounds in flight and their payloads, by last op.
    rounds: BTreeMap<OpNumber, (Round, u64)>,
    sent: u64,
    highest: OpNumber,
}

impl ViewState {
    fn on_event(&mut self, member: usize, event: &Event<'_>, quorums: &mut usize) {
        match *event {
            Event::Logged { first, last, payload, .. } => {
                let value = u64::from_le_bytes(payload.try_into().unwrap());
                self.logs[member].extend(tracked(first, last).map(|op| (op, value)));
            }
            Event::Quorum { first, last, .. } => {
                let (round, value) = self.rounds.remove(&last).expect("L19: a quorum without a round");
                let voters =
                    round.voters.intersection(ReplicaSet::all(MEMBERS)).without(ReplicaId(member as u8));
                let holds = |id: &ReplicaId| {
                    tracked(first, last).all(|op| self.logs[id.index()].get(&op) == Some(&value))
                };
                let needed = (round.threshold as usize).max(usize::from(!voters.is_empty()));
                assert!(
                    voters.iter().filter(holds).count() >= needed,
                    "L19: too few followers hold {round:?}"
                );
                *quorums += 1;
            }
            _ => {}
        }
    }
}

struct Run {
    rng: Rng,
    bug: Option<PlantedBug>,
    endpoints: [Endpoint; MEMBERS],
    /// The view in which each member last opened its gate.
    opened: [View; MEMBERS],
    views: BTreeMap<View, ViewState>,
    quorums: usize,
}

fn extreme(rng: &mut Rng) -> u64 {
    rng.choice(EXTREMES).unwrap()
}

/// Returns mostly `usual`, sometimes a number near it, and rarely an extreme one.
fn around(rng: &mut Rng, usual: u64) -> u64 {
    match rng.u8(..100) {
        0 => extreme(rng),
        1..20 => usual.saturating_add_signed(rng.i64(-3..=1)),
        _ => usual,
    }
}

fn keys(encrypts: bool) -> Keys {
    let key = Key::new(1, std::array::from_fn(|i| i as u8)).unwrap();
    Keys::new(if encrypts { key.with_encryption() } else { key })
}

impl Run {
    /// Returns the number of quorums.
    fn execute(seed: u64, bug: Option<PlantedBug>) -> usize {
        let (mut rng, network, now) = (Rng::with_seed(seed), Arc::default(), Arc::new(AtomicU64::new(1)));
        let keys = (rng.u8(..4) == 0).then(|| keys(rng.bool()));
        let endpoints = std::array::from_fn(|me| {
            let mut config = EndpointConfig::new((0..MEMBERS).map(address).collect(), ReplicaId(me as u8));
            (config.protected, config.incarnation) = (false, 1);
            (config.quorum_window, config.may_grow, config.keys) =
                (1 << rng.u8(..5), rng.bool(), keys.clone());
            let socket = Socket { address: address(me), network: Arc::clone(&network), rng: rng.fork() };
            let clock = Clock::Virtual(Arc::clone(&now));
            Endpoint::open_simulated(config, Box::new(socket), udp_path(), clock, Default::default()).unwrap()
        });
        let mut run =
            Self { rng, bug, endpoints, opened: Default::default(), views: BTreeMap::new(), quorums: 0 };
        for _ in 0..STEPS {
            now.fetch_add(run.rng.u64(..10_000_000), Ordering::Relaxed);
            let member = run.rng.usize(..MEMBERS);
            match run.rng.u8(..10) {
                0..2 => run.open_gate(member),
                2..6 => run.send_round(member),
                6..9 => run.take_events(member),
                _ => other_call(&mut run.endpoints[member], &mut run.rng),
            }
        }
        run.quorums
    }

    fn open_gate(&mut self, member: usize) {
        let (rng, endpoint) = (&mut self.rng, &mut self.endpoints[member]);
        let view = View(around(rng, self.opened.iter().max().unwrap().0));
        let leader = (view.0 % MEMBERS as u64) as usize;
        let state = self.views.entry(view).or_default();
        let last_op = OpNumber(around(rng, state.logs[member].keys().next_back().copied().unwrap_or(0)));
        let ops = tracked(OpNumber(1), last_op);
        if self.bug == Some(PlantedBug::ForgetView) && endpoint.gate().state() == GateState::Frozen {
            endpoint.gate.forget_view();
        }
        let no_leader = ReplicaId(rng.choice([member as u8, 3, 40, 255]).unwrap());
        endpoint.gate().follow(view, no_leader, last_op).unwrap_err();
        if member == leader {
            let Ok(_) = endpoint.gate().lead(view, last_op) else { return };
            // The skipped ops of an earlier epoch count as inherited.
            let earlier = tracked(OpNumber(1), state.highest);
            state.repeatable.extend(earlier.filter(|op| !state.logs[leader].contains_key(op)));
            let dropped = std::mem::take(&mut state.rounds).into_values();
            for op in ops.chain(dropped.flat_map(|(round, _)| tracked(round.first, round.last))) {
                state.logs[leader].entry(op).or_default();
                state.repeatable.insert(op);
            }
        } else {
            let Some(prefix) = ops.map(|op| Some((op, *state.logs[leader].get(&op)?))).collect() else {
                return;
            };
            let Ok(_) = endpoint.gate().follow(view, ReplicaId(leader as u8), last_op) else { return };
            state.logs[member] = prefix;
        }
        assert!(view >= std::mem::replace(&mut self.opened[member], view), "U10: the view has decreased");
    }

    fn send_round(&mut self, member: usize) {
        let (rng, endpoint) = (&mut self.rng, &mut self.endpoints[member]);
        let state = self.views.entry(self.opened[member]).or_default();
        let is_resend = rng.bool();
        let previous =
            if is_resend { endpoint.acked(ReplicaId(rng.u8(..MEMBERS as u8))).0 } else { state.sent };
        let first = around(rng, previous + 1);
        let round = Round {
            first: OpNumber(first),
            last: OpNumber(around(rng, first)),
            commit: OpNumber(around(rng, previous)),
            tag: around(rng, 0),
            targets: ReplicaSet::from_mask(around(rng, 0b111) as u32),
            voters: ReplicaSet::from_mask(around(rng, 0b111) as u32),
            threshold: around(rng, 1) as u32,
            independent: (self.opened[member].0 % 2 == 1) != (rng.u8(..20) == 0),
        };
        let (ops, log) = (tracked(round.first, round.last), &mut state.logs[member]);
        let fixed = ops.clone().filter(|op| is_resend || state.repeatable.contains(op));
        let mut values = fixed.filter_map(|op| log.get(&op).copied());
        let value = values.next().unwrap_or_else(|| rng.u64(..));
        if values.any(|other| other != value) {
            return;
        }
        if is_resend {
            let Ok(()) = endpoint.resend(&round, round.targets, &value.to_le_bytes()) else { return };
        } else {
            if self.bug == Some(PlantedBug::ForgetUsedOps) {
                endpoint.leader.forget_used_ops();
            }
            let Ok(()) = endpoint.elec_broadcast(&round, &value.to_le_bytes()) else { return };
            state.repeatable.retain(|op| !ops.contains(op));
            state.rounds.insert(round.last, (round, value));
            (state.sent, state.highest) = (round.last.0, state.highest.max(round.last));
        }
        log.extend(ops.map(|op| (op, value)));
    }

    fn take_events(&mut self, member: usize) {
        let is_behind = self.opened.iter().any(|view| *view > self.opened[member]);
        let (endpoint, state) =
            (&mut self.endpoints[member], self.views.entry(self.opened[member]).or_default());
        let on_event = &mut |event: Event<'_>| state.on_event(member, &event, &mut self.quorums);
        match self.rng.u8(..if is_behind { 8 } else { 30 }) {
            0..4 => endpoint.gate().freeze(on_event).map(drop),
            4 => endpoint.set_acks(Acks::ByCaller, on_event),
            5..7 => endpoint.set_acks(Acks::OnReceipt, on_event),
            _ => endpoint.elec_poll_message(extreme(&mut self.rng) as usize, on_event).map(drop),
        }
        .unwrap();
    }
}

/// Makes a call that does not change the logs. It may fail, but must not panic.
fn other_call(endpoint: &mut Endpoint, rng: &mut Rng) {
    let (number, id, to) = (extreme(rng), ReplicaId(extreme(rng) as u8), address(rng.usize(..=MEMBERS)));
    let (op, set) = (OpNumber(number), ReplicaSet::from_mask(extreme(rng) as u32));
    let payload = vec![7; rng.choice([0, 1, 8, endpoint.payload_bytes_max(), 1 << 16]).unwrap()];
    match rng.u8(..21) {
        0 => _ = endpoint.acknowledge(op),
        1 => _ = endpoint.send_commit(op, set),
        2 => _ = endpoint.send_to_member(id, &payload),
        3 => _ = endpoint.send_to_member_at(id, to, &payload),
        4 => _ = endpoint.send_message(to, &payload),
        5 => _ = endpoint.broadcast_message(set, &payload),
        6 => _ = endpoint.request_tails(number, set),
        7 => _ = (endpoint.acked(id), endpoint.take_missed(op), endpoint.take_later_gap()),
        8 => _ = (endpoint.has_quorum(), endpoint.bypassed(), endpoint.stats()),
        9 => _ = endpoint.arm(WakePolicy::Batch(number)),
        10 => _ = endpoint.wait(Duration::from_secs(number), WakePolicy::Eager),
        11 => {
            _ = endpoint
                .move_members(&(0..rng.choice([0, 2, 3, 33]).unwrap()).map(address).collect::<Vec<_>>())
        }
        12 => _ = endpoint.set_keys(&keys(endpoint.encryption.is_on())),
        // The members do not restart, so they keep their incarnations.
        13 => endpoint.expect_incarnation(id, if id.index() < MEMBERS { 1 } else { number as u32 }),
        14 => endpoint.set_removed(if rng.u8(..4) == 0 { set } else { ReplicaSet::EMPTY }),
        15 => endpoint.set_mtu_black_holes(set, number as usize),
        16 => endpoint.set_gso(rng.bool()),
        17 => endpoint.set_pace(NonZeroU64::new(number)),
        18 => endpoint.set_busy_poll(Duration::from_secs(number)),
        19 => endpoint.count_events(number as usize),
        _ => endpoint.wake_up(),
    }
}

#[test]
fn random_calls_are_safe() {
    let seeds = electrode_testkit::seeds(200, 1000);
    let run = |seed| {
        std::panic::catch_unwind(|| Run::execute(seed, None)).unwrap_or_else(|_| panic!("seed {seed}"))
    };
    let quorums: usize = seeds.clone().map(run).sum();
    assert!(quorums > 3 * seeds.count(), "only {quorums} rounds completed");
}

#[test]
#[should_panic = "L19"]
fn reused_op_is_detected() {
    (0..100).for_each(|seed| _ = Run::execute(seed, Some(PlantedBug::ForgetUsedOps)));
}

#[test]
#[should_panic = "U10"]
fn decreasing_view_is_detected() {
    (0..100).for_each(|seed| _ = Run::execute(seed, Some(PlantedBug::ForgetView)));
}
