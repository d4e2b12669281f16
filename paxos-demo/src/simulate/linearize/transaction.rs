//! The model of transactions over several integer keys. A linearizable history of it is strictly serializable.

use super::Model;
use super::number::{Answer, NumberKey, Request};

/// Requests that execute atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Transaction {
    /// The values that the client read from its watched keys. Omit aborted transactions from the history.
    pub relies_on: Vec<(usize, Option<i64>)>,
    /// The key index and request of each step, in order.
    pub requests: Vec<(usize, Request)>,
}

/// The model of `N` integer keys.
#[derive(Copy, Clone, Debug)]
pub struct NumberKeys<const N: usize>;

impl<const N: usize> Model for NumberKeys<N> {
    type State = [Option<i64>; N];
    type Request = Transaction;
    type Answer = Vec<Answer>;

    fn initial() -> Self::State {
        [None; N]
    }

    fn apply(state: &Self::State, transaction: &Transaction) -> (Self::State, Vec<Answer>) {
        let (mut state, mut responses) = (*state, Vec::new());
        if transaction.relies_on.iter().all(|(key, seen)| state[*key] == *seen) {
            for (key, request) in &transaction.requests {
                let (next, response) = NumberKey::apply(&state[*key], request);
                state[*key] = next;
                responses.push(response);
            }
        }
        (state, responses)
    }

    fn is_read(transaction: &Transaction, _: &Vec<Answer>) -> bool {
        transaction.requests.iter().all(|(_, request)| *request == Request::Get)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{BUDGET, Operation, check};
    use super::*;
    use {Answer::*, Request::*};

    /// Returns a transaction that is concurrent with all others.
    fn concurrent(
        relies_on: &[(usize, Option<i64>)],
        requests: &[(usize, Request)],
        responses: &[Answer],
    ) -> Operation<NumberKeys<2>> {
        let request = Transaction { relies_on: relies_on.into(), requests: requests.into() };
        Operation { called: 0, request, answered: Some((1, responses.into())) }
    }

    #[test]
    fn partial_transaction_is_detected() {
        let write = concurrent(&[], &[(0, Set(1)), (1, Set(1))], &[Done, Done]);
        for (seen, is_valid) in
            [([Absent, Absent], true), ([Number(1), Number(1)], true), ([Number(1), Absent], false)]
        {
            let read = concurrent(&[], &[(0, Get), (1, Get)], &seen);
            assert_eq!(check(&[write.clone(), read], BUDGET).is_ok(), is_valid, "{seen:?}");
        }
    }

    #[test]
    fn write_skew_is_detected() {
        let [first, second] = [0, 1].map(|key| concurrent(&[(1 - key, None)], &[(key, Set(1))], &[Done]));
        assert!(check(std::slice::from_ref(&first), BUDGET).is_ok());
        assert!(check(&[first, second], BUDGET).is_err());
    }
}
