//! Run-time changes by the operator and the driver: settings, membership and leadership.
//!
//! In a leadership transfer, the leader holds new requests, commits what is in flight, and leaves for a view whose leader has all of
//! it. To the others that is an ordinary view change without a timeout.

use std::net::SocketAddr;

use bytes::BytesMut;
use electrode::abi::MEMBERS_MAX;
use electrode::types::{OpNumber, ReplicaId, View};

use super::membership::{Blocked, Change, Planner};
use super::plant::Plant;
use super::sessions::Caller;
use super::{ChangeProgress, Replica, ReplicaConfig, Role, ViewChangeReason, WaitReason};
use crate::machine::StateMachine;
use crate::wire::batch::{self, BatchEntry};
use crate::wire::compat;
use crate::wire::info::Version;
use crate::wire::recovery::Step;

/// Settings.
impl<M: StateMachine> Replica<M> {
    /// Sets the time of day, before each burst of inputs. Only expiry depends on it.
    pub fn set_wall_clock(&mut self, unix_ms: u64) {
        self.ctx.wall_clock_ms = unix_ms;
    }

    /// Changes timeouts and batching.
    pub fn update_config(&mut self, change: impl FnOnce(&mut ReplicaConfig)) {
        change(&mut self.ctx.config);
        self.pipeline.batcher.set_batching(self.ctx.config.batching);
    }

    /// Sets the largest state that this member can hold. The default is no limit.
    pub fn set_state_bytes_max(&mut self, state_bytes: u64) {
        self.peers[self.ctx.config.me].set_state_bytes_max(state_bytes);
        if self.state.is_follower() {
            // The old limit may block all writes, and without writes the leader prompts no report.
            self.peers.send_info(&mut self.ctx, &self.state, self.state.leader());
        }
    }

    /// Sets the longest payload that fits the path MTU between this member and the others.
    pub fn set_path_payload_bytes(&mut self, payload_bytes: usize) {
        self.peers.set_own_payload_bytes(&mut self.ctx, &self.state, payload_bytes);
        self.update_batch_limit();
    }

    pub(super) fn update_batch_limit(&mut self) {
        self.pipeline.batcher.set_payload_bytes_max(self.peers.batch_bytes_max());
    }

    /// Lets the network device pace snapshots, at [`Self::transfer_bytes_per_s`].
    pub(crate) fn set_device_pacing(&mut self, device_paces: bool) {
        self.donor.set_device_paces(device_paces);
    }

    /// Sets the oldest protocol version that can run with the group's configuration.
    pub(crate) fn require_version(&mut self, version: Version) {
        self.handshake.require_version(version);
    }

    /// Replaces the random secret of address validation, so that a simulation is deterministic.
    #[cfg(any(test, feature = "simulation"))]
    pub fn seed_address_validation(&mut self, seed: u64) {
        self.sessions.seed_address_validation(seed);
    }
}

/// Membership.
impl<M: StateMachine> Replica<M> {
    /// Adds a member with the next ID. Only the log can make it a voter (M1).
    ///
    /// # Panics
    /// If there are [`MEMBERS_MAX`] already.
    pub fn add_member(&mut self, now: u64) {
        assert!(self.ctx.config.member_count() < MEMBERS_MAX, "too many members");
        self.ctx.advance(now);
        let others = self.peers.others();
        self.ctx.config.observers += 1;
        self.peers.add(&self.ctx);
        self.handshake.schedule_hello(&self.ctx, 0);
        self.update_batch_limit();
        // The leader promotes a member only when the others know it.
        others.iter().for_each(|to| self.peers.send_info(&mut self.ctx, &self.state, to));
    }

    /// Whether a membership request must be ignored (M10).
    pub(crate) fn is_request_outdated(
        &mut self,
        nonce: u64,
        seen: Option<(u32, OpNumber)>,
        step: Step,
    ) -> bool {
        self.membership.requests.is_outdated(&self.ctx, &self.state, (nonce, step), seen)
    }

