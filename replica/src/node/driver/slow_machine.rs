//! For simulations: a state machine whose calls take virtual time.

use std::time::Duration;

use electrode::WakePolicy;

use super::work::{Host, Work};
use super::{Driver, DriverError, step};

/// The running job (a run of state machine calls), and the virtual time at which it ends.
pub(super) type RunningJob = Option<(Work, u64)>;

struct SlowHost<'a> {
    driver: &'a mut Driver,
    calls: u32,
    job_ns: u64,
}

impl Host for SlowHost<'_> {
    type Error = DriverError;

    fn driver(&mut self) -> &mut Driver {
        self.driver
    }

    fn run(&mut self, mut work: Work) -> Result<Option<Work>, DriverError> {
        let mut calls = 0..self.calls;
        work.job.run(&mut || calls.next().is_some());
        if self.job_ns == 0 {
            return Ok(Some(work));
        }
        self.driver.running_job = Some((work, self.driver.endpoint.now_ns() + self.job_ns));
        Ok(None)
    }
}

impl Driver {
    /// Like [`Self::step`], but a job that starts now makes at most `calls` calls and takes `job_ns`. The replica must
    /// leave its jobs to the driver.
    pub(crate) fn step_slowly(
        &mut self,
        calls: u32,
        job_ns: u64,
    ) -> Result<Option<(Duration, WakePolicy)>, DriverError> {
        let now = self.endpoint.now_ns();
        if let Some((work, _)) = self.running_job.take_if(|(_, end)| now >= *end) {
            self.finish_work(work);
            self.execute_actions()?;
        }
        let sleep = step(&mut SlowHost { driver: self, calls, job_ns })?;
        let until_end =
            self.running_job.as_ref().map_or(Duration::MAX, |(_, end)| Duration::from_nanos(end - now));
        Ok(sleep.map(|(timeout, wake_policy)| (timeout.min(until_end), wake_policy)))
    }
}
