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

use electrode::types::{OpNumber, ReplicaId, View};

use crate::core::context::Context;
use crate::core::peers::{Peer, Peers};
use crate::core::plant::Plant;
use crate::core::state::{Role, State};

/// A lease is shorter than its grants by one part in this many.
///
/// NTP daemons slew CLOCK_MONOTONIC: chrony by up to 1/12 by default, and the kernel's tick adjustment allows 1/10. If the leader's
/// clock is slow by `r` and a follower's is fast by `r`, the lease may last `(1 - r) / (1 + r)` of the grant. 4/5 covers `r` = 1/9.
const DRIFT: u64 = 5;

/// This replica's promise to the last leader that it followed. It ends when another view starts, since no view starts during a lease.
#[derive(Debug, Default)]
pub struct LeaseGrant {
    /// The leader's view, if it is known.
    view: Option<View>,
    until: u64,
    /// A view that its own leader has left.
    released: Option<View>,
}

impl LeaseGrant {
    /// The previous incarnation may have renewed a grant for as long as its kernel programs ran.
    pub fn inherited(ctx: &Context, state: &State) -> Self {
        let view = (!state.meta().needs_recovery()).then_some(state.last_normal_view());
        if view.is_some_and(|view| state.leader_of(view) == ctx.config.me) {
            return Self::default();
        }
        Self { view, until: ctx.now.max(ctx.config.recover_at_ns) + ctx.config.vow_ns_max, released: None }
    }

    /// The replica stops following the leader of `view`, which it last heard at `heard_at`.
    pub fn on_frozen(&mut self, ctx: &Context, view: View, heard_at: u64) {
        self.view = Some(view);
        self.until = if self.released == self.view { 0 } else { heard_at + ctx.config.vow_ns };
    }

    pub fn until(&self) -> u64 {
        self.until
    }

    pub fn has_expired(&self, ctx: &Context) -> bool {
        ctx.now >= self.until || ctx.planted(Plant::P19)
    }

    /// A member has left all views before `view`. Returns whether that ends the grant early.
    pub fn release(&mut self, ctx: &Context, state: &State, member: ReplicaId, view: View) -> bool {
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
pub struct Lease {
    until: u64,
    /// The op that will renew the lease, and when it was first sent.
    renewal: Option<(OpNumber, u64)>,
    renew_at: u64,
    /// A client has read since the last renewal.
    is_used: bool,
}

impl Lease {
    pub fn until(&self) -> u64 {
        self.until
    }

    pub fn mark_used(&mut self) {
        self.is_used = true;
    }

    fn needs_renewal(&self, now: u64) -> bool {
        self.is_used && self.renewal.is_none() && now >= self.renew_at
    }

    /// Whether to send an op now, so that later reads need not wait for one.
    pub(super) fn is_due(&self, now: u64) -> bool {
        self.needs_renewal(now) && now < self.until
    }

    pub fn on_sent(&mut self, now: u64, op: OpNumber) {
        if self.needs_renewal(now) {
            self.renewal = Some((op, now));
        }
    }

    /// The state must include all that earlier leaders committed (L18).
    pub fn applied_renewal(&self, ctx: &Context, state: &State) -> Option<(OpNumber, u64)> {
        self.renewal
            .filter(|(op, _)| *op <= if ctx.planted(Plant::J2) { state.commit() } else { state.applied() })
    }

    /// Extends the lease if a quorum of granting voters has acknowledged the renewal.
    pub fn renew(&mut self, ctx: &Context, state: &State, peers: &Peers) {
        let Some((op, sent_at)) = self.applied_renewal(ctx, state) else { return };
        let longest = ctx.config.vow_ns_max;
        let grant = |peer: &Peer| {
            if peer.activity.progress.holds(op) { peer.lease_grant_ns().min(longest) } else { 0 }
        };
        let grant = peers.quorum_value(state.voters(), grant).unwrap_or(longest);
        if grant > 0 {
            let start = if ctx.planted(Plant::P18) { ctx.now } else { sent_at };
            let length = if ctx.planted(Plant::P26) { grant } else { grant - grant / DRIFT };
            *self = Self {
                until: self.until.max(start + length),
                renew_at: sent_at + length / 2,
                ..Self::default()
            };
        } else if ctx.now >= sent_at + longest {
            // Too many voters are down or grant no leases.
            (self.renewal, self.renew_at) = (None, ctx.now + longest);
        }
    }
}