    /// Takes the next step to promote or demote a member.
    pub fn change_vote(&mut self, now: u64, member: ReplicaId, votes: bool, dry_run: bool) -> ChangeProgress {
        self.change(now, dry_run, |planner| planner.set_vote(member, votes))
    }

    /// Takes the next step to move a member, or to add one with the next ID.
    pub fn change_address(
        &mut self,
        now: u64,
        member: ReplicaId,
        from: Option<SocketAddr>,
        to: SocketAddr,
        dry_run: bool,
    ) -> ChangeProgress {
        self.change(now, dry_run, |planner| planner.set_address(member, from, to))
    }

    /// Takes the next step to remove a member for good. `address` is where it is now.
    pub(crate) fn remove_member(
        &mut self,
        now: u64,
        member: ReplicaId,
        address: Option<SocketAddr>,
        dry_run: bool,
    ) -> ChangeProgress {
        self.change(now, dry_run, |planner| planner.remove(member, address))
    }

    /// Takes the next step to move the group to the latest protocol version.
    pub(crate) fn upgrade_protocol(&mut self, now: u64, dry_run: bool) -> ChangeProgress {
        self.change(now, dry_run, |planner| planner.upgrade())
    }

    fn change(
        &mut self,
        now: u64,
        dry_run: bool,
        plan: impl FnOnce(Planner<'_>) -> Result<Change, Blocked>,
    ) -> ChangeProgress {
        let Self { membership, ctx, state, peers, pipeline, .. } = self;
        ctx.advance(now);
        if !state.is_leader() {
            return ChangeProgress::NotLeader;
        }
        let (inherited, is_transferring) =
            (self.leader.view_start(state).length, self.leadership_transfer.is_some());
        match plan(Planner { membership, ctx, state, peers, pipeline, inherited, is_transferring, dry_run }) {
            Ok(Change::Version) => peers.upgrade(ctx, state),
            Ok(Change::Address(entry)) => self.prepare_internal(&entry.bytes()),
            Ok(Change::Voters(voters)) => {
                self.prepare_internal(&voters.mask().to_le_bytes());
                // The lease depends on a quorum of the old voters (L12).
                self.lose_lease();
            }
            Err(Blocked::Status(status)) => return status,
            Err(Blocked::Transfer(reason)) => {
                self.start_internal_transfer();
                return ChangeProgress::UnderWay(reason);
            }
        }
        ChangeProgress::UnderWay(WaitReason::Commit)
    }

    /// Sends an op without a client, in a batch of its own.
    fn prepare_internal(&mut self, command: &[u8]) {
        let mut payload = BytesMut::new();
        batch::encode_header(self.cluster_time_ms(), &mut payload);
        BatchEntry::whole(0, 0, command).encode(&mut payload);
        self.prepare(1, self.ctx.now, payload.freeze());
    }

    /// Gives the members of an idle group an op to acknowledge. An empty log stays empty, because its members may stop freely.
    pub(crate) fn probe_if_idle(&mut self) {
        let is_idle = self.state.commit() == self.state.last_op() && self.state.commit() > OpNumber(0);
        if is_idle && self.state.is_leader() && self.leadership_transfer.is_none() {
            self.pipeline.ensure_next_op(&mut self.ctx, &self.state);
        }
    }
}

#[derive(Debug)]
pub struct LeadershipTransfer {
    /// The leader stops waiting for ops in flight at this time.
    leave_at: u64,
    /// The replica started it, so the driver does not poll it.
    is_internal: bool,
    held: Vec<Caller>,
}

/// Leadership transfer.
impl<M: StateMachine> Replica<M> {
    /// Takes the next step of a leadership transfer. Returns true once there is nothing to wait for, which is at once if this replica
    /// does not lead or nobody can take over.
    pub fn transfer_leadership(&mut self, now: u64) -> bool {
        self.ctx.advance(now);
        if !matches!(self.state.role(), Role::Freezing | Role::ViewChange) {
            let successor = self.successor_view(None);
            if successor.is_some() && !self.ctx.planted(Plant::V2) {
                // Once the probe commits, only members that acknowledged it qualify as the successor.
                self.probe_if_idle();
            }
            self.transfer_to(successor, false);
        }
        self.leadership_transfer.is_none()
    }

