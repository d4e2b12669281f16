//! Pre-vote: a view change starts only when a quorum reports that the leader has timed out.
//!
//! A follower that is partitioned or was paused therefore neither ends a working view nor runs ahead in view numbers.

use super::context::Context;
use super::peers::Peers;
use super::state::{Role, State};
use crate::wire::peer::PeerMessage;

#[derive(Debug, Default)]
pub(crate) struct PreVote {
    heard_at: u64,
    timeout_at: u64,
}

impl PreVote {
    pub(crate) fn restart(&mut self, heard_at: u64, timeout_ns: u64) {
        *self = Self { heard_at, timeout_at: heard_at + timeout_ns };
    }

    /// When the leader was last heard, or the replica started to wait for it.
    pub(crate) fn heard_at(&self) -> u64 {
        self.heard_at
    }

    pub(crate) fn deadline(&self) -> u64 {
        self.timeout_at
    }

    pub(crate) fn is_leader_silent(&self, ctx: &Context, state: &State) -> bool {
        match state.role() {
            Role::Follower => ctx.now >= self.heard_at.saturating_add(ctx.config.leader_timeout_ns),
            Role::Forming => ctx.now >= self.heard_at + ctx.config.formation_timeout_ns,
            _ => false,
        }
    }

    /// Handles the election timeout: restarts the timer and, if `may_start_view` is true, broadcasts a pre-vote.
    pub(crate) fn on_timeout(
        &mut self,
        ctx: &mut Context,
        state: &State,
        peers: &mut Peers,
        may_start_view: bool,
    ) {
        self.timeout_at = ctx.now + ctx.config.suspect_ns();
        if may_start_view && state.takes_part_in_elections() {
            peers[ctx.config.me].activity.suspected_at = ctx.now;
            ctx.broadcast(&PeerMessage::PreVote { view: state.view() });
        }
    }

    /// Returns whether a quorum that includes this replica has timed out on the leader.
    pub(crate) fn has_passed(&self, ctx: &Context, state: &State, peers: &Peers) -> bool {
        let voters = state.voters();
        self.is_leader_silent(ctx, state)
            && voters.has(ctx.config.me)
            && !state.is_own_view()
            && voters.is_quorum(peers.suspecting(ctx))
    }
}
