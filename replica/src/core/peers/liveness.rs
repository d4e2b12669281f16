//! Liveness monitoring of peers. Logs one warning when a member becomes unreachable, and one event when it
//! responds again or the leader takes over monitoring it.

use electrode::types::ReplicaId;

use super::{Peer, Peers};
use crate::core::action::Warning;
use crate::core::context::{Context, NEVER};
use crate::core::events::ReplicaEvent;
use crate::core::state::{Role, State};

/// The time after which a member counts as unreachable, in leader timeouts. It is long enough for a restart.
const UNREACHABLE_AFTER_TIMEOUTS: u64 = 10;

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
    pub(crate) fn is_unreachable(&self) -> bool {
        self.liveness.is_unreachable
    }
}

impl Peers {
    /// Records a message from a member that is not a replay.
    pub(crate) fn on_heard(&mut self, ctx: &mut Context, state: &State, from: ReplicaId, incarnation: u32) {
        // For the leader, only the response to a ping proves that the member's process is reachable. The
        // member's kernel acknowledges Prepares even if the UDP port is closed.
        if !state.is_leader() {
            self.mark_reachable(ctx, from);
        } else if self[from].incarnation() == Some(incarnation) {
            self[from].activity.heard_at = ctx.now;
        }
    }

    pub(crate) fn mark_reachable(&mut self, ctx: &mut Context, member: ReplicaId) {
        if self.contains(member)
            && std::mem::replace(&mut self[member].liveness, Liveness::new(ctx.now)).is_unreachable
        {
            ctx.report(ReplicaEvent::Back { member });
        }
    }

    /// Reports the members that should be responding but are not. `has_donor` is true if this replica is
    /// recovering and needs no more responses, because it has found a donor.
    pub(crate) fn check_liveness(
        &mut self,
        ctx: &mut Context,
        state: &State,
        leader_heard_at: u64,
        has_donor: bool,
    ) {
        let (now, timeout) = (ctx.now, UNREACHABLE_AFTER_TIMEOUTS * ctx.config.leader_timeout_ns);
        if now < self.check_liveness_at {
            return;
        }
        self.check_liveness_at = now + timeout / 8;
        let has_met_all = self.unseen_initial_voters(ctx).is_empty();
        for member in self.others().iter() {
            // Learners talk only to the leader.
            let is_monitored = match state.role() {
                Role::Forming => state.may_be_voter(member) && (has_met_all || !self[member].is_admitted()),
                Role::Leader => true,
                Role::Follower => member == state.leader(),
                Role::ViewChange => state.may_be_voter(member),
                Role::Recovering => state.may_be_voter(member) && !has_donor,
                Role::Freezing | Role::Stopped => false,
            };
            let peer = &mut self[member].liveness;
            if !is_monitored {
                if state.is_follower() && std::mem::take(&mut peer.is_unreachable) {
                    // From now on, the leader monitors this member.
                    ctx.report(ReplicaEvent::LeftToLeader { member, leader: state.leader() });
                }
                if !peer.is_unreachable {
                    peer.heard_at = now;
                }
                continue;
            }
            let heard_at = peer.heard_at.max(if state.is_follower() { leader_heard_at } else { 0 });
            // Give the member time to answer a ping. A leader whose process was paused may not have sent one yet.
            let had_time_to_respond = !state.is_leader() || now >= peer.pinged_at.saturating_add(timeout / 4);
            if state.is_leader() && now >= heard_at + timeout / 2 {
                peer.pinged_at = peer.pinged_at.min(now);
                ctx.send_hello(member);
            }
            let is_overdue = now >= heard_at + timeout;
            if is_overdue && had_time_to_respond && !peer.is_unreachable {
                peer.is_unreachable = true;
                ctx.warn(Warning::Silent { member });
            } else if !is_overdue && peer.is_unreachable {
                self.mark_reachable(ctx, member);
            }
        }
    }
}
