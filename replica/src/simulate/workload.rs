//! The interface between the simulator and the service that it runs.
//!
//! It is object-safe, so all state machines share one copy of the simulator and the driver.

use fastrand::Rng;

use super::check::{Checked, Committed, Violation};
use super::trace::Trace;
use crate::client::session::RequestError;
use crate::machine::{Factory, RequestKind, StateMachine};

/// The size of every client table.
pub(crate) const CLIENT_SESSIONS_MAX: usize = 64;

/// A completed request and its result.
#[derive(Clone, Debug)]
pub struct Response {
    pub client: u64,
    pub request: u64,
    pub command: Vec<u8>,
    pub result: Vec<u8>,
    /// The highest op that any client had observed when the request started. The request must be linearized after it.
    pub after: usize,
}

/// The part of the simulation's state that a workload can access.
pub struct Context<'a> {
    /// Virtual time in nanoseconds.
    pub now: u64,
    /// The faults have ended.
    pub calm: bool,
    pub rng: &'a mut Rng,
    /// The ops that are known to be committed. A response can arrive before its op is listed.
    pub log: &'a [Committed],
    pub command_bytes_max: usize,
    pub(super) trace: &'a mut Trace,
}

impl Context<'_> {
    /// Adds a line to the trace, if that is kept as text.
    pub fn trace(&mut self, text: impl FnOnce() -> String) {
        self.trace.line(self.now, text);
    }
}

/// A state machine, its requests, and the checks of its responses. Each client has one request in flight.
pub trait Workload: Send {
    /// Returns a factory for the state machine.
    fn machines(&self) -> Factory<Box<dyn StateMachine>>;

    /// Returns a client's next request, of at most [`Context::command_bytes_max`].
    fn next_request(&mut self, ctx: Context<'_>, client: usize) -> Result<(RequestKind, Vec<u8>), Violation>;

    /// Handles a response. Returns an op after which later requests must be linearized ([`Response::after`]), or 0.
    fn answered(&mut self, ctx: Context<'_>, client: usize, response: Response) -> Result<usize, Violation>;

    /// Handles a request that has failed.
    fn failed(&mut self, ctx: Context<'_>, client: usize, error: &RequestError) -> Checked;

    /// Checks the history of a run that has converged.
    fn finish(&mut self, log: &[Committed]) -> Checked;

    /// Replaces the violation that ended a run, if the history shows its cause.
    fn diagnose(&mut self, _log: &[Committed], violation: Violation) -> Violation {
        violation
    }

    /// Describes what a replica must still do before the run has converged.
    fn pending_work(&self, _machine: &dyn StateMachine) -> Option<&'static str> {
        None
    }

    fn state_bytes_max(&self) -> Option<u64> {
        None
    }

    /// Called every millisecond. Returns a time until which the leader is to stall.
    fn tick(&mut self, _ctx: Context<'_>) -> Option<u64> {
        None
    }

    /// Returns the end of the current period without requests and new faults, if there is one.
    fn idle_until(&self, _now: u64) -> Option<u64> {
        None
    }

    /// Returns whether the network drops the members' clock reports.
    fn loses_clock_reports(&self, _now: u64) -> bool {
        false
    }
}
