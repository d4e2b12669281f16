//! The model of one integer key, as used by cluster tests.
//!
//! If every write produces a unique number, each read identifies its write and each increment its
//! predecessor, so the search rarely backtracks. That needs unique increments, few deletes and few unanswered
//! requests per key. A long run should therefore move on to fresh keys periodically.

use std::collections::{HashMap, HashSet};

use super::{Model, Operation};

/// The maximum number of subset sums of unanswered increments that `once` computes. Their number grows exponentially.
const SUMS_MAX: usize = 1024;

/// A request for a key.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// Reads the value.
    Get,
    /// Sets the value.
    Set(i64),
    /// Deletes the key.
    Del,
    /// Increments the value. An absent key counts as zero.
    IncrBy(i64),
}

/// A response.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub enum Answer {
    /// `Get` or `Del` found no key.
    Absent,
    /// `Set` or `Del` succeeded.
    Done,
    /// The value that `Get` read or `IncrBy` produced.
    Number(i64),
}

/// The model of an integer key.
#[derive(Copy, Clone, Debug)]
pub struct NumberKey;

/// An operation on a key.
pub type NumberOperation = Operation<NumberKey>;

impl Model for NumberKey {
    type State = Option<i64>;
    type Request = Request;
    type Answer = Answer;

    fn initial() -> Option<i64> {
        None
    }

    fn apply(state: &Option<i64>, request: &Request) -> (Option<i64>, Answer) {
        match (*request, *state) {
            (Request::Get, Some(number)) => (Some(number), Answer::Number(number)),
            (Request::Get | Request::Del, None) => (None, Answer::Absent),
            (Request::Set(number), _) => (Some(number), Answer::Done),
            (Request::Del, Some(_)) => (None, Answer::Done),
            (Request::IncrBy(by), state) => {
                let sum = state.unwrap_or(0).wrapping_add(by);
                (Some(sum), Answer::Number(sum))
            }
        }
    }

    fn is_read(request: &Request, response: &Answer) -> bool {
        *request == Request::Get || (*request == Request::Del && *response == Answer::Absent)
    }

    /// Returns the value that the key must have had for this response, if there is only one.
    fn needs(request: &Request, response: &Answer) -> Option<Option<i64>> {
        match (*request, *response) {
            (Request::Get, Answer::Number(number)) => Some(Some(number)),
            (Request::Get, _) => Some(None),
            // If `sum == by`, the key may have been absent or zero.
            (Request::IncrBy(by), Answer::Number(sum)) if sum != by => Some(Some(sum.wrapping_sub(by))),
            _ => None,
        }
    }

    /// Returns the values that the key can take at most once.
    fn once(history: &[NumberOperation]) -> HashSet<Option<i64>> {
        let mut write_counts: HashMap<i64, u32> = HashMap::new();
        for number in history.iter().filter_map(written) {
            *write_counts.entry(number).or_insert(0) += 1;
        }
        // Any subset of the unanswered increments may have been applied, so compute all their subset sums.
        let mut sums: HashSet<i64> = HashSet::new();
        for operation in history.iter().filter(|operation| operation.answered.is_none()) {
            if let Request::IncrBy(by) = operation.request {
                let more: Vec<i64> = sums.iter().map(|sum| sum.wrapping_add(by)).collect();
                sums.extend(more);
                sums.insert(by);
            }
            if sums.len() > SUMS_MAX {
                return HashSet::new();
            }
        }
        let may_be_a_sum = |number: i64| {
            let start = |sum: &i64| number.wrapping_sub(*sum);
            sums.iter().any(|sum| *sum == 0 || start(sum) == 0 || write_counts.contains_key(&start(sum)))
        };
        let once = write_counts.iter().filter(|(number, count)| **count == 1 && !may_be_a_sum(**number));
        let mut once: HashSet<_> = once.map(|(number, _)| Some(*number)).collect();
        let removes = |o: &NumberOperation| {
            o.request == Request::Del && !matches!(o.answered, Some((_, Answer::Absent)))
        };
        if !history.iter().any(removes) {
            once.insert(None);
        }
        once
    }

    /// Orders the search by the *zones* of Gibbons and Korach. A value's zone is the interval between the
    /// first response and the last invocation of the operations that wrote or read it. The start of that
    /// interval is the best guess for when the write took effect. Values linked by increments share a zone,
    /// because no other write can come between them.
    fn hints(history: &[NumberOperation]) -> Vec<u64> {
        let predecessor_of: HashMap<i64, i64> =
            history.iter().filter_map(|o| Some((written(o)?, observed(o)?))).collect();
        // Maps each value to the start of its chain of increments.
        let mut roots: HashMap<i64, i64> = HashMap::new();
        let mut root = |number: i64| {
            let (mut at, mut steps) = (number, Vec::new());
            let found = loop {
                match (roots.get(&at), predecessor_of.get(&at)) {
                    (Some(known), _) => break *known,
                    // Values that are not unique can form cycles.
                    (None, Some(predecessor)) if steps.len() <= history.len() => {
                        steps.push(at);
                        at = *predecessor;
                    }
                    _ => break at,
                }
            };
            roots.extend(steps.into_iter().map(|step| (step, found)));
            found
        };
        // Maps each value to (first response, last invocation).
        let mut zones: HashMap<i64, (u64, u64)> = HashMap::new();
        let mut zone_of = Vec::with_capacity(history.len());
        for operation in history {
            let number = written(operation).or(observed(operation)).map(&mut root);
            zone_of.push(number);
            let Some(number) = number else { continue };
            let answered = operation.answered.as_ref().map_or(u64::MAX, |(at, _)| *at);
            let zone = zones.entry(number).or_insert((u64::MAX, 0));
            *zone = (zone.0.min(answered), zone.1.max(operation.called));
        }
        let hint = |(operation, number): (&NumberOperation, Option<i64>)| match number {
            Some(number) => {
                let (first_response, last_call) = zones[&number];
                // Try an unanswered and unobserved write last.
                if first_response == u64::MAX { u64::MAX } else { first_response.min(last_call) }
            }
            None if operation.answered.is_none() => u64::MAX,
            None => operation.called,
        };
        history.iter().zip(zone_of).map(hint).collect()
    }
}

/// Returns the value that an operation wrote, if known.
fn written(operation: &NumberOperation) -> Option<i64> {
    match (operation.request, &operation.answered) {
        (Request::Set(number), _) => Some(number),
        (Request::IncrBy(_), Some((_, Answer::Number(number)))) => Some(*number),
        _ => None,
    }
}

/// Returns the value that an operation observed, if known.
fn observed(operation: &NumberOperation) -> Option<i64> {
    match (operation.request, &operation.answered) {
        (Request::Get, Some((_, Answer::Number(number)))) => Some(*number),
        (Request::IncrBy(by), Some((_, Answer::Number(number)))) => Some(number.wrapping_sub(by)),
        _ => None,
    }
}
