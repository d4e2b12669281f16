//! Detects delayed duplicates of membership requests. Executing one could repeat a change that the operator
//! has since undone (M10).

use electrode::types::OpNumber;

use crate::core::plant::PlantedBug;
use crate::core::{Context, State};
use crate::wire::recovery::Step;

/// Returns whether `step` would change the membership although it predates the last change of the same kind. The client
/// last saw this replica with that incarnation and commit number.
pub(crate) fn is_outdated(
    ctx: &Context,
    state: &State,
    step: Step,
    (incarnation, commit): (u32, OpNumber),
) -> bool {
    let voters = state.voters();
    let changed_at = match step {
        _ if ctx.planted(PlantedBug::OldMembershipRequestCounts) => return false,
        Step::Vote { member, votes, .. } => (voters.has(member) != votes).then_some(voters.since),
        Step::Remove { member, .. } => voters.has(member).then_some(voters.since),
        Step::Move { member, .. } => state.meta().addresses.get(member).map(|address| address.since),
        _ => None,
    };
    // A new leader may not have applied the last address change yet.
    let is_behind = matches!(step, Step::Move { .. })
        && state.log().get(state.applied().next()).is_some_and(|entry| entry.view < state.view());
    incarnation != ctx.config.incarnation || Some(commit) < changed_at || is_behind
}
