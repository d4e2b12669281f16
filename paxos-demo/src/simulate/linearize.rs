//! A linearizability checker for client histories.
//!
//! A history is a set of operations, each with its invocation time, response time and response. An operation
//! without a response may have taken effect at any time after its invocation, or never. The history is
//! linearizable if some sequential order explains every response and respects real-time order.
//!
//! The search is that of Wing and Gong: it builds a sequential order by *placing* one operation after
//! another, and backtracks. A *configuration* is the set of placed operations together with the resulting
//! state. The search uses Lowe's memoisation of visited configurations, and these optimisations:
//!
//! - Keys are independent, so each is checked alone ([`check_keys`]).
//! - A read that matches the state is placed immediately, so only writes branch.
//! - Configurations are stored only at branches, and without the prefix of the history that is fully placed.
//! - Operations without a response are optional. A configuration is pruned if the search has already failed
//!   from one that differs only in having placed fewer of them. Identical optional operations are placed in
//!   invocation order.
//! - If a state cannot recur ([`Model::once`]), all operations that observe it are placed before it is
//!   overwritten.
//! - A [`Model`] may suggest a search order ([`Model::hints`]). A good one avoids backtracking.
//!
//! The worst case is still exponential in the number of concurrent operations on one key, so the search has a
//! budget. Exhausting it is a failure ([`Failure::Undecided`]).
//!
//! [`number`] models one integer key, and [`transaction`] models transactions over several.

pub mod number;
mod search;
pub mod transaction;
mod window;

use std::collections::HashSet;
use std::fmt;
use std::hash::Hash;

/// The sequential specification of an object.
pub trait Model {
    /// The object's state.
    type State: Clone + Eq + Hash + fmt::Debug;
    /// A request.
    type Request: Clone + Eq + Hash + fmt::Debug;
    /// A response.
    type Answer: Clone + Eq + fmt::Debug;

    /// Returns the initial state.
    fn initial() -> Self::State;

    /// Returns the state after a request, and the response.
    fn apply(state: &Self::State, request: &Self::Request) -> (Self::State, Self::Answer);

    /// Returns whether a request with this response leaves any state unchanged. Returning `false` is always correct, but slower.
    fn is_read(request: &Self::Request, response: &Self::Answer) -> bool;

    /// Returns the required prior state: the state in which the request gets this response, if there is exactly one.
    fn needs(_request: &Self::Request, _response: &Self::Answer) -> Option<Self::State> {
        None
    }

    /// Returns the non-recurring states: those that occur at most once in any order, because only one
    /// operation (or the initial state) produces them. Returning a subset is correct, but slows the search
    /// down.
    fn once(_history: &[Operation<Self>]) -> HashSet<Self::State> {
        HashSet::new()
    }

    /// Returns a priority for each operation; lower ones are tried first. This affects only the speed of the search.
    fn hints(history: &[Operation<Self>]) -> Vec<u64> {
        history.iter().map(|operation| operation.answered.as_ref().map_or(u64::MAX, |(at, _)| *at)).collect()
    }
}

/// One request of one client.
///
/// All times come from one monotonic clock. An invocation and a response at the same time count as
/// concurrent, so use sequence numbers if their order is known.
pub struct Operation<M: Model + ?Sized> {
    /// The invocation time, taken before the first packet is sent.
    pub called: u64,
    /// The request.
    pub request: M::Request,
    /// The response time and the response, or `None` if the outcome is unknown. Omit requests that are known
    /// not to have been applied.
    pub answered: Option<(u64, M::Answer)>,
}

impl<M: Model + ?Sized> Clone for Operation<M> {
    fn clone(&self) -> Self {
        Self { called: self.called, request: self.request.clone(), answered: self.answered.clone() }
    }
}

impl<M: Model + ?Sized> fmt::Debug for Operation<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.answered {
            Some((at, response)) => {
                write!(f, "[{}..{}] {:?} = {:?}", self.called, at, self.request, response)
            }
            None => write!(f, "[{}..   ] {:?} = ?", self.called, self.request),
        }
    }
}

/// The reason why a history was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// No order explains all responses.
    #[error("not linearizable: the best order explains only {placed} of {of} responses.\n{text}")]
    NotLinearizable {
        /// The number of responses that the best order explains.
        placed: usize,
        /// The total number of responses.
        of: usize,
        /// The end of that order, and the operations that could not follow it.
        text: String,
    },
    /// The search exhausted its budget.
    #[error("undecided after {steps} configurations: too many requests overlap on one key")]
    Undecided { steps: u64 },
}

/// The failure of one key's history.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("key {key}: {failure}")]
pub struct KeyFailure {
    /// The key, formatted with `Debug`.
    pub key: String,
    /// The failure.
    pub failure: Failure,
}

/// The default number of configurations to visit, which takes a few seconds and a few hundred MB.
pub const BUDGET: u64 = 4_000_000;

/// Checks the history of one object. The operations need not be sorted.
pub fn check<M: Model>(history: &[Operation<M>], budget: u64) -> Result<(), Failure> {
    search::Search::new(history).run(budget)
}

/// Checks the histories of independent objects and returns how many operations there were.
pub fn check_keys<'a, M, K>(
    histories: impl IntoIterator<Item = (K, &'a [Operation<M>])>,
    budget: u64,
) -> Result<usize, KeyFailure>
where
    M: Model + 'a,
    K: fmt::Debug,
{
    let mut operations = 0;
    for (key, history) in histories {
        operations += history.len();
        check(history, budget).map_err(|failure| KeyFailure { key: format!("{key:?}"), failure })?;
    }
    Ok(operations)
}

#[cfg(test)]
mod tests;
