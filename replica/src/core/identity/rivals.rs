//! Decides whether a member of a conflicting group really serves (D17).
//!
//! A member that resumes after a pause finds old packets in its queues, and claims to serve until its timers expire.
//! A claim therefore counts only once the member has kept repeating it for longer than those timers run.

use electrode::MEMBERS_MAX;

use crate::core::Context;
use crate::core::plant::PlantedBug;
use crate::wire::identity::{Identity, Phase};

/// How long a member must claim to serve, in leader timeouts.
const CLAIM_TIMEOUTS: u64 = 2;

/// An unbroken series of one process's claims.
#[derive(Copy, Clone, Debug)]
struct Claims {
    start_id: u64,
    first_at: u64,
    last_at: u64,
}

#[derive(Debug, Default)]
pub(super) struct Rivals([Option<Claims>; MEMBERS_MAX]);

impl Rivals {
    /// Records a conflicting member's identity, and returns whether that member has served for long enough.
    /// A silence of more than `gap_ns` ends its series of claims.
    pub(crate) fn on_identity(&mut self, ctx: &Context, theirs: &Identity, gap_ns: u64) -> bool {
        let Some(claims) = self.0.get_mut(theirs.member.index()) else { return false };
        let earlier = claims.filter(|it| it.start_id == theirs.start_id && ctx.now <= it.last_at + gap_ns);
        let first_at = earlier.map_or(ctx.now, |earlier| earlier.first_at);
        let series = Claims { start_id: theirs.start_id, first_at, last_at: ctx.now };
        *claims = (theirs.phase == Phase::Serving).then_some(series);
        let is_lasting = ctx.now >= first_at + CLAIM_TIMEOUTS * ctx.config.leader_timeout_ns;
        claims.is_some() && (is_lasting || ctx.planted(PlantedBug::SingleClaimStopsGroup))
    }
}
