//! What a running member tells its own process, whenever somebody there looks. It costs the member nothing while nobody does.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::process::NodeStatus;
use crate::core::MachineLoad;
use crate::core::stages::Stages;
use crate::core::tally::Tally;

/// A member and what it knows of the others.
#[derive(Clone, Debug)]
pub struct Vitals {
    /// Everything that a status reply has.
    pub status: NodeStatus,
    /// How long a leader's batches took.
    pub stages: Stages,
    /// What clients were answered.
    pub answers: Tally,
    /// By member: ops of the log that it has not acknowledged, as its leader knows; `None` elsewhere, and for the leader itself.
    pub lag_ops: Vec<Option<u64>>,
    /// By member: whether it should have answered long ago.
    pub silent: Vec<bool>,
    /// How busy the state machine is.
    pub machine: MachineLoad,
}

impl Vitals {
    /// Whether it has a place in a group that works, as far as it can know.
    pub fn is_ready(&self) -> bool {
        !self.status.node.cut_off && !self.machine.is_hung && !self.machine.is_failing
    }
}

#[derive(Debug, Default)]
struct Shared {
    wanted: AtomicBool,
    told: Mutex<Option<Vitals>>,
    news: Condvar,
}

/// Looks at a member. Clones look at the same one.
#[derive(Clone, Debug, Default)]
pub struct Monitor(Arc<Shared>);

impl Monitor {
    /// How the member is now; `None` if it says nothing for so long: it hangs, or has ended.
    pub fn look(&self, timeout: Duration) -> Option<Vitals> {
        let mut told = self.0.told.lock().unwrap_or_else(PoisonError::into_inner);
        *told = None;
        self.0.wanted.store(true, Ordering::Release);
        let waited = self.0.news.wait_timeout_while(told, timeout, |told| told.is_none());
        waited.unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// Whether somebody looks. The member answers with [`Self::tell`].
    pub(super) fn is_wanted(&self) -> bool {
        self.0.wanted.load(Ordering::Relaxed) && self.0.wanted.swap(false, Ordering::Acquire)
    }

    pub(super) fn tell(&self, vitals: Vitals) {
        *self.0.told.lock().unwrap_or_else(PoisonError::into_inner) = Some(vitals);
        self.0.news.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_hangs_is_not_waited_for() {
        let monitor = Monitor::default();
        assert!(!monitor.is_wanted());
        assert!(monitor.look(Duration::from_millis(1)).is_none());
        assert!(monitor.is_wanted() && !monitor.is_wanted(), "asked once");
    }
}
