//! Accounts for requests that are still in flight when the measured window ends.

use std::time::Instant;

use hdrhistogram::Histogram;

/// Selects which unanswered requests enter the latency histogram, with the time that they have waited so far.
/// Omitting all of them would hide the slowest requests.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// In an open loop: every request that has arrived.
    All,
    /// In a closed loop: only requests that have waited longer than the slowest response. The others were
    /// sent too recently to be informative.
    SlowerThanAnswers,
}

impl Unanswered {
    /// Records the waiting times, in nanoseconds, of the requests that arrived at these instants.
    pub fn record(self, arrived: impl Iterator<Item = Instant>, now: Instant, latency: &mut Histogram<u64>) {
        let threshold = match self {
            Self::All => 0,
            Self::SlowerThanAnswers => latency.max() + 1,
        };
        for waited in arrived.map(|arrived| now.saturating_duration_since(arrived).as_nanos() as u64) {
            if waited >= threshold {
                latency.saturating_record(waited);
            }
        }
    }
}
