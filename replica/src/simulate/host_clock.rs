//! A host's clocks, which stand still while a hypervisor has halted the host.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub(super) struct HostClock {
    /// The virtual time for which the host has run. Its monotonic clock and its wall clock both derive from this.
    running_ns: Arc<AtomicU64>,
    halted_until: u64,
    /// The total length of all halts, including the whole of the current one.
    halted_ns: u64,
    /// Whether frames that arrive during the current halt are lost. Otherwise they wait for its end.
    pub loses_frames: bool,
}

impl HostClock {
    pub(crate) fn halted_until(&self) -> u64 {
        self.halted_until
    }

    pub(crate) fn halt(&mut self, now: u64, until: u64) {
        self.halted_ns += until.saturating_sub(now.max(self.halted_until));
        self.halted_until = self.halted_until.max(until);
    }

    pub(crate) fn running_ns(&self, now: u64) -> u64 {
        now.max(self.halted_until) - self.halted_ns
    }

    pub(crate) fn advance(&self, now: u64) {
        self.running_ns.store(self.running_ns(now), Ordering::Relaxed);
    }

    /// Returns the clock that the host's endpoint reads.
    pub(crate) fn share(&self, now: u64) -> Arc<AtomicU64> {
        self.advance(now);
        Arc::clone(&self.running_ns)
    }
}
