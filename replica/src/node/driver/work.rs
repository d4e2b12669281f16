//! Runs application code in time slices, between the other parts of a driver step.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use electrode::cpu_yield::CpuYield;
use electrode::types::OpNumber;

use super::tasks::{LocalState, Task};
use super::{Driver, DriverError};
use crate::ambient;
use crate::core::{Job, MachineCall};
use crate::machine::StateMachine;

/// The time slice of a job, which is a run of state machine calls. No further call starts once the slice has expired.
const SLICE: Duration = Duration::from_millis(5);
/// The time slice during a view change or recovery, which can take many round trips that each wait for a slice.
const VIEW_CHANGE_SLICE: Duration = Duration::from_micros(100);
/// The maximum number of state machine calls between two checks of the clock.
const CALLS_PER_CHECK: u32 = 16;
/// The maximum number of jobs between two sends. More than one is useful, because applying ops can unblock reads and tasks.
const JOBS_MAX: usize = 3;
/// A job of this length takes about as long as waking the log's thread, so a write gains nothing from overlapping with it.
const SHORT_JOB_NS: u64 = 50_000;

/// Provides access to a driver and runs its application work: directly, with the driver unlocked, or in simulated time.
pub(super) trait Host {
    type Error: From<DriverError>;

    fn driver(&mut self) -> &mut Driver;

    /// Runs `work` for one time slice and returns it. Returns `None` if the work is still running when this call returns.
    fn run(&mut self, work: Work) -> Result<Option<Work>, Self::Error>;
}

impl Host for Driver {
    type Error = DriverError;

    fn driver(&mut self) -> &mut Self {
        self
    }

    fn run(&mut self, mut work: Work) -> Result<Option<Work>, DriverError> {
        work.run_slice(&|| false);
        Ok(Some(work))
    }
}

/// Runs pending work for one time slice. Returns whether the work used up the slice.
pub(super) fn run_work<H: Host>(host: &mut H) -> Result<bool, H::Error> {
    let Some(work) = host.driver().start_work() else { return Ok(false) };
    Ok(host.run(work)?.is_some_and(|work| host.driver().finish_work(work)))
}

/// Runs the pending work, executes the replica's actions and sends.
pub(super) fn work_and_send<H: Host>(host: &mut H) -> Result<(), H::Error> {
    let driver = host.driver();
    if (driver.waits_for_syncs() || driver.persistence.state_dirs.is_some()) && driver.has_work() {
        // Start disk writes and send packets first, so that they overlap with applying ops. A state machine on disk must
        // also wait for the installation of a log (D15).
        driver.persistence.waits_for_loop &= driver.timer.last_job_ns <= SHORT_JOB_NS;
        driver.execute_actions()?;
        driver.send()?;
    }
    for _ in 0..JOBS_MAX {
        let (was_slow, driver) = (run_work(host)?, host.driver());
        driver.execute_actions()?;
        if was_slow || !driver.has_work() {
            break;
        }
    }
    Ok(host.driver().send()?)
}

/// A job of the replica, or tasks that borrow its state.
pub(super) struct Work {
    pub job: Box<Job<Box<dyn StateMachine>>>,
    tasks: Vec<(Task, MachineCall)>,
    is_loaded: bool,
    started_ns: u64,
    slice: Duration,
    /// A follower whose kernel acknowledges is off the critical path, so it yields the CPU.
    cpu_yield: Option<CpuYield>,
    outcome: std::thread::Result<()>,
}

impl Work {
    /// Runs the work for one time slice, and makes at least one call.
    #[inline(never)]
    pub(crate) fn run_slice(&mut self, is_overdue: &dyn Fn() -> bool) {
        let Self { job, tasks, is_loaded, cpu_yield, slice, .. } = self;
        let (mut calls, mut is_expired, start) = (0u32, false, ambient::now());
        let mut may_continue = || {
            if calls == 1 || (calls > 0 && calls.is_multiple_of(CALLS_PER_CHECK)) {
                cpu_yield.iter_mut().for_each(CpuYield::after_step);
                is_expired = ambient::elapsed(start) >= *slice;
            }
            calls += 1;
            calls == 1 || !(is_expired || is_overdue())
        };
        self.outcome = catch_unwind(AssertUnwindSafe(|| {
            if tasks.is_empty() {
                return job.run(&mut may_continue);
            }
            let state = LocalState {
                machine: job.service.machine(),
                applied: job.applied.0,
                is_loaded: *is_loaded,
                time_ms: job.read_time_ms(),
            };
            tasks.retain_mut(|(task, call)| {
                job.call.set(*call);
                task(state).is_pending()
            });
        }));
    }
}

impl Driver {
    pub(crate) fn add_task(&mut self, task: Task, call: MachineCall) {
        self.tasks.add(task, call);
    }

    fn waits_for_syncs(&self) -> bool {
        !self.persistence.acks_early
    }

    fn local_progress(&self) -> (OpNumber, bool) {
        (self.replica.applied(), self.replica.is_state_loaded())
    }

    pub(super) fn has_work(&self) -> bool {
        // The replica takes a new log for stored as soon as it asks for that (D15).
        let may_apply =
            self.all_actions_executed() || !self.is_saving() && self.persistence.state_dirs.is_none();
        may_apply
            && (self.replica.has_job()
                || self.tasks.are_due(self.local_progress()) && !self.replica.is_job_running())
    }

    pub(super) fn start_work(&mut self) -> Option<Work> {
        if !self.has_work() {
            return None;
        }
        let (progress, started_ns) = (self.local_progress(), self.endpoint.now_ns());
        let runs_tasks = self.tasks.take_turn(progress, self.replica.has_job());
        let job = self.replica.start_job(started_ns)?;
        let mut tasks = Vec::new();
        if runs_tasks {
            self.publish();
            tasks = self.tasks.take_due(progress);
        }
        let kernel_acks = self.endpoint.logs_in_kernel() && !self.waits_for_syncs();
        let cpu_yield = (kernel_acks && !self.replica.is_leading()).then(CpuYield::default);
        let slice = if self.replica.is_normal() { SLICE } else { VIEW_CHANGE_SLICE };
        Some(Work { job, tasks, is_loaded: progress.1, started_ns, slice, cpu_yield, outcome: Ok(()) })
    }

    /// Returns whether the work has used up its slice. Resumes a panic of the application.
    pub(super) fn finish_work(&mut self, mut work: Work) -> bool {
        let now = self.endpoint.now_ns();
        self.timer.last_job_ns = now - work.started_ns;
        let was_slow = Duration::from_nanos(self.timer.last_job_ns) >= work.slice;
        if was_slow {
            self.read_clocks();
        }
        self.cpu_yields += work.cpu_yield.map_or(0, |cpu_yield| cpu_yield.yields());
        self.tasks.requeue(&mut work.tasks);
        self.replica.finish_job(now, work.job);
        work.outcome.unwrap_or_else(|panic| resume_unwind(panic));
        // Invalidate the read cache now, because the next job takes the state and its pending invalidations
        // out of the core (L14).
        self.update_read_cache(now);
        self.serve_reads();
        was_slow
    }
}
