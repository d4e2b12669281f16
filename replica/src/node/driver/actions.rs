//! What the replica wants done, carried out in order.

use electrode::Round;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::keeping::Taking;
use super::{Driver, DriverError};
use crate::core::plant::Plant;
use crate::core::{About, Action, GateRole, Warning};
use crate::machine::StateMachine;
use crate::wire::codec;

/// Who lacks more than so many answers to his questions for the log is far behind.
const FAR_REPAIRS: u64 = 4;

impl<M: StateMachine> Driver<M> {
    /// A round of this replica's log: one tag for all, for its acks are cumulative (F9).
    fn round(&self, first: OpNumber, last: OpNumber, commit: OpNumber) -> Round {
        // M1.
        let electorate = self.replica.electorate_at(last);
        let voters = electorate.voters().intersection(self.replica.config().others());
        Round {
            first,
            last,
            commit,
            tag: 0,
            targets: self.peers,
            voters: if self.plants.has(Plant::P20) { self.peers } else { voters },
            // A majority of all, of which the leader is one (L4).
            threshold: if self.plants.has(Plant::A6) { 1 } else { electorate.quorum() as u32 - 1 },
            independent: false,
        }
    }

    /// Who gets a new Prepare. One that fetches the state, and is far behind, would be woken for each and could use none: it gets one now
    /// and then, by which it hears its leader.
    fn targets(&mut self, commit: OpNumber) -> ReplicaSet {
        let config = self.replica.config();
        if self.way.since >= self.to_all_at {
            self.to_all_at = self.way.since + config.heartbeat_ns / 10;
            return self.peers;
        }
        let is_far = |(member, holds): &(ReplicaId, OpNumber)| {
            self.endpoint.acked(*member).max(*holds).0 + FAR_REPAIRS * config.repair_ops < commit.0
        };
        self.replica
            .fetchers()
            .filter(is_far)
            .fold(self.peers, |targets, (member, _)| targets.without(member))
    }

    pub(super) fn act(&mut self) -> Result<(), DriverError> {
        loop {
            // Requests first: those that come together share a batch.
            if let Some(action) = self.saving.next.take()
                && !self.save(action)?
            {
                return Ok(());
            }
            self.carry()?;
            if !self.plants.has(Plant::P23) {
                self.renew_answers();
            }
            let Some(action) = self.replica.next_action() else { return Ok(()) };
            if let Some(observer) = &mut self.inbox.observer {
                observer.action(&action);
            }
            match action {
                Action::Prepare { first, last, commit, payload } => {
                    let round = Round { targets: self.targets(commit), ..self.round(first, last, commit) };
                    self.endpoint.elec_broadcast(&round, &payload)?;
                    self.broadcast.push(last);
                }
                Action::Resend { first, last, commit, payload, targets } => {
                    self.inbox.ways.doubt(targets);
                    let round = self.round(first, last, commit);
                    self.endpoint.resend(&round, targets, &payload)?;
                }
                Action::CommitNotice { commit } => self.endpoint.send_commit(commit, self.peers)?,
                Action::AskTails { number, targets } => {
                    let own = self.endpoint.ask_tails(number, targets)?;
                    self.replica.on_tail(self.replica.config().me, self.replica.view(), number, own);
                }
                Action::Send { to, message } => self.send_to(to, &codec::encode(&message))?,
                Action::Reply { to, bytes } if to.port() == 0 => self.inbox.take_answer(to, &bytes),
                Action::Reply { to, bytes } => self.endpoint.send_message(to, &bytes)?,
                Action::OpenGate { role, view, leader, last_op, .. } => {
                    if self.endpoint.keeps_log() {
                        // The kernel says from now on that all this is held.
                        self.storage.poll()?;
                    }
                    if self.plants.has(Plant::A4) {
                        self.endpoint.gate().freeze(&mut |_| {})?;
                    }
                    match role {
                        GateRole::Lead => self.endpoint.gate().lead(view, last_op)?,
                        GateRole::Follow => self.endpoint.gate().follow(view, leader, last_op)?,
                    };
                    // L12: from now on this replica acknowledges, and owes that to its leader.
                    self.replica.on_leader_heard(self.endpoint.now_ns());
                }
                Action::FollowPlaces => self.follow_places(),
                Action::Freeze => {
                    self.inbox.ways.doubt(self.peers);
                    self.freeze()?;
                }
                Action::SaveState { .. } | Action::SavePast(_) | Action::SaveMember { .. } => {
                    self.saving.next = Some(action);
                }
                Action::LogAppend(entry) => self.storage.append(&entry)?,
                Action::InstallLog { view, keep, snapshot, entries } => {
                    self.storage.install(view, keep, snapshot, &entries)?;
                }
                Action::StoreSnapshot { op, bytes } => self.storage.snapshot(op, bytes)?,
                // Otherwise whoever logs does so.
                Action::Acknowledge { op } if !self.endpoint.keeps_log() => self.endpoint.acknowledge(op)?,
                Action::Acknowledge { .. } => {}
                Action::EncodeSnapshot(snapshot) if snapshot.in_parts => self.encoder.write(snapshot),
                Action::EncodeSnapshot(snapshot) => {
                    if let Some(snapshot) = self.storage.write_snapshot(snapshot)? {
                        self.encoder.encode(snapshot);
                    }
                }
                Action::ExpectIncarnation { peer, incarnation } => {
                    self.endpoint.expect_incarnation(peer, incarnation);
                }
                Action::Warn(warning @ Warning::Silent { member }) => self.warn_of_silence(warning, member),
                Action::Warn(warning @ Warning::Missing { members }) => {
                    self.warn_of_missing(warning, members)
                }
                Action::Warn(warning) => self.inbox.events.warn(warning.about(), &warning.to_string()),
                Action::Say(news) => self.inbox.events.news(news),
                Action::Fatal(fatal) => {
                    // What is queued tells the others why.
                    self.endpoint.flush()?;
                    return Err(fatal.into());
                }
            }
        }
    }

    /// U1 to U3: freeze, drain, and only then read when the leader was heard last.
    fn freeze(&mut self) -> Result<(), DriverError> {
        // What was said before is said in the view that it belongs to.
        self.endpoint.flush()?;
        self.freeze_gate()?;
        self.replica.on_frozen(self.endpoint.now_ns(), self.endpoint.last_leader_ns());
        Ok(())
    }

    pub(super) fn freeze_gate(&mut self) -> Result<(), DriverError> {
        let now = self.endpoint.now_ns();
        let Self { endpoint, replica, inbox, storage, .. } = self;
        let mut taking = Taking { replica, storage: &mut **storage, inbox, now, kept: Ok(()) };
        let frozen = endpoint.gate().freeze(&mut |event| taking.take(&event));
        taking.kept?;
        frozen?;
        Ok(())
    }

    /// Sends to a member. What is too long, made so by a faulty leader, is lost: who misses it is no reason to stop.
    pub(super) fn send_to(&mut self, to: ReplicaId, payload: &[u8]) -> Result<(), DriverError> {
        if to.index() >= self.endpoint.members().len() {
            // It votes, and the configuration here is an older one: the operator knows.
            return Ok(());
        }
        match self.endpoint.send_to_member(to, payload) {
            Err(error @ electrode::Error::TooLarge { .. }) => {
                self.inbox.events.warn(About::member(to), &error.to_string())
            }
            sent => sent?,
        }
        Ok(())
    }
}
