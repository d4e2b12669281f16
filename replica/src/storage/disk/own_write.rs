//! A write of the log that the storage's caller performs on its own thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

use super::queue::Shared;
use super::worker::Writer;
use crate::util::lock;

/// The queued commands, for which the log's thread was not woken.
#[must_use]
pub struct OwnWrite {
    pub(super) shared: Arc<Shared>,
    pub(super) writer: Arc<Mutex<Writer>>,
}

impl OwnWrite {
    /// Writes and syncs the commands, and returns the result of `will_poll`, which it calls then. That says whether the
    /// caller polls the storage next. Otherwise the storage's descriptor becomes readable.
    pub(crate) fn run(self, will_poll: impl FnOnce() -> bool) -> bool {
        let mut writer = lock(&self.writer);
        if catch_unwind(AssertUnwindSafe(|| writer.commit_queued(u64::MAX))).is_err() {
            self.shared.fail_after_panic();
        }
        let will_poll = will_poll();
        if !will_poll {
            self.shared.signal(&mut self.shared.lock());
        }
        writer.written.clear();
        will_poll
    }
}