    /// Transfers leadership to `to`, or to any voter, and holds back requests while it catches up. Call this while this replica leads,
    /// until it returns true: then the successor did not catch up in time, and the transfer is cancelled.
    pub(crate) fn transfer_leadership_to(&mut self, now: u64, to: Option<ReplicaId>) -> bool {
        self.ctx.advance(now);
        self.probe_if_idle();
        let (is_overdue, successor) = (self.begin_transfer(false), self.successor_view(to));
        if is_overdue || successor.is_some() {
            self.transfer_to(successor, false);
        }
        self.leadership_transfer.is_none()
    }

    /// Starts a transfer unless one is under way. Returns whether its time is up.
    fn begin_transfer(&mut self, is_internal: bool) -> bool {
        let new = LeadershipTransfer {
            leave_at: self.ctx.now + self.ctx.config.leader_timeout_ns / 2,
            is_internal,
            held: Vec::new(),
        };
        self.ctx.now >= self.leadership_transfer.get_or_insert(new).leave_at
    }

    /// Moves to the first view in which voters can change, which this replica also leads. From then on, hands over to another voter.
    pub(super) fn start_internal_transfer(&mut self) {
        if self.leadership_transfer.as_ref().is_none_or(|transfer| transfer.is_internal) {
            let own = (!self.state.view_version().has_dynamic_voters())
                .then(|| compat::first_reconfigurable_view(self.ctx.config.me));
            self.transfer_to(own.or_else(|| self.successor_view(None)), true);
        }
    }

    /// Leaves for `view` once nothing is in flight. Without a view, cancels the transfer.
    fn transfer_to(&mut self, view: Option<View>, is_internal: bool) {
        let Some(view) = view else { return self.end_transfer() };
        let is_drained = !self.has_reads()
            && self.executor.queued_reads() == 0
            && !self.pipeline.has_queued()
            && self.state.applied() == self.state.last_op();
        if self.begin_transfer(is_internal) || is_drained {
            self.leave_for(view, ViewChangeReason::Handover);
        }
    }

    /// The next view whose leader is a responsive voter that holds every committed op, preferably one without a backlog.
    pub(super) fn successor_view(&self, only: Option<ReplicaId>) -> Option<View> {
        let Self { ctx, state, .. } = self;
        let views = state.later_views().filter(|view| {
            let activity = &self.peers[state.leader_of(*view)].activity;
            state.is_leader()
                && only.is_none_or(|only| only == state.leader_of(*view))
                && state.voters().has(state.leader_of(*view))
                && activity.progress.holds(state.commit())
                && ctx.is_within(activity.heard_at, ctx.config.step_down_ns)
        });
        views.min_by_key(|view| self.peers[state.leader_of(*view)].is_backlogged(ctx))
    }

    /// During a transfer, defers the reply until the next leader is known.
    pub(super) fn hold_for_successor(&mut self, caller: Caller) -> bool {
        let held = self.leadership_transfer.as_mut().map(|transfer| &mut transfer.held);
        held.filter(|held| held.len() < self.ctx.config.window_ops as usize)
            .map(|held| held.push(caller))
            .is_some()
    }

    /// A redirect makes the held clients retry at once, even if this replica still leads.
    pub(super) fn end_transfer(&mut self) {
        for caller in self.leadership_transfer.take().into_iter().flat_map(|transfer| transfer.held) {
            if self.state.is_normal() {
                caller.redirect(&mut self.ctx, &self.state)
            } else {
                self.reject_for_now(caller)
            }
        }
    }
}
