//! The phases of a run, and how its owner moves it through them.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use super::Load;
use super::model::Model;

/// What a run is doing; the owner moves it forward.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd)]
#[repr(u8)]
pub enum Phase {
    /// Requests run, nothing is recorded.
    WarmUp = 0,
    /// Requests are recorded.
    Measure = 1,
    /// No new requests; what is under way ends, then every key is read once more.
    Drain = 2,
    /// Stop at once, whatever is under way.
    Abort = 3,
}

/// The owner's side of a run that goes on in another thread.
#[derive(Debug, Default)]
pub struct Control {
    phase: AtomicU8,
    answered: AtomicU64,
    written_bytes: AtomicU64,
    /// How the names of all keys begin, for a group that has other ones, too.
    prefix: Option<&'static str>,
    /// The sessions that had such keys.
    sessions: Mutex<Vec<u64>>,
}

impl Control {
    /// Of a run whose keys can be told from all others, and [removed](Self::keys) in the end.
    pub fn with_prefix(prefix: &'static str) -> Self {
        Self { prefix: Some(prefix), ..Self::default() }
    }

    /// What a session asks.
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

    /// Tells the owner how many requests were answered so far.
    pub fn count(&self, answered: u64) {
        self.answered.store(answered, Ordering::Relaxed);
    }

    /// Bytes of the values that were written so far.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Counts the values of acknowledged writes.
    pub fn add_written_bytes(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Where the run is to be.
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
    fn who_was_told_to_stop_at_once_does_not_drain() {
        let control = Control::default();
        for (phase, then) in [
            (Phase::Measure, Phase::Measure),
            (Phase::WarmUp, Phase::Measure),
            (Phase::Abort, Phase::Abort),
            (Phase::Drain, Phase::Abort),
        ] {
            control.enter(phase);
            assert_eq!(control.phase(), then);
        }
    }
}
