//! Online membership changes (M2, M3, M7 to M9).
//!
//! The operator repeats a request until it is done. Each time, the [`Planner`] decides the leader's next step
//! or reports what it waits for.
//!
//! Before the leader relies on a member, that member must acknowledge a probe. The probe is the next op in
//! the log, or a no-op (barrier) if no client is writing. Heartbeats and earlier acks are not enough, because
//! a member that is recovering or whose disk has stalled still responds.

mod requests;
mod status;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use electrode::MEMBERS_MAX;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

use super::context::{Context, NEVER};
use super::peers::Peers;
use super::pipeline::Pipeline;
use super::plant::PlantedBug;
use super::state::State;
use crate::wire::address::MemberAddress;
use crate::wire::info::Version;
use crate::wire::peer::PeerMessage;
pub(crate) use requests::is_outdated;
pub(crate) use status::{ChangeProgress, ChangeRejection, WaitReason};

/// The change that a probe is for.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ProbePurpose {
    Vote(ReplicaId),
    Move(ReplicaId),
}

#[derive(Debug, Default)]
pub(crate) struct Membership {
    role_since: u64,
    /// The op number and deadline of each pending probe.
    probes: BTreeMap<ProbePurpose, (OpNumber, u64)>,
    /// The view and op of the last address change that this replica appended as leader.
    last_address_change: (View, OpNumber),
    gossip_at: u64,
    /// A change is about to be ordered until this time, or was ordered as this op (D22).
    syncs_until: (u64, OpNumber),
}

impl Membership {
    /// Discards pending probes after a role change.
    pub(crate) fn reset(&mut self, now: u64) {
        self.role_since = now;
        self.probes.clear();
        self.syncs_until = Default::default();
    }

    /// Records that this leader has ordered a change as `op`.
    pub(crate) fn on_ordered(&mut self, op: OpNumber) {
        self.syncs_until = (0, op);
    }

    /// Whether a leader in `process` mode commits only synced ops, because of a change (D22).
    pub(crate) fn commits_after_sync(&self, ctx: &Context, state: &State) -> bool {
        let (time, op) = self.syncs_until;
        (ctx.now < time || state.commit() < op)
            && state.syncs_in_background()
            && !ctx.planted(PlantedBug::ChangeCommitsBeforeSync)
    }

    pub(crate) fn deadline(&self, state: &State) -> u64 {
        if state.meta().addresses.is_empty() { NEVER } else { self.gossip_at }
    }

    /// Periodically broadcasts a checksum of the member addresses (`AddressDigest`). A member that missed an address
    /// change may no longer hear the leader, and learns the change this way.
    pub(crate) fn tick(&mut self, ctx: &mut Context, state: &State) {
        if ctx.now >= self.deadline(state) {
            self.gossip_at = ctx.now + ctx.config.hello_max_ns;
            ctx.broadcast(&PeerMessage::AddressDigest { sum: state.meta().addresses.sum() });
        }
    }

    /// Handles a peer's address checksum. If it differs from ours, sends the peer each known address (`Address`).
    pub(crate) fn on_gossip(ctx: &mut Context, state: &State, from: ReplicaId, their_checksum: u64) {
        let addresses = &state.meta().addresses;
        if their_checksum != addresses.sum() {
            addresses.iter().for_each(|entry| ctx.send(from, PeerMessage::Address(*entry)));
        }
        if their_checksum > addresses.sum() {
            ctx.send(from, PeerMessage::AddressDigest { sum: addresses.sum() });
        }
    }
}

/// The leader's next step.
pub(crate) enum Change {
    Voters(ReplicaSet),
    Address(MemberAddress),
    Version,
}

/// The reason why the leader cannot append the change now.
pub(crate) enum Blocked {
    Status(ChangeProgress),
    /// The leader has to start a leadership transfer first.
    Transfer(WaitReason),
}

type Plan<T = Change> = Result<T, Blocked>;

fn report<T>(status: ChangeProgress) -> Plan<T> {
    Err(Blocked::Status(status))
}

fn wait_if(condition: bool, reason: WaitReason) -> Plan<()> {
    if condition { report(ChangeProgress::UnderWay(reason)) } else { Ok(()) }
}

fn refuse_if(condition: bool, reason: ChangeRejection) -> Plan<()> {
    if condition { report(ChangeProgress::Refused(reason)) } else { Ok(()) }
}

