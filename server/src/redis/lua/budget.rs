//! The work limit for scripts. It is counted in steps, so that a script ends at the same point on every machine.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::redis::outcome::Refusal;

/// The step limit of a request. A step is one Lua instruction or pattern comparison. A Redis command costs
/// multiple steps, depending on the size of its reply.
const STEPS_MAX: u64 = if cfg!(test) { 2_000_000 } else { 100_000_000 };
/// A time limit is needed too, because one instruction can copy megabytes.
const TIME_MAX: Duration = Duration::from_secs(5);

/// The lower limits that apply while a script is batched with other requests, which it would delay.
const SHORT_STEPS_MAX: u64 = 100_000;
const SHORT_TIME_MAX: Duration = Duration::from_millis(20);

/// The step and time budget that all scripts of one request share.
#[derive(Clone)]
pub(crate) struct Budget(Rc<State>);

struct State {
    steps: Cell<u64>,
    steps_max: u64,
    started: Instant,
    time_max: Duration,
    abort_reason: OnceCell<Refusal>,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(STEPS_MAX, TIME_MAX)
    }
}

impl Budget {
    fn new(steps_max: u64, time_max: Duration) -> Self {
        Self(Rc::new(State {
            steps: Cell::new(0),
            steps_max,
            started: Instant::now(),
            time_max,
            abort_reason: OnceCell::new(),
        }))
    }

    /// Returns the small budget for a request that is batched with others. A request that exceeds it runs
    /// again with the full budget.
    pub(crate) fn short() -> Self {
        Self::new(SHORT_STEPS_MAX, SHORT_TIME_MAX)
    }

    /// Deducts `steps` from the budget, and fails if a limit is exceeded. After one failure, all further calls fail.
    pub(crate) fn spend(&self, steps: u64) -> Result<(), Refusal> {
        self.0.steps.set(self.0.steps.get().saturating_add(steps));
        if self.remaining() == 0 {
            self.abort(Refusal::limit_exceeded(format_args!("take {STEPS_MAX} steps")));
        } else if self.0.started.elapsed() > self.0.time_max {
            self.abort(Refusal::limit_exceeded(format_args!("run for {} s", TIME_MAX.as_secs())));
        }
        self.0.abort_reason.get().cloned().map_or(Ok(()), Err)
    }

    /// Like [`Self::spend`], for native functions that a script calls.
    pub(super) fn charge(&self, steps: u64) -> mlua::Result<()> {
        self.spend(steps).map_err(|_| abort_error())
    }

    pub(super) fn remaining(&self) -> u64 {
        self.0.steps_max.saturating_sub(self.0.steps.get())
    }

    /// Aborts the script, even if it catches errors.
    pub(super) fn abort(&self, reason: Refusal) {
        self.0.abort_reason.get_or_init(|| reason);
    }

    /// Returns the value of `os.clock`, which is derived from the step count.
    pub(super) fn seconds(&self) -> f64 {
        self.0.steps.get() as f64 / STEPS_MAX as f64 * TIME_MAX.as_secs_f64()
    }
}

/// Returns the error that unwinds Lua. The client gets the abort reason instead.
pub(super) fn abort_error() -> mlua::Error {
    mlua::Error::runtime("the script was aborted")
}
