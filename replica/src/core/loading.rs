//! When a restarted replica may serve local reads again.
//!
//! A replica does not store its commit number, so it starts with the state of its last snapshot, or with none. The log of the first
//! view that it joins holds every op that it applied before the restart. Once that log is applied, local reads cannot go back in time.

use electrode::types::OpNumber;

use super::{Replica, Role};
use crate::machine::StateMachine;

impl<M: StateMachine> Replica<M> {
    /// Whether the state includes everything that an earlier incarnation applied.
    pub(crate) fn is_state_loaded(&self) -> bool {
        self.load_target.is_some_and(|target| self.applied >= target)
            && !matches!(self.role, Role::Recovering(_))
    }

    /// Call on entering a view. A later view can lower the target, because it may discard uncommitted ops.
    pub(super) fn update_load_target(&mut self) {
        let earlier = self.load_target.filter(|_| !matches!(self.role, Role::Recovering(_)));
        self.load_target = Some(earlier.unwrap_or(OpNumber(u64::MAX)).min(self.log.last_op()));
    }
}
