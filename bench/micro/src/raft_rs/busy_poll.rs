//! Decides when a leader polls its TCP connections instead of sleeping. The rule and the figures are those of an `Endpoint`.

use std::time::{Duration, Instant};

use electrode::internal::clock::yield_was_contended;

const TIME: Duration = Duration::from_micros(50);
const EVENTS_MAX: usize = 4;

/// The time until which the leader polls.
#[derive(Default)]
pub struct BusyPoll(Option<Instant>);

impl BusyPoll {
    /// Records the events of one poll. After many of them, sleeping builds larger batches.
    pub fn on_events(&mut self, count: usize) {
        if count > 0 {
            self.0 = (count <= EVENTS_MAX).then(|| Instant::now() + TIME);
        }
    }

    /// Returns whether to poll once more. Polling ends early if another thread needs this CPU.
    pub fn continues(&mut self) -> bool {
        self.0 = self.0.filter(|until| Instant::now() < *until && !yield_was_contended());
        self.0.is_some()
    }
}
