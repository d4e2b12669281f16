//! How much work scripts may do: counted in steps, so that a script ends alike on every machine.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::redis::outcome::Refusal;

/// Instructions of Lua, comparisons of a pattern, and their worth for what commands do.
const STEPS_MAX: u64 = if cfg!(test) { 2_000_000 } else { 100_000_000 };
/// One instruction may copy megabytes: for such scripts there is the clock.
const TIME_MAX: Duration = Duration::from_secs(5);

/// The same in a round that other requests share.
const SHORT_STEPS_MAX: u64 = 100_000;
const SHORT_TIME_MAX: Duration = Duration::from_millis(20);

/// Shared by all scripts of one request.
#[derive(Clone)]
pub struct Budget(Rc<Spent>);

struct Spent {
    steps: Cell<u64>,
    steps_max: u64,
    since: Instant,
    time_max: Duration,
    end: OnceCell<Refusal>,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(STEPS_MAX, TIME_MAX)
    }
}

impl Budget {
    fn new(steps_max: u64, time_max: Duration) -> Self {
        Self(Rc::new(Spent {
            steps: Cell::new(0),
            steps_max,
            since: Instant::now(),
            time_max,
            end: OnceCell::new(),
        }))
    }

    /// For a shared round. A request that exceeds it runs again with the full budget.
    pub fn short() -> Self {
        Self::new(SHORT_STEPS_MAX, SHORT_TIME_MAX)
    }

    /// Counts steps. Once it has failed it always does.
    pub fn spend(&self, steps: u64) -> Result<(), Refusal> {
        self.0.steps.set(self.0.steps.get().saturating_add(steps));
        if self.left() == 0 {
            self.end(Refusal::beyond(format_args!("take {STEPS_MAX} steps")));
        } else if self.0.since.elapsed() > self.0.time_max {
            self.end(Refusal::beyond(format_args!("run for {} s", TIME_MAX.as_secs())));
        }
        self.0.end.get().cloned().map_or(Ok(()), Err)
    }

    /// The same within a function that a script has called.
    pub(super) fn charge(&self, steps: u64) -> mlua::Result<()> {
        self.spend(steps).map_err(|_| over())
    }

    pub(super) fn left(&self) -> u64 {
        self.0.steps_max.saturating_sub(self.0.steps.get())
    }

    /// Nothing more is done, for this reason, whatever the script catches.
    pub(super) fn end(&self, reason: Refusal) {
        self.0.end.get_or_init(|| reason);
    }

    /// What `os.clock` says: the steps so far, as seconds.
    pub(super) fn seconds(&self) -> f64 {
        self.0.steps.get() as f64 / STEPS_MAX as f64 * TIME_MAX.as_secs_f64()
    }
}

/// What Lua unwinds with. Clients are told the reason instead.
pub(super) fn over() -> mlua::Error {
    mlua::Error::runtime("the script was aborted")
}
