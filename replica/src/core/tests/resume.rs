//! Groups in which fewer than a quorum of logs are intact (D10, D13).

use fastrand::Rng;

use super::*;
use crate::core::LogState::{Incomplete, Intact, Uncertain};

/// Restarted replicas on a lossy network, without a fast path: the tests end when a view has started.
struct Group {
    replicas: Vec<Replica>,
    down: ReplicaSet,
    now: u64,
    rng: Rng,
    /// The length of the log with which the first view started.
    started_with: Option<u64>,
    events: Vec<Action>,
}

impl Group {
    fn new(logs: &[(LogState, u64)], seed: u64) -> Self {
        let members = logs.len();
        let start = |(me, &(state, ops)): (u8, &(LogState, u64))| {
            let mut past = Past::default();
            past.degrade_log(state);
            let met = (0..members as u8).map(life).collect();
            let config = ReplicaConfig { past, met, durable: true, ..config(me, members) };
            let entry = |at| LogEntry {
                view: View(4),
                first: op(at),
                last: op(at),
                payload: payload(&[(at, 1, &set("v"))]),
            };
            // A damaged log may claim a view of which it holds nothing.
            let last_normal_view = View(4 + u64::from(state == Incomplete && me == 0));
            let log = (1..=ops).map(entry).collect();
            Replica::start(0, config, Memory::Log { view: View(5), last_normal_view, snapshot: None, log })
                .unwrap()
        };
        let replicas = (0..).zip(logs).map(start).collect();
        Self {
            replicas,
            down: ReplicaSet::EMPTY,
            now: 0,
            rng: Rng::with_seed(seed),
            started_with: None,
            events: Vec::new(),
        }
    }

    fn step(&mut self) {
        self.now += 10 * MS;
        let mut network = Vec::new();
        for replica in self.replicas.iter_mut().filter(|replica| !self.down.contains(replica.config().me)) {
            replica.on_tick(self.now);
            while let Some(action) = replica.next_action() {
                match action {
                    Action::Send { to, message } => network.push((replica.config().me, to, message)),
                    Action::Freeze => replica.on_frozen(self.now, 0),
                    Action::OpenGate { last_op, .. } => {
                        self.started_with = self.started_with.or(Some(last_op.0))
                    }
                    Action::Say(_) | Action::Fatal(_) => self.events.push(action),
                    _ => {}
                }
            }
        }
        self.rng.shuffle(&mut network);
        for (from, to, message) in network {
            if !self.down.contains(to) && self.rng.u8(..10) > 0 {
                self.replicas[to.index()].on_peer_message(self.now, from, life(from.0), message);
            }
        }
    }

    fn run(&mut self, ms: u64) -> Option<u64> {
        let end = self.now + ms * MS;
        while self.started_with.is_none() && self.now < end {
            self.step();
        }
        self.started_with
    }
}

#[test]
fn the_group_resumes_from_the_best_log_in_whatever_order_members_accept() {
    for seed in 0..electrode_testkit::by_tier(300, 5000) {
        let mut rng = Rng::with_seed(seed);
        let members = rng.usize(1..=7);
        let (intact, needs_operator) = (rng.usize(..=members / 2), rng.bool());
        let state = |at| {
            if at < intact {
                Intact
            } else if needs_operator {
                Incomplete
            } else {
                Uncertain
            }
        };
        let mut logs: Vec<_> = (0..members).map(|at| (state(at), rng.u64(..6))).collect();
        rng.shuffle(&mut logs);
        let best = logs.iter().map(|(_, ops)| *ops).max().unwrap();
        let mut group = Group::new(&logs, seed);
        if needs_operator {
            assert_eq!(group.run(3000), None, "seed {seed}");
            for member in 0..members {
                group.replicas[member].accept_loss(op(best));
                group.run(rng.u64(..600));
            }
        }
        assert_eq!(group.run(60_000), Some(best), "seed {seed}: {logs:?}");
    }
}

#[test]
fn the_group_waits_for_the_member_that_may_hold_the_tail() {
    for state in [Uncertain, Incomplete] {
        let mut group = Group::new(&[(Intact, 5), (state, 3), (Intact, 1)], 0);
        group.down = ReplicaSet::EMPTY.with(id(0));
        assert_eq!(group.run(10_000), None);
        assert!(group.events.contains(&Action::Say(News::AwaitsLogs { members: group.down })));
        group.down = ReplicaSet::EMPTY;
        assert_eq!(group.run(60_000), Some(5));
    }
}

#[test]
fn a_fenced_member_stops_with_its_log_unchanged() {
    let mut group = Group::new(&[(Intact, 5), (Incomplete, 3), (Intact, 1)], 0);
    group.down = ReplicaSet::EMPTY.with(id(0));
    for replica in &mut group.replicas[1..] {
        replica.fence(group.down);
        replica.accept_loss(op(3));
    }
    assert_eq!(group.run(60_000), Some(3));
    group.down = ReplicaSet::EMPTY;
    (0..300).for_each(|_| group.step());
    let is_fenced =
        |event: &Action| matches!(event, Action::Fatal(Fatal::TurnedAway { reason: Refusal::FENCED, .. }));
    assert!(group.events.iter().any(is_fenced), "{:?}", group.events);
    assert_eq!((group.replicas[0].role(), group.replicas[0].log().last_op()), (RoleName::Stopped, op(5)));
}
