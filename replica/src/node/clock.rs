//! The clock of the standby thread and the watchdog. Tests replace it, so that they decide when a timeout passes.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::time::Instant;

pub(crate) trait Clock: Debug + RefUnwindSafe + Send + Sync {
    fn now(&self) -> Instant;
}

#[derive(Debug)]
pub(crate) struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        crate::ambient::now()
    }
}
