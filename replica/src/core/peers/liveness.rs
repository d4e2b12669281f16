//! Reports once when a member becomes unreachable, and once when it responds again or the leader takes over monitoring it.

use electrode::types::ReplicaId;

use super::{Peer, Peers};
use crate::core::action::Warning;
use crate::core::context::{Context, NEVER};
use crate::core::events::ReplicaEvent;
use crate::core::state::{Role, State};

/// In leader timeouts. It is long enough for a restart.
const TIMEOUT: u64 = 10;

#[derive(Clone, Debug)]
pub(super) struct Liveness {
    heard_at: u64,
    /// When the leader sent the first ping that is still unanswered.
    pinged_at: u64,
    is_unreachable: bool,
}

impl Liveness {
    pub(super) fn new(now: u64) -> Self {
        Self { heard_at: now, pinged_at: NEVER, is_unreachable: false }
    }
}

impl Peer {
    pub fn is_unreachable(&self) -> bool {
        self.liveness.is_unreachable
    }
}

impl Peers {
    /// A message arrived that is not a replay.
    pub fn on_heard(&mut self, ctx: &mut Context, state: &State, from: ReplicaId, incarnation: u32) {
        // The leader also needs to reach the member's process, which only the response to a ping proves. A
        // kernel acknowledges even if its port is closed.
        if !state.is_leader() {
            self.mark_reachable(ctx, from);
        } else if self[from].incarnation() == Some(incarnation) {
            self[from].activity.heard_at = ctx.now;
        }
    }

    pub(super) fn mark_reachable(&mut self, ctx: &mut Context, member: ReplicaId) {
        if self.contains(member)
            && std::mem::replace(&mut self[member].liveness, Liveness::new(ctx.now)).is_unreachable
        {
            ctx.report(ReplicaEvent::Back { member });
        }
    }

    /// `has_donor` says that a recovering replica needs no more responses.
    pub fn check_liveness(
        &mut self,
        ctx: &mut Context,
        state: &State,
        leader_heard_at: u64,
        has_donor: bool,
    ) {
        let (now, timeout) = (ctx.now, TIMEOUT * ctx.config.leader_timeout_ns);
        if now < self.check_liveness_at {
            return;
        }
        self.check_liveness_at = now + timeout / 8;
        let has_met_all = self.unseen_initial_voters(ctx).is_empty();
        for member in self.others().iter() {
            // Learners talk only to the leader.
            let is_expected = match state.role() {
                Role::Forming => state.may_be_voter(member) && (has_met_all || !self[member].is_admitted()),
                Role::Leader => true,
                Role::Follower => member == state.leader(),
                Role::ViewChange => state.may_be_voter(member),
                Role::Recovering => state.may_be_voter(member) && !has_donor,
                Role::Freezing | Role::Stopped => false,
            };
            let peer = &mut self[member].liveness;
            if !is_expected {
                if state.is_follower() && std::mem::take(&mut peer.is_unreachable) {
                    ctx.report(ReplicaEvent::LeftToLeader { member, leader: state.leader() });
                }
                if !peer.is_unreachable {
                    peer.heard_at = now;
                }
                continue;
            }
            let heard_at = peer.heard_at.max(if state.is_follower() { leader_heard_at } else { 0 });
            // A leader that was paused has not pinged yet.
            let had_time = !state.is_leader() || now >= peer.pinged_at.saturating_add(timeout / 4);
            if state.is_leader() && now >= heard_at + timeout / 2 {
                peer.pinged_at = peer.pinged_at.min(now);
                ctx.send_hello(member);
            }
            let is_overdue = now >= heard_at + timeout;
            if is_overdue && had_time && !peer.is_unreachable {
                peer.is_unreachable = true;
                ctx.warn(Warning::Silent { member });
            } else if !is_overdue && peer.is_unreachable {
                self.mark_reachable(ctx, member);
            }
        }
    }
}
