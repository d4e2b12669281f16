//! Closures that read the local state on the applying thread, between the replica's jobs (runs of state machine calls).

use std::any::Any;
use std::task::Poll;

use electrode::types::OpNumber;

use crate::client::Reason;
use crate::core::MachineCall;
use crate::machine::StateMachine;

/// A closure that reads the local state. It is polled again whenever more ops have been applied, until it is ready.
pub(crate) type Task = Box<dyn FnMut(LocalState<'_>) -> Poll<()> + Send>;

#[derive(Copy, Clone)]
pub(crate) struct LocalState<'a> {
    pub machine: &'a dyn StateMachine,
    pub applied: u64,
    pub is_loaded: bool,
    /// The time that a query can ask for.
    pub time_ms: u64,
}

impl<'a> LocalState<'a> {
    /// Returns the application's state machine, or the state inside its adapter.
    pub(crate) fn downcast<S: 'static>(self) -> Result<&'a S, Reason> {
        let machine: &dyn Any = self.machine;
        let unboxed = machine.downcast_ref::<Box<dyn StateMachine>>().map(|inner| &**inner as &dyn Any);
        let mut candidates = [unboxed, Some(machine), self.machine.app_state()].into_iter().flatten();
        candidates.find_map(|candidate| candidate.downcast_ref()).ok_or(Reason::Refused)
    }
}

/// The closures that wait for the local state.
#[derive(Default)]
pub(crate) struct Tasks {
    new: Vec<(Task, MachineCall)>,
    waiting: Vec<(Task, MachineCall)>,
    /// The applied op that the waiting tasks last saw, and whether the state was loaded.
    seen: (OpNumber, bool),
    /// The number of tasks added since all tasks were last polled. Cancelled tasks are removed only when
    /// polled, so a high count triggers a poll of all tasks even if the state has not changed.
    added: usize,
    /// Whether the last time slice ran tasks rather than a job of the replica. The two alternate when both are due.
    ran_last: bool,
}

impl Tasks {
    pub(crate) fn add(&mut self, task: Task, call: MachineCall) {
        self.new.push((task, call));
    }

    /// Takes back the tasks that have run and are still pending.
    pub(crate) fn requeue(&mut self, tasks: &mut Vec<(Task, MachineCall)>) {
        self.waiting.append(tasks);
    }

    /// Decides whether the next slice runs tasks rather than a job of the replica.
    pub(crate) fn take_turn(&mut self, state: (OpNumber, bool), has_job: bool) -> bool {
        self.ran_last = self.are_due(state) && !(self.ran_last && has_job);
        self.ran_last
    }

    pub(crate) fn are_due(&self, state: (OpNumber, bool)) -> bool {
        !self.new.is_empty() || (!self.waiting.is_empty() && self.seen != state)
    }

    pub(crate) fn take_due(&mut self, state: (OpNumber, bool)) -> Vec<(Task, MachineCall)> {
        self.added += self.new.len();
        if std::mem::replace(&mut self.seen, state) == state && 2 * self.added < self.waiting.len() {
            return std::mem::take(&mut self.new);
        }
        self.added = 0;
        self.waiting.append(&mut self.new);
        std::mem::take(&mut self.waiting)
    }
}
