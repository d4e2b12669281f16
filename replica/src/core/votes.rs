//! A member gets a vote, or gives it back, while the group serves (M2, M3).
//!
//! ```text
//!  asked to ──> everybody knows what that is ──> a view in which voters can change, once in the life of a group
//!           ──> the member has what the others have ──> the op that names the voters ──> a quorum of these holds it
//! ```
//!
//! Whoever asks does so again and again until it is done: each time the next step is made, or what it waits for is said.

use super::electorate::{CHANGEABLE, Electorate};
use super::probe::{Probed, Purpose};
use super::{Replica, Role};
use crate::machine::StateMachine;
use crate::wire::batch::{self, BatchEntry};
use bytes::BytesMut;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use thiserror::Error;

/// What became of a wish to change who votes, or where a member is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoteChange {
    /// It is as it was wished.
    Done,
    /// It would be done.
    Possible,
    /// It is on its way: ask again.
    UnderWay(Waits),
    /// Another replica leads, or none: ask that one.
    NotLeader,
    /// It will not be done.
    Refused(Obstacle),
}

/// What a change waits for.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Error)]
pub enum Waits {
    /// A quorum.
    #[error("waiting for the change to commit")]
    Commit,
    /// One at a time.
    #[error("another membership change is in progress")]
    Other,
    /// The view in which it can be done, and its first op.
    #[error("waiting for a view that supports membership changes")]
    View,
    /// Who gets a vote says something.
    #[error("replica {0} does not respond yet: start it if it is not running")]
    Answer(ReplicaId),
    /// Some member may not understand.
    #[error("replica {0} has not reported support for this change: upgrade it if it runs an older version")]
    Release(ReplicaId),
    /// Who moves does not run.
    #[error("replica {0} still responds at its old address: stop it there")]
    Stop(ReplicaId),
    /// A new leader hears who has what.
    #[error("the new leader is checking which members are reachable")]
    Others,
    /// Who was heard a moment ago may be gone.
    #[error("waiting for the members to acknowledge a new op")]
    RollCall,
    /// The leader itself gives its vote back.
    #[error("replica {0} is the leader, and is transferring leadership first")]
    Successor(ReplicaId),
    /// Who gets a vote has what the others have.
    #[error("replica {member} is {ops} ops behind, and becomes a voter once it has caught up")]
    Log {
        /// The member.
        member: ReplicaId,
        /// What it lacks.
        ops: u64,
    },
}

/// Why voters are not changed.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Error)]
pub enum Obstacle {
    /// Nobody has this index.
    #[error("there is no replica {0}: add it with its address")]
    Unknown(ReplicaId),
    /// Another member has an older cluster.toml.
    #[error("replica {to} does not know replica {member}: add it again with its address")]
    Stranger {
        /// Who is to vote.
        member: ReplicaId,
        /// Who does not know it.
        to: ReplicaId,
    },
    /// Too few that are there would be left.
    #[error(
        "only {there} of {size} voters in the old or new configuration can be reached, and {quorum} are \
         needed: bring one back first. A replica that is recovering, lagging or unable to write its log \
         does not count"
    )]
    Quorum {
        /// Those that can be heard and have what the others have.
        there: usize,
        /// All that would vote.
        size: usize,
        /// What it takes.
        quorum: usize,
    },
    /// A newcomer has the next index.
    #[error("there is no replica {member}; the next free ID is {next}")]
    NotNext {
        /// What was asked for.
        member: ReplicaId,
        /// What is free.
        next: usize,
    },
    /// Who moves is away for a while.
    #[error("stopping replica {0} would leave no quorum: add a voter, or bring one back first")]
    Needed(ReplicaId),
    /// Somebody has to vote.
    #[error("replica {0} is the only voter")]
    Last(ReplicaId),
}

