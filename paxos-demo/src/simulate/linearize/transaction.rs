//! The model of a few keys that are asked together. A history of it that is linearizable is strictly serializable.

use super::Model;
use super::number::{Answer, NumberKey, Request};

/// Requests with nothing in between, each for one of the keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Transaction {
    /// What its client has read of the keys that it watches. One that was turned down belongs into no history.
    pub relies_on: Vec<(usize, Option<i64>)>,
    /// In this order.
    pub requests: Vec<(usize, Request)>,
}

/// So many keys that hold numbers.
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
        let (mut state, mut answers) = (*state, Vec::new());
        if transaction.relies_on.iter().all(|(key, seen)| state[*key] == *seen) {
            for (key, request) in &transaction.requests {
                let (next, answer) = NumberKey::apply(&state[*key], request);
                state[*key] = next;
                answers.push(answer);
            }
        }
        (state, answers)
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

    /// All of them overlap.
    fn at_once(
        relies_on: &[(usize, Option<i64>)],
        requests: &[(usize, Request)],
        answers: &[Answer],
    ) -> Operation<NumberKeys<2>> {
        let request = Transaction { relies_on: relies_on.into(), requests: requests.into() };
        Operation { called: 0, request, answered: Some((1, answers.into())) }
    }

    #[test]
    fn half_a_transaction_is_noticed() {
        let write = at_once(&[], &[(0, Set(1)), (1, Set(1))], &[Done, Done]);
        for (seen, is_right) in
            [([Absent, Absent], true), ([Number(1), Number(1)], true), ([Number(1), Absent], false)]
        {
            let read = at_once(&[], &[(0, Get), (1, Get)], &seen);
            assert_eq!(check(&[write.clone(), read], BUDGET).is_ok(), is_right, "{seen:?}");
        }
    }

    #[test]
    fn write_skew_is_noticed() {
        let [one, other] = [0, 1].map(|key| at_once(&[(1 - key, None)], &[(key, Set(1))], &[Done]));
        assert!(check(std::slice::from_ref(&one), BUDGET).is_ok());
        assert!(check(&[one, other], BUDGET).is_err());
    }
}