/// Plans one step of a change at the leader.
pub(crate) struct Planner<'a> {
    pub membership: &'a mut Membership,
    pub ctx: &'a mut Context,
    pub state: &'a State,
    pub peers: &'a Peers,
    pub pipeline: &'a mut Pipeline,
    /// The length of the log with which the view started.
    pub inherited_op: OpNumber,
    pub is_transferring: bool,
    pub dry_run: bool,
}

impl Planner<'_> {
    /// Promotes a learner or demotes a voter.
    pub(crate) fn set_vote(mut self, member: ReplicaId, is_voter: bool) -> Plan {
        refuse_if(!self.peers.contains(member), ChangeRejection::Unknown(member))?;
        if is_voter {
            self.require_not_removed(member)?;
        }
        let current = self.state.voters();
        let is_pending = current.since > self.state.applied();
        if current.has(member) == is_voter {
            return wait_if(is_pending, WaitReason::Commit).and(report(ChangeProgress::Done));
        }
        if is_voter && !self.responsive().contains(member) {
            self.ctx.send_hello(member);
            // Wait for the member to respond.
            return report(ChangeProgress::UnderWay(WaitReason::Answer(member)));
        }
        let voters = if is_voter { current.voters().with(member) } else { current.voters().without(member) };
        self.require_support()?;
        self.require_feasible(member, voters)?;
        if self.dry_run {
            return self.require_progress(member, voters, false).and(report(ChangeProgress::Possible));
        }
        // The first voter change moves the group to a view that rules out a downgrade to an older release.
        // Check beforehand that the change will not be rejected.
        if !self.state.view_version().has_dynamic_voters()
            && !self.is_transferring
            && self.state.commit() > OpNumber(0)
        {
            self.require_progress(member, voters, false)?;
        }
        self.require_settled_view()?;
        wait_if(is_pending, WaitReason::Other)?;
        let ops = if is_voter { self.lag(member) } else { 0 };
        if ops > 0 && self.pipeline.is_idle() {
            // A follower that has installed a snapshot reports its progress only when it acknowledges the next op, so send one.
            self.pipeline.push_barrier(self.ctx);
        }
        wait_if(ops > 0, WaitReason::Log { member, ops })?;
        self.require_synced_commits()?;
        self.require_command_boundary()?;
        self.require_progress(member, voters, is_voter)?;
        if member == self.ctx.config.me {
            Err(Blocked::Transfer(WaitReason::Successor(member)))
        } else {
            Ok(Change::Voters(voters))
        }
    }

    /// Changes a member's address, or adds a learner with the next free ID.
    pub(crate) fn set_address(mut self, member: ReplicaId, from: Option<SocketAddr>, to: SocketAddr) -> Plan {
        let (next, addresses) = (self.ctx.config.member_count(), &self.state.meta().addresses);
        refuse_if(member.index() > next.min(MEMBERS_MAX - 1), ChangeRejection::NotNext { member, next })?;
        self.require_not_removed(member)?;
        let has_moved =
            |entry: &MemberAddress| entry.address == to && from.is_none_or(|from| entry.overrules(from));
        if addresses.get(member).map_or(self.ctx.config.votes(member) && from == Some(to), has_moved) {
            return report(ChangeProgress::Done);
        }
        let is_running = from.is_some_and(|from| from != to) && self.responsive().contains(member);
        if is_running {
            self.require_quorum_without(member)?;
        }
        self.require_support()?;
        if self.dry_run {
            self.membership.probes.remove(&ProbePurpose::Move(member));
            return report(ChangeProgress::Possible);
        }
        wait_if(is_running, WaitReason::Stop(member))?;
        self.append_address_change(addresses.next(member, self.state.last_op().next(), from, to))
    }

    /// Removes a member permanently. A voter is demoted first, and keeps receiving messages until the
    /// demotion has committed (M9).
    pub(crate) fn remove(mut self, member: ReplicaId, address: Option<SocketAddr>) -> Plan {
        let next = self.ctx.config.member_count();
        let Some(address) = address else {
            return report(ChangeProgress::Refused(ChangeRejection::NotNext { member, next }));
        };
        refuse_if(
            self.state.version() < Version::REMOVAL,
            ChangeRejection::OldVersion(self.state.version().0),
        )?;
        let voters = self.state.voters();
        if (voters.has(member) || voters.since > self.state.applied())
            && !self.ctx.planted(PlantedBug::VoterRemovedWithoutDemotion)
        {
            return self.set_vote(member, false);
        }
        if self.ctx.removed.contains(member) {
            return report(ChangeProgress::Done);
        }
        self.require_not_removed(member)?;
        if self.dry_run {
            return report(ChangeProgress::Possible);
        }
        let entry =
            self.state.meta().addresses.next(member, self.state.last_op().next(), Some(address), address);
        self.append_address_change(entry.into_tombstone())
    }

    /// Moves the group to the latest protocol version (M8). Learners that are down are not waited for, so that they can be removed.
    pub(crate) fn upgrade(mut self) -> Plan {
        let (me, voters) = (self.ctx.config.me, self.state.voters());
        if self.state.version() < Version::LATEST {
            self.require_version(
                self.responsive().iter().chain(voters.voters().iter()).collect(),
                Version::LATEST,
            )?;
            return if self.dry_run { report(ChangeProgress::Possible) } else { Ok(Change::Version) };
        }
        let pending = self.peers.matching(|peer| !peer.runs(Version::LATEST)).without(me);
        pending.iter().for_each(|member| self.ctx.send_hello(member));
        wait_if(!voters.is_quorum(voters.voters().difference(pending)), WaitReason::Commit)
            .and(report(ChangeProgress::Done))
    }

    /// Rejects the change if `member` was removed. Waits while an address change is in flight, because
    /// removals are logged as address changes.
    fn require_not_removed(&self, member: ReplicaId) -> Plan<()> {
        refuse_if(self.ctx.removed.contains(member), ChangeRejection::Removed(member))?;
        wait_if(
            self.membership.last_address_change > (self.state.view(), self.state.applied()),
            WaitReason::Commit,
        )
    }

    fn append_address_change(&mut self, entry: MemberAddress) -> Plan {
        self.require_settled_view()?;
        self.require_synced_commits()?;
        self.require_command_boundary()?;
        self.membership.last_address_change = (self.state.view(), entry.since);
        Ok(Change::Address(entry))
    }

    fn responsive(&self) -> ReplicaSet {
        self.peers.responsive(self.ctx)
    }

    /// Waits until every responsive member supports membership changes (M5).
    fn require_support(&mut self) -> Plan<()> {
        self.require_version(self.responsive(), self.state.version().max(Version::RECONFIGURATION))
    }

    fn require_version(&mut self, members: ReplicaSet, version: Version) -> Plan<()> {
        let mut others = members.without(self.ctx.config.me).iter();
        let Some(old) = others.find(|other| !self.peers[*other].supports(version)) else { return Ok(()) };
        self.ctx.send_hello(old);
        report(ChangeProgress::UnderWay(if self.peers[old].is_admitted() {
            // The member has not reported that its release supports `version`.
            WaitReason::Release(old)
        } else {
            WaitReason::Answer(old)
        }))
    }

    fn require_feasible(&mut self, member: ReplicaId, voters: ReplicaSet) -> Plan<()> {
        refuse_if(voters.is_empty(), ChangeRejection::Last(member))?;
        // A new leader has not heard from its followers yet, and assumes that all members are responsive.
        let is_new = self.ctx.now < self.membership.role_since + self.ctx.config.step_down_ns;
        let mut others = self.responsive().without(self.ctx.config.me).iter();
        if let Some(to) = others.find(|other| voters.contains(member) && !self.peers[*other].knows(member)) {
            self.ctx.send_hello(to);
            wait_if(self.state.meta().addresses.get(member).is_some(), WaitReason::Commit)?;
            wait_if(is_new && self.state.view_version().has_dynamic_voters(), WaitReason::Others)?;
            // Replica `to` does not have `member` in its configuration.
            return report(ChangeProgress::Refused(ChangeRejection::Stranger { member, to }));
        }
        let healthy = self.responsive().iter().filter(|other| *other == member || self.lag(*other) == 0);
        let Some(rejection) = self.missing_quorum(voters, healthy.collect()) else { return Ok(()) };
        wait_if(is_new, WaitReason::Others).and(report(ChangeProgress::Refused(rejection)))
    }

    /// Returns a rejection if `healthy` lacks a quorum of the new `voters` or of the current voters.
    fn missing_quorum(&self, voters: ReplicaSet, healthy: ReplicaSet) -> Option<ChangeRejection> {
        [voters, self.state.voters().voters()].into_iter().find_map(|voters| {
            let (healthy_voters, size, quorum) =
                (voters.intersection(healthy).len(), voters.len(), voters.len() / 2 + 1);
            (healthy_voters < quorum).then_some(ChangeRejection::Quorum {
                // `there` is the number of healthy voters.
                there: healthy_voters,
                size,
                quorum,
            })
        })
    }

    /// Waits until quorums of the old and the new voters have acknowledged a probe (M3), and rejects the
    /// change on timeout. A learner that is being promoted never causes a rejection, because it may still be
    /// catching up. If `awaits_member` is true, also waits for the ack of `member`.
    fn require_progress(&mut self, member: ReplicaId, voters: ReplicaSet, awaits_member: bool) -> Plan<()> {
        let (confirmed, timed_out) = self.poll_probe(ProbePurpose::Vote(member));
        let rejection = self
            .missing_quorum(voters, if voters.contains(member) { confirmed.with(member) } else { confirmed });
        rejection.map_or(Ok(()), |rejection| refuse_if(timed_out, rejection))?;
        wait_if(rejection.is_some() || (awaits_member && !confirmed.contains(member)), WaitReason::Probing)?;
        self.membership.probes.remove(&ProbePurpose::Vote(member));
        Ok(())
    }

    fn require_quorum_without(&mut self, member: ReplicaId) -> Plan<()> {
        let voters = self.state.voters();
        refuse_if(!voters.is_quorum(self.responsive().without(member)), ChangeRejection::Needed(member))?;
        let (confirmed, timed_out) = self.poll_probe(ProbePurpose::Move(member));
        if !voters.is_quorum(confirmed.without(member)) {
            return refuse_if(timed_out, ChangeRejection::Needed(member))
                .and(wait_if(true, WaitReason::Probing));
        }
        // The probe stays valid while the operator stops the member.
        let deadline = self.ctx.now + self.ctx.config.step_down_ns;
        self.membership.probes.entry(ProbePurpose::Move(member)).and_modify(|probe| probe.1 = deadline);
        Ok(())
    }

    /// Starts a probe unless one is pending. Returns the members that have acknowledged it, and whether it
    /// has timed out. A probe that has timed out is removed.
    fn poll_probe(&mut self, purpose: ProbePurpose) -> (ReplicaSet, bool) {
        let (now, timeout, probes) =
            (self.ctx.now, self.ctx.config.step_down_ns, &mut self.membership.probes);
        // Drop probes that timed out long ago. The operator has stopped repeating their requests.
        probes.retain(|_, (_, deadline)| now < *deadline + timeout);
        let (op, deadline) = *probes.entry(purpose).or_insert((self.state.last_op().next(), now + timeout));
        if op > self.state.last_op() {
            self.pipeline.ensure_next_op(self.ctx, self.state);
        }
        if now >= deadline {
            probes.remove(&purpose);
        }
        let has_acked = |member: &ReplicaId| {
            self.peers.confirmed(self.state, *member) >= op
                || self.ctx.planted(PlantedBug::ChangeCountsStalledVoters)
        };
        (self.responsive().iter().filter(has_acked).collect(), now >= deadline)
    }

    /// Waits until the current view supports membership changes and an op from this view has been applied (M2).
    fn require_settled_view(&mut self) -> Plan<()> {
        wait_if(self.is_transferring, WaitReason::View)?;
        if !self.state.view_version().has_dynamic_voters() {
            return Err(Blocked::Transfer(WaitReason::View));
        }
        if self.state.last_op() == self.inherited_op && !self.pipeline.has_queued() {
            self.pipeline.push_barrier(self.ctx);
        }
        wait_if(self.state.applied() <= self.inherited_op, WaitReason::View)
    }

    /// Makes commits wait for their syncs, and waits until the earlier commits are synced too (D22).
    fn require_synced_commits(&mut self) -> Plan<()> {
        let Self { membership, ctx, state, peers, .. } = self;
        membership.syncs_until.0 = ctx.now + ctx.config.step_down_ns;
        wait_if(
            membership.commits_after_sync(ctx, state) && peers.quorum_synced(state) < state.commit(),
            WaitReason::Commit,
        )
    }

    /// Waits while only a part of a fragmented command has been sent, because its fragments must stay adjacent in the log.
    fn require_command_boundary(&mut self) -> Plan<()> {
        wait_if(!self.pipeline.poll_command_boundary(self.ctx), WaitReason::Other)
    }

    /// Returns the number of committed ops that a member lacks, not counting those that may be in transit.
    fn lag(&self, member: ReplicaId) -> u64 {
        let (acked, commit) = (self.peers.acked(member), self.state.commit());
        let in_transit = if acked > self.inherited_op { self.ctx.config.window_ops / 2 } else { 0 };
        if member == self.ctx.config.me || commit <= self.inherited_op {
            0
        } else {
            commit.0.saturating_sub(acked.0 + in_transit)
        }
    }
}