impl<M: StateMachine> Replica<M> {
    /// Gives a member a vote, or takes it, as far as that can be done now. With `only_tries` nothing is changed.
    pub fn change_vote(&mut self, now: u64, member: ReplicaId, votes: bool, only_tries: bool) -> VoteChange {
        self.advance(now);
        if !self.is_leading() {
            return VoteChange::NotLeader;
        }
        if member.index() >= self.config.everybody() {
            return VoteChange::Refused(Obstacle::Unknown(member));
        }
        let electorate = self.electorate();
        let is_committed = electorate.since <= self.commit;
        if electorate.has(member) == votes {
            return if is_committed { VoteChange::Done } else { VoteChange::UnderWay(Waits::Commit) };
        }
        let voters =
            if votes { electorate.voters().with(member) } else { electorate.voters().without(member) };
        if votes && !self.answers_now(member) {
            self.say_hello(member);
            return VoteChange::UnderWay(Waits::Answer(member));
        }
        if let Some(waits) = self.waits_for_releases() {
            return VoteChange::UnderWay(waits);
        }
        if let Some(obstacle) = self.obstacle(member, voters) {
            if let Obstacle::Stranger { to, .. } = obstacle {
                // Its word that it knows by now may be lost.
                self.say_hello(to);
                if self.places().get(member).is_some() {
                    return VoteChange::UnderWay(Waits::Commit);
                }
            }
            // Who follows a new leader may not have said so yet.
            let is_new = matches!(&self.role, Role::Leader(leader) if self.now < leader.since + self.config.step_down_ns);
            // And who is gone counts as there, once this change has begun a view.
            let may_be_gone = self.view >= CHANGEABLE && matches!(obstacle, Obstacle::Stranger { .. });
            let is_passing = is_new && (may_be_gone || matches!(obstacle, Obstacle::Quorum { .. }));
            return if is_passing {
                VoteChange::UnderWay(Waits::Others)
            } else {
                VoteChange::Refused(obstacle)
            };
        }
        // The first change starts a view that rules out a rollback, so a change that will be refused must not get that far.
        let starts_view = !only_tries && self.view < CHANGEABLE && self.handover.is_none();
        if starts_view
            && self.commit > OpNumber(0)
            && let Err(status) = self.check_progress(member, voters, false)
        {
            return status;
        }
        if !only_tries && let Some(waits) = self.waits_for(member, votes, is_committed) {
            return VoteChange::UnderWay(waits);
        }
        if let Err(status) = self.check_progress(member, voters, votes && !only_tries) {
            return status;
        }
        if only_tries {
            return VoteChange::Possible;
        }
        if member == self.config.me && !votes {
            self.leave_when_drained();
            return VoteChange::UnderWay(Waits::Successor(member));
        }
        self.order_voters(voters);
        VoteChange::UnderWay(Waits::Commit)
    }

    /// M3: succeeds once quorums of the current voters and of `voters` have acknowledged a probe. A learner that is to become a voter
    /// never causes a refusal, because it may still be catching up. With `awaits_member` it is waited for.
    fn check_progress(
        &mut self,
        member: ReplicaId,
        voters: ReplicaSet,
        awaits_member: bool,
    ) -> Result<(), VoteChange> {
        let Probed { confirmed, timed_out } = self.poll_probe(Purpose::Vote(member));
        let counted = if voters.contains(member) { confirmed.with(member) } else { confirmed };
        match self.missing_quorum(voters, counted) {
            Some(obstacle) if timed_out => Err(VoteChange::Refused(obstacle)),
            None if !awaits_member || confirmed.contains(member) => {
                self.close_probe(Purpose::Vote(member));
                Ok(())
            }
            _ => Err(VoteChange::UnderWay(Waits::RollCall)),
        }
    }

    /// The error if `healthy` lacks a quorum of `voters` or of the current voters.
    fn missing_quorum(&self, voters: ReplicaSet, healthy: ReplicaSet) -> Option<Obstacle> {
        [voters, self.electorate().voters()].into_iter().find_map(|voters| {
            let (there, size) = (voters.intersection(healthy).len(), voters.len());
            let quorum = Electorate::new(OpNumber(0), voters).quorum();
            (there < quorum).then_some(Obstacle::Quorum { there, size, quorum })
        })
    }

    fn obstacle(&self, member: ReplicaId, voters: ReplicaSet) -> Option<Obstacle> {
        if voters.is_empty() {
            return Some(Obstacle::Last(member));
        }
        let is_stranger = |to: &ReplicaId| {
            voters.contains(member) && usize::from(self.changeable.last(*to)) <= member.index()
        };
        if let Some(to) =
            self.config.others().iter().filter(|other| self.answers_now(*other)).find(is_stranger)
        {
            return Some(Obstacle::Stranger { member, to });
        }
        // Those that vote now have to agree, too. Who is to get a vote may be behind: that is waited for.
        let has_all =
            |other: &ReplicaId| self.answers_now(*other) && (*other == member || self.lacks(*other) == 0);
        self.missing_quorum(voters, voters.with(member).iter().filter(has_all).collect())
    }

