//! The transition system: the actions of each state, and their effects.

use stateright::{Model, Property};

use crate::bounds::Bounds;
use crate::network::{LogMessage, Prepare, RecoveryResponse, Vote};
use crate::process::{normal, recovery, view_change};
use crate::state::{Id, State, View};
use crate::{kernel, properties};

pub struct Specification {
    pub bounds: Bounds,
}

/// One step of a replica, taken either by its kernel program or by its user-space process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Kernel: a Prepare arrives.
    DeliverPrepare { at: Id, prepare: Prepare },
    /// Kernel: a preempted program executes its next step.
    Run { at: Id, cpu: usize },
    /// Leader: proposes the next op.
    Propose { at: Id },
    /// Process: drains the kernel's log.
    Drain { at: Id },
    /// Process: appends a Prepare on the slow path.
    SlowAppend { at: Id, prepare: Prepare },
    /// Process: drains the kernel's log, syncs it to disk and acks it.
    Sync { at: Id },
    /// Process: freezes the fast path, drains the kernel's log and votes for view `to`.
    ChangeView { at: Id, to: View },
    /// Process: starts a view with these votes.
    Lead { at: Id, votes: Vec<Vote> },
    /// Process: replaces or extends its log with the leader's.
    Install { at: Id, message: LogMessage },
    /// Crashes and restarts.
    Restart { at: Id },
    /// Crashes and restarts from an older copy of its disk.
    Restore { at: Id },
    /// Process: responds to a recovering replica.
    Respond { from: Id, to: Id },
    /// Process: completes recovery.
    Recover { at: Id, response: RecoveryResponse },
}

impl Model for Specification {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::initial(self.bounds.replicas, self.bounds.restarts)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let bounds = &self.bounds;
        for at in state.ids() {
            for &prepare in state.network.prepares() {
                actions.push(Action::DeliverPrepare { at, prepare });
                if bounds.slow_path {
                    actions.push(Action::SlowAppend { at, prepare });
                }
            }
            actions.extend((0..bounds.cpus).map(|cpu| Action::Run { at, cpu }));
            actions.push(Action::Propose { at });
            if bounds.slots < bounds.ops.into() {
                actions.push(Action::Drain { at });
            }
            if bounds.is_disk() {
                actions.push(Action::Sync { at });
            }
            actions.extend((1..bounds.views).map(|to| Action::ChangeView { at, to }));
            let voter_changes = view_change::winning_vote_sets(bounds, state, at);
            actions.extend(voter_changes.into_iter().map(|votes| Action::Lead { at, votes }));
            actions
                .extend(state.network.log_messages().iter().map(|&message| Action::Install { at, message }));
            if state.restarts_left > 0 {
                actions.push(Action::Restart { at });
                if bounds.rollbacks {
                    actions.push(Action::Restore { at });
                }
            }
            if bounds.restarts > 0 && (!bounds.is_disk() || bounds.rollbacks) {
                actions.extend(state.ids().map(|to| Action::Respond { from: at, to }));
                let responses = state.network.responses().iter();
                actions.extend(responses.map(|&response| Action::Recover { at, response }));
            }
        }
    }

    /// Returns `None` if the action changes nothing.
    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let bounds = &self.bounds;
        let mut state = last.clone();
        match action {
            Action::DeliverPrepare { at, prepare } => kernel::on_prepare(bounds, &mut state, at, prepare),
            Action::Run { at, cpu } => kernel::run(bounds, &mut state, at, cpu),
            Action::Propose { at } => normal::propose(bounds, &mut state, at),
            Action::Drain { at } => kernel::drain(bounds, &mut state, at),
            Action::SlowAppend { at, prepare } => {
                if !normal::slow_append(bounds, &mut state, at, prepare) {
                    return None;
                }
            }
            Action::Sync { at } => normal::sync(bounds, &mut state, at),
            Action::ChangeView { at, to } => view_change::change_view(bounds, &mut state, at, to),
            Action::Lead { at, votes } => view_change::lead(bounds, &mut state, at, &votes),
            Action::Install { at, message } => {
                if !view_change::install(bounds, &mut state, at, message) {
                    return None;
                }
            }
            Action::Restart { at } => recovery::restart(bounds, &mut state, at),
            Action::Restore { at } => recovery::restore(bounds, &mut state, at),
            Action::Respond { from, to } => recovery::respond(&mut state, from, to),
            Action::Recover { at, response } => recovery::recover(bounds, &mut state, at, response),
        }
        normal::commit(bounds, &mut state);
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all(&self.bounds)
    }
}
