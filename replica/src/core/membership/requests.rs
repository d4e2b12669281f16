//! Detects delayed duplicates of membership requests. Executing one could repeat a change that the operator
//! has since undone (M10).

use std::collections::VecDeque;

use electrode::types::OpNumber;

use crate::core::plant::PlantedBug;
use crate::core::{Context, State};
use crate::wire::recovery::Step;

const REQUESTS_MAX: usize = 256;

/// Recent requests from clients of older releases, keyed by nonce and step. Those clients do not send the
/// commit number that they last saw, so the log's last op at the request's first arrival is used instead.
/// Clients send each request to all members, so the next leader has these records too.
#[derive(Debug, Default)]
pub struct Requests(VecDeque<((u64, Step), OpNumber)>);

impl Requests {
    /// Returns whether the request would change the membership although it predates the last change of the
    /// same kind. `seen` is this replica's incarnation and commit number as the client last saw them.
    pub fn is_outdated(
        &mut self,
        ctx: &Context,
        state: &State,
        request: (u64, Step),
        seen: Option<(u32, OpNumber)>,
    ) -> bool {
        let voters = state.voters();
        let changed_at = match request.1 {
            _ if ctx.planted(PlantedBug::OldMembershipRequestCounts) => return false,
            Step::Vote { member, votes, .. } => (voters.has(member) != votes).then_some(voters.since),
            Step::Remove { member, .. } => voters.has(member).then_some(voters.since),
            Step::Move { member, .. } => state.meta().addresses.get(member).map(|address| address.since),
            _ => None,
        };
        let (incarnation, op) =
            seen.unwrap_or_else(|| (ctx.config.incarnation, self.first_seen(request, state.last_op())));
        // A new leader may not have applied the last address change yet.
        let is_behind = matches!(request.1, Step::Move { .. })
            && state.log().get(state.applied().next()).is_some_and(|entry| entry.view < state.view());
        incarnation != ctx.config.incarnation || Some(op) < changed_at || is_behind
    }

    fn first_seen(&mut self, request: (u64, Step), last_op: OpNumber) -> OpNumber {
        if let Some((_, op)) = self.0.iter().find(|(known, _)| *known == request) {
            return *op;
        }
        self.0.truncate(REQUESTS_MAX - 1);
        self.0.push_front((request, last_op));
        last_op
    }
}
