//! Who votes: the founders, until the log says otherwise (rules M1 to M5).
//!
//! An op of the log names all who vote from there on. It counts from the moment at which it is in a log, committed or not, and a log
//! that loses it has the voters that it had before.

use super::{Action, Replica, Role, Warning};
use crate::machine::StateMachine;
use crate::wire::peer::PeerMessage;
use electrode::abi::MEMBERS_MAX;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use serde::{Deserialize, Serialize};

/// From this view on voters can change: there each possible member has its turn to lead, whoever votes. A group comes here when that
/// is asked for, or a write that the first release does not know, which believes in no such view.
pub const CHANGEABLE: View = View(1 << 40);

/// Those that vote.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Electorate {
    /// The op that says so; 0: they founded the group.
    pub since: OpNumber,
    voters: u32,
}

impl Electorate {
    /// Those of an op.
    pub fn new(since: OpNumber, voters: ReplicaSet) -> Self {
        Self { since, voters: voters.mask() }
    }

    /// The first ones.
    pub fn founders(members: usize) -> Self {
        Self::new(OpNumber(0), ReplicaSet::all(members))
    }

    /// Who they are.
    pub fn voters(self) -> ReplicaSet {
        ReplicaSet::from_mask(self.voters)
    }

    /// Whether a member is one.
    pub fn has(self, member: ReplicaId) -> bool {
        self.voters().contains(member)
    }

    /// How many they are.
    pub fn size(self) -> usize {
        self.voters().len()
    }

    /// So many make a quorum: any two share a member.
    pub fn quorum(self) -> usize {
        self.size() / 2 + 1
    }

    /// Answers to a Recovery that share a member with every quorum, the asker not counted (D4: f + 1).
    pub fn recovery_quorum(self) -> usize {
        self.size() - self.quorum() + 1
    }

    /// How many of some members are voters.
    pub fn count(self, members: impl IntoIterator<Item = ReplicaId>) -> usize {
        members.into_iter().filter(|member| self.has(*member)).count()
    }

    /// The later word of two.
    fn or_later(self, other: Option<Self>) -> Self {
        other.filter(|other| other.since > self.since).unwrap_or(self)
    }
}

/// VR section 4: the leader of a view is known from its number. `members`: how many founded the group.
pub fn leader_of(view: View, members: usize) -> ReplicaId {
    let turns = if view < CHANGEABLE { members } else { MEMBERS_MAX };
    ReplicaId((view.0 % turns as u64) as u8)
}

impl<M: StateMachine> Replica<M> {
    /// Who votes. One that has no log to go by takes the others' word.
    pub fn electorate(&self) -> Electorate {
        let logged = self.electorate_at(OpNumber(u64::MAX));
        match self.role {
            Role::Forming(_) | Role::Recovering(_) => self.or_heard(logged),
            _ => logged,
        }
    }

    /// Whose acks count for an op (M1).
    pub fn electorate_at(&self, op: OpNumber) -> Electorate {
        let said = self.log.electorate_at(op).or(self.service.electorate());
        said.unwrap_or_else(|| Electorate::founders(self.config.members))
    }

    /// Whether a member may have a vote: also by what others said, for the own log may be old.
    pub(super) fn votes(&self, member: ReplicaId) -> bool {
        let electorate = self.electorate();
        electorate.has(member) || self.or_heard(electorate).has(member)
    }

    /// What was applied here before, or what others say, if that is later.
    fn or_heard(&self, electorate: Electorate) -> Electorate {
        electorate.or_later(self.pasts.own.electorate()).or_later(self.heard_electorate)
    }

    /// Whether a member may have promised something that others count on. Where voters change, everybody may (M4).
    pub(super) fn may_have_promised(&self, member: ReplicaId) -> bool {
        self.view >= CHANGEABLE || self.config.votes(member)
    }

    /// Whether this replica takes part in view changes. Where voters change, it may be one and not know it yet: whoever counts knows.
    pub(super) fn has_a_say(&self) -> bool {
        self.view >= CHANGEABLE || self.votes(self.config.me)
    }

    /// Whether a message is of somebody who has no say, or for such a one (L13). Where voters can change everybody has one.
    pub(super) fn is_vain(&self, from: ReplicaId, message: &PeerMessage) -> bool {
        let [by, to] = message.among_voters();
        let is_judgement = matches!(message, PeerMessage::Refused { .. });
        let is_late = self.formation.late || message.view().unwrap_or_default().max(self.view) >= CHANGEABLE;
        (by && !self.votes(from) || to && !self.votes(self.config.me)) && (is_judgement || !is_late)
    }

    /// The first view from `least` on that a voter leads, and not this one.
    pub(super) fn view_from(&self, least: View, without: Option<ReplicaId>) -> View {
        let electorate = self.electorate();
        let mut views = (0..=MEMBERS_MAX as u64).map(|ahead| View(least.0.saturating_add(ahead)));
        let is_good = |view: &View| {
            let leader = leader_of(*view, self.config.members);
            Some(leader) != without && (*view < CHANGEABLE || electorate.has(leader))
        };
        views.find(is_good).unwrap_or(least)
    }

    /// The view to leave for.
    pub(super) fn next_view(&self) -> View {
        self.view_from(self.view.next(), None)
    }

    /// Notes who votes since the last applied op that said so, for a life that has no log to go by.
    pub(super) fn note_electorate(&mut self) {
        let Some(applied) = self.service.electorate() else { return };
        if self.pasts.own.electorate().is_none_or(|known| known.since < applied.since) {
            self.pasts.own.set_electorate(applied);
            self.save_past();
            let unknown = applied.voters().difference(ReplicaSet::all(self.config.everybody()));
            if let Some(voter) = unknown.iter().next() {
                self.outbox.push(Action::Warn(Warning::UnknownVoter(voter)));
            }
        }
    }

    /// What the others are told: for those without a log, and so that they know that this release can change voters.
    pub(super) fn word_on_voters(&self) -> PeerMessage {
        let who = self.service.electorate();
        let who = who.unwrap_or_else(|| Electorate::founders(self.config.members));
        PeerMessage::Voters { who, members: self.config.everybody() as u8 }
    }

    /// A member says who votes, as far as it has applied the log, and how many members it knows.
    pub(super) fn on_voters(&mut self, from: ReplicaId, incarnation: u32, who: Electorate, members: u8) {
        self.changeable.set(from, incarnation, members);
        let known = self.heard_electorate.map_or(OpNumber(0), |known| known.since);
        if who.since > known && who.size() > 0 && !self.is_of_another_founding(from, incarnation) {
            self.heard_electorate = Some(who);
        }
    }
}
