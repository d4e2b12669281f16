//! Controls a workload that runs on another thread.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use super::Load;
use super::model::Model;

/// The phase of a run. Phases only advance.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd)]
#[repr(u8)]
pub enum Phase {
    /// Requests run, nothing is recorded.
    WarmUp = 0,
    /// Requests are recorded.
    Measure = 1,
    /// Requests in flight complete, and every key is then verified.
    Drain = 2,
    /// The run stops at once.
    Abort = 3,
}

/// A handle for setting a run's phase and reading its progress.
#[derive(Debug, Default)]
pub struct Control {
    phase: AtomicU8,
    answered: AtomicU64,
    written_bytes: AtomicU64,
    /// The prefix of all keys, for a group that also holds other data.
    prefix: Option<&'static str>,
    /// The IDs of the sessions that have used the prefix.
    sessions: Mutex<Vec<u64>>,
}

impl Control {
    /// Creates a handle for a run whose keys have `prefix`, so that they can be [listed](Self::keys) and removed afterwards.
    pub fn with_prefix(prefix: &'static str) -> Self {
        Self { prefix: Some(prefix), ..Self::default() }
    }

    /// Creates the model that generates the requests of session `id` and checks their responses.
    pub(super) fn model(&self, id: u64, load: &Load) -> Model {
        let model = Model::new(id, load.payload_bytes)
            .with_reads(load.reads)
            .with_keys(load.keys.map(|keys| keys.share(load.clients)));
        let Some(prefix) = self.prefix else { return model };
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner).push(id);
        model.with_prefix(prefix)
    }

    /// Every key that a run with a prefix may have written.
    pub fn keys(&self) -> Vec<Vec<u8>> {
        let sessions = self.sessions.lock().unwrap_or_else(PoisonError::into_inner);
        let models =
            sessions.iter().map(|id| Model::new(*id, 0).with_prefix(self.prefix.unwrap_or_default()));
        models.flat_map(Model::names).collect()
    }

    /// Moves the run to a later phase; it never goes back.
    pub fn enter(&self, phase: Phase) {
        self.phase.fetch_max(phase as u8, Ordering::Relaxed);
    }

    /// Requests answered so far, for display.
    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    /// Publishes the number of requests answered so far.
    pub fn count(&self, answered: u64) {
        self.answered.store(answered, Ordering::Relaxed);
    }

    /// Bytes of the values that were written so far.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Adds `bytes` to the total size of the values whose writes were acknowledged.
    pub fn add_written_bytes(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the requested phase.
    pub fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Relaxed) {
            0 => Phase::WarmUp,
            1 => Phase::Measure,
            2 => Phase::Drain,
            _ => Phase::Abort,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phase_never_goes_back() {
        let control = Control::default();
        for (phase, expected) in [
            (Phase::Measure, Phase::Measure),
            (Phase::WarmUp, Phase::Measure),
            (Phase::Abort, Phase::Abort),
            (Phase::Drain, Phase::Abort),
        ] {
            control.enter(phase);
            assert_eq!(control.phase(), expected);
        }
    }
}