    /// M5: all that are there know of changes.
    pub(super) fn waits_for_releases(&mut self) -> Option<Waits> {
        let is_old = |other: &ReplicaId| self.answers_now(*other) && !self.knows_of_changes(*other);
        let old = self.config.others().iter().find(is_old)?;
        self.say_hello(old);
        Some(Waits::Release(old))
    }

    /// Parts of a command stay together.
    pub(super) fn waits_for_parts(&self) -> Option<Waits> {
        matches!(&self.role, Role::Leader(leader) if leader.batcher.next_holds_part()).then_some(Waits::Other)
    }

    /// Makes the next step towards a view in which members can change, unless this is one.
    pub(super) fn waits_for_view(&mut self) -> Option<Waits> {
        let Role::Leader(leader) = &self.role else { return Some(Waits::View) };
        // M2: what was inherited is committed by an op of this view.
        let is_settled = self.commit > leader.start.length;
        if self.handover.is_some() {
            return Some(Waits::View);
        }
        if self.view < CHANGEABLE {
            self.leave_when_drained();
            return Some(Waits::View);
        }
        if !is_settled {
            if self.log.last_op() == leader.start.length && leader.batcher.queued_ops() == 0 {
                self.prepare_barrier();
            }
            return Some(Waits::View);
        }
        None
    }

    /// What has to be first. Some of it begins here.
    fn waits_for(&mut self, member: ReplicaId, votes: bool, is_committed: bool) -> Option<Waits> {
        let (None, Role::Leader(leader)) = (self.waits_for_view(), &self.role) else {
            return Some(Waits::View);
        };
        if !is_committed {
            return Some(Waits::Other);
        }
        let ops = self.lacks(member);
        if votes && ops > 0 && leader.rounds.is_empty() && leader.batcher.queued_ops() == 0 {
            // What came by a snapshot is acknowledged with the next op.
            self.prepare_barrier();
        }
        if votes && ops > 0 { Some(Waits::Log { member, ops }) } else { self.waits_for_parts() }
    }

    /// Whether a member has said, in the life in which it was met last, that it knows of changes.
    pub(super) fn knows_of_changes(&self, member: ReplicaId) -> bool {
        self.changeable.in_life(member, self.formation.incarnation(member)).is_some()
    }

    /// Whether this leader heard a member lately.
    pub(super) fn answers_now(&self, member: ReplicaId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let lately = self.now.saturating_sub(self.config.step_down_ns);
        member == self.config.me
            || self.formation.incarnation(member).is_some() && leader.contact.heard_at(member) >= lately
    }

    /// Committed ops that a member lacks. Some may be on their way to one that follows.
    fn lacks(&self, member: ReplicaId) -> u64 {
        let Role::Leader(leader) = &self.role else { return 0 };
        if member == self.config.me || self.commit <= leader.start.length {
            return 0;
        }
        let acked = leader.resender.acked_by(member);
        let on_their_way = if acked > leader.start.length { self.config.window_ops / 2 } else { 0 };
        self.commit.0.saturating_sub(acked.0 + on_their_way)
    }

    /// M1: from this op on these vote.
    fn order_voters(&mut self, voters: ReplicaSet) {
        self.order_own(&voters.mask().to_le_bytes());
        // L12: what a lease rests on were acks of others.
        self.lose_lease();
    }

    /// An op of no client, in a batch of its own.
    pub(super) fn order_own(&mut self, command: &[u8]) {
        let time_ms = self.group_time_ms();
        let mut payload = BytesMut::new();
        batch::encode_header(time_ms, &mut payload);
        BatchEntry::whole(0, 0, command).encode(&mut payload);
        self.order(1, self.now, payload.freeze());
    }
}

/// The first view in which voters can change that a member leads.
pub(super) fn first_changeable(leader: ReplicaId) -> View {
    View(CHANGEABLE.0 + u64::from(leader.0))
}
