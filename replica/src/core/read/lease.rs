//! Leader leases (L12): the leader reads its applied state while no other replica can lead.
//!
//! ```text
//!  leader     sends an op ---------------- acks of a quorum ------> serves reads ------|
//!                   \                      /
//!  followers         `--> a grant begins ------------------------- no vote for another view -----|
//! ```
//!
//! The lease counts from the op's first transmission, so it ends before the grants. A quorum of votes for another view includes a
//! follower that is bound by its grant, or the leader itself.
//!
//! Only a leader with `read_leases` uses a lease. Every member grants one, because the setting can differ between members.

use electrode::types::{OpNumber, ReplicaId, View};

use crate::core::context::Context;
use crate::core::peers::{Peer, Peers};
use crate::core::plant::PlantedBug;
use crate::core::state::{Role, State};

/// The margin for clock drift: a lease is shorter than its grants by the grant's duration divided by this.
///
/// NTP daemons slew CLOCK_MONOTONIC: chrony by up to 1/12 by default, and the kernel's tick adjustment allows 1/10. If the leader's
/// clock is slow by `r` and a follower's is fast by `r`, the lease may last `(1 - r) / (1 + r)` of the grant. 4/5 covers `r` = 1/9.
const DRIFT_MARGIN_DIVISOR: u64 = 5;

/// This replica's promise to its last leader not to vote before a deadline. The grant is dropped when another
/// view starts, because that proves that the old lease has ended.
#[derive(Debug, Default)]
pub(crate) struct LeaseGrant {
    /// The leader's view, if it is known.
    view: Option<View>,
    until: u64,
    /// A view whose leader has left it, so that a grant for it is no longer binding.
    released: Option<View>,
}

impl LeaseGrant {
    /// Returns the grant to assume at startup. The previous incarnation's kernel programs may have renewed a
    /// grant for as long as they ran. A grant's duration is `lease_grant_ns`, and at most `lease_grant_ns_max` on any member.
    pub(crate) fn inherited(ctx: &Context, state: &State) -> Self {
        let view = (!state.meta().needs_recovery()).then_some(state.last_normal_view());
        if view.is_some_and(|view| state.leader_of(view) == ctx.config.me) {
            return Self::default();
        }
        Self {
            view,
            until: ctx.now.max(ctx.config.recover_at_ns) + ctx.config.lease_grant_ns_max,
            released: None,
        }
    }

    /// Sets the grant's expiry when this replica stops following the leader of `view`, which it last heard at `heard_at`.
    pub(crate) fn on_frozen(&mut self, ctx: &Context, view: View, heard_at: u64) {
        self.view = Some(view);
        self.until = if self.released == self.view { 0 } else { heard_at + ctx.config.lease_grant_ns };
    }

    pub(crate) fn until(&self) -> u64 {
        self.until
    }

    pub(crate) fn has_expired(&self, ctx: &Context) -> bool {
        ctx.now >= self.until || ctx.planted(PlantedBug::VoteBeforeGrantExpires)
    }

    /// Records that `member` has left all views before `view`. Returns whether this ends the grant early,
    /// because the grant was made to that member.
    pub(crate) fn release(&mut self, ctx: &Context, state: &State, member: ReplicaId, view: View) -> bool {
        let granted = if matches!(state.role(), Role::Follower | Role::Freezing) {
            Some(state.view())
        } else {
            self.view
        };
        if !granted.is_some_and(|granted| granted < view && state.leader_of(granted) == member) {
            return false;
        }
        self.released = granted;
        let ends = self.view == granted && !self.has_expired(ctx);
        if ends {
            self.until = 0;
        }
        ends
    }
}

#[derive(Debug, Default)]
pub(crate) struct Lease {
    until: u64,
    /// The op that will renew the lease, and when it was first sent.
    renewal: Option<(OpNumber, u64)>,
    renew_at: u64,
    /// Whether a client has read since the last renewal.
    is_used: bool,
}

impl Lease {
    pub(crate) fn until(&self) -> u64 {
        self.until
    }

    pub(crate) fn mark_used(&mut self) {
        self.is_used = true;
    }

    /// Returns whether to send an op now to obtain or renew the lease, so that later reads need not wait.
    pub(crate) fn needs_renewal(&self, now: u64) -> bool {
        self.is_used && self.renewal.is_none() && now >= self.renew_at
    }

    pub(crate) fn on_sent(&mut self, now: u64, op: OpNumber) {
        if self.needs_renewal(now) {
            self.renewal = Some((op, now));
        }
    }

    /// Returns the renewal op and its send time once that op is applied. Only then does the state include
    /// everything that earlier leaders committed (L18).
    pub(crate) fn applied_renewal(&self, ctx: &Context, state: &State) -> Option<(OpNumber, u64)> {
        self.renewal.filter(|(op, _)| {
            *op <= if ctx.planted(PlantedBug::LeaseBeforeInheritedOpsApply) {
                state.commit()
            } else {
                state.applied()
            }
        })
    }

    /// Extends the lease if a quorum of granting voters has acknowledged the renewal.
    pub(crate) fn renew(&mut self, ctx: &Context, state: &State, peers: &Peers) {
        let Some((op, sent_at)) = self.applied_renewal(ctx, state) else { return };
        let longest = ctx.config.lease_grant_ns_max;
        let grant = |peer: &Peer| {
            if peer.activity.progress.holds(op) { peer.lease_grant_ns().min(longest) } else { 0 }
        };
        let grant = peers.quorum_value(state.voters(), grant).unwrap_or(longest);
        if grant > 0 {
            let start = if ctx.planted(PlantedBug::LeaseStartsAtAck) { ctx.now } else { sent_at };
            let length = if ctx.planted(PlantedBug::LeaseWithoutDriftMargin) {
                grant
            } else {
                grant - grant / DRIFT_MARGIN_DIVISOR
            };
            *self = Self {
                until: self.until.max(start + length),
                renew_at: sent_at + length / 2,
                ..Self::default()
            };
        } else if ctx.now >= sent_at + longest {
            // Too many voters are down or grant no leases.
            *self = Self { until: self.until, renew_at: ctx.now + longest, ..Self::default() };
        }
    }
}
