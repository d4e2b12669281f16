//! A test group on a lossless network, with a minimal stand-in for the fast path.

use super::*;
use crate::wire::info::Version;
use crate::wire::peer::StateReport;

pub(crate) struct Network {
    pub replicas: Vec<Replica>,
    pub down: ReplicaSet,
    /// These members appear to run release 0.2.0, which supports protocol version 4.
    pub previous: ReplicaSet,
    /// Whether the members' state machines keep up. Otherwise the test runs their jobs.
    pub runs_jobs: bool,
    /// Whether members whose states differ repair them.
    pub repairs: bool,
    pub now: u64,
    /// Every action, with the member that emitted it.
    pub history: Vec<(ReplicaId, Action)>,
}

impl Network {
    pub(crate) fn new(voters: usize, learners: usize) -> Self {
        Self::with_config(voters + learners, |me| ReplicaConfig { learners, ..config(me, voters) })
    }

    pub(crate) fn with_config(members: usize, config: impl Fn(u8) -> ReplicaConfig) -> Self {
        let config = |me| ReplicaConfig { durable: true, ..config(me as u8) };
        let replicas = (0..members).map(|me| Replica::new(0, config(me)).unwrap()).collect();
        let [down, previous] = [ReplicaSet::EMPTY; 2];
        Self { replicas, down, previous, runs_jobs: true, repairs: true, now: 0, history: Vec::new() }
    }

    fn running(&self) -> ReplicaSet {
        ReplicaSet::all(self.replicas.len()).difference(self.down)
    }

    pub(crate) fn leader(&mut self) -> &mut Replica {
        let leader = self.running().iter().find(|id| self.replicas[id.index()].is_leading());
        &mut self.replicas[leader.expect("a leader").index()]
    }

    /// Restarts a member with everything that it has stored, including its metadata and its peers' storage IDs.
    pub(crate) fn restart(&mut self, member: u8) {
        let old = &self.replicas[usize::from(member)];
        let (mut meta, incarnation) = (old.state.meta().clone(), old.config().incarnation + 100);
        meta.record_incarnation(old.config().incarnation, incarnation);
        meta.starts.record_start(crate::core::identity::Entropy { unix_ms: 0, random: incarnation.into() });
        let peer_storage_ids = (0..self.replicas.len() as u8).map(incarnation_of).collect();
        let config = ReplicaConfig { incarnation, ..old.config().clone() }
            .with_meta(meta)
            .with_peer_storage_ids(peer_storage_ids);
        let snapshot =
            (old.applied() > op(0)).then(|| (old.applied(), old.service().snapshot(old.applied()).encode()));
        let log = old.log().entries_from(op(1)).cloned().collect();
        let stored = StoredState::Log {
            view: old.view(),
            last_normal_view: old.state.last_normal_view(),
            snapshot,
            log,
        };
        self.replicas[usize::from(member)] = Replica::start(self.now, config, stored).unwrap();
    }

    pub(crate) fn run(&mut self, ms: u64) {
        for _ in 0..ms / 5 {
            self.now += 5 * MS;
            for member in self.running().iter() {
                // Tick only at deadlines, as the driver does. A follower that keeps hearing its leader is then never ticked.
                if self.replicas[member.index()].next_deadline().is_some_and(|at| at <= self.now) {
                    self.replicas[member.index()].on_tick(self.now);
                }
                self.check_state(member);
                while let Some(action) = self.next_action(member) {
                    self.execute(member, &action);
                    self.history.push((member, action));
                }
                self.replicas[member.index()].check_invariants();
            }
        }
    }

    /// Does the driver's part of the state check and of a repair.
    fn check_state(&mut self, member: ReplicaId) {
        let replica = &mut self.replicas[member.index()];
        if let Some(PinnedState { op, history, digest, .. }) = replica.take_pinned_state() {
            let report =
                StateReport { op, version: 0, digest: digest.compute().unwrap(), history, has_alarm: false };
            replica.on_state_hashed(self.now, Some(report), 0);
        }
        if self.repairs && replica.is_repair_due() {
            replica.start_repair();
        }
    }

    fn next_action(&mut self, member: ReplicaId) -> Option<Action> {
        let replica = &mut self.replicas[member.index()];
        if self.runs_jobs { next_action(replica) } else { replica.next_action() }
    }

    fn execute(&mut self, from: ReplicaId, action: &Action) {
        let (now, running) = (self.now, self.running());
        let replica = &mut self.replicas[from.index()];
        let incarnation = replica.config().incarnation;
        match action {
            Action::Freeze => replica.on_frozen(now, 0),
            Action::LogAppend(entry) => replica.on_durable(now, entry.last),
            Action::EncodeSnapshot(snapshot) if snapshot.is_streamed => {
                replica.on_snapshot_stream(
                    now,
                    snapshot.op,
                    snapshot::SnapshotStream::whole(&snapshot.encode()),
                );
            }
            Action::EncodeSnapshot(snapshot) => replica.on_snapshot_stored(snapshot.op),
            Action::Send { to, message } if running.contains(*to) => {
                let mut message = message.clone();
                if self.previous.contains(from) || self.previous.contains(*to) {
                    match &mut message {
                        PeerMessage::Info(info) => info.supported = Version::EXACT_SNAPSHOTS,
                        PeerMessage::Introduction(introduction) => {
                            introduction.info.supported = Version::EXACT_SNAPSHOTS
                        }
                        _ => {}
                    }
                }
                self.replicas[to.index()].on_member_heard(now, from, incarnation);
                self.replicas[to.index()].on_peer_message(now, from, incarnation, message);
            }
            Action::Prepare { .. } | Action::Resend { .. } | Action::CommitNotice { .. } => {
                self.replicate(from)
            }
            _ => {}
        }
    }

    /// Gives each follower the leader's log, and counts the acks.
    fn replicate(&mut self, from: ReplicaId) {
        let (now, mut acks) = (self.now, ReplicaSet::EMPTY.with(from));
        for to in self.replicas[from.index()].peers().intersection(self.running()).iter() {
            let [leader, follower] = self.replicas.get_disjoint_mut([from.index(), to.index()]).unwrap();
            let (view, commit) = (leader.view(), leader.state.last_applied_batch());
            follower.on_newer_view(now, view);
            if follower.state.follows(from, view) {
                follower.on_leader_heard(now);
                while let Some(entry) =
                    leader.log().get(follower.log().last_op().next()).filter(|_| follower.is_normal())
                {
                    follower.on_logged(now, view, entry.first, entry.last, commit, &entry.payload);
                }
                follower.on_commit(view, commit);
                leader.on_acked(to, follower.log().last_op());
                acks = if follower.log().last_op() == leader.log().last_op() { acks.with(to) } else { acks };
            }
        }
        let leader = &mut self.replicas[from.index()];
        if leader.voters().is_quorum(acks) {
            leader.on_quorum(now, leader.log().last_op());
        }
    }
}
