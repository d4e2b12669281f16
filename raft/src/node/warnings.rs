//! Rate-limited warnings.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use slog::Logger;

const INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Warnings {
    pub logger: Logger,
    warned_at: BTreeMap<&'static str, Instant>,
}

impl Warnings {
    pub(crate) fn new(logger: Logger) -> Self {
        Self { logger, warned_at: BTreeMap::new() }
    }

    /// Logs `text`, unless a warning with the same `cause` was logged recently.
    pub(crate) fn warn(&mut self, cause: &'static str, text: std::fmt::Arguments<'_>) {
        if self.warned_at.get(cause).is_none_or(|at| at.elapsed() >= INTERVAL) {
            self.warned_at.insert(cause, Instant::now());
            slog::warn!(self.logger, "{}", text);
        }
    }
}
