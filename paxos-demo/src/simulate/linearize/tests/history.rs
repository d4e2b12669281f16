//! Generates histories by simulating clients of a sequential object. Some requests get no response.

use crate::simulate::linearize::number::{Answer, NumberKey, NumberOperation, Request};
use crate::simulate::linearize::{Model, Operation};

/// The parameters of a generated history.
#[derive(Copy, Clone)]
pub(super) struct Mix {
    pub clients: usize,
    pub operations: usize,
    /// The percentage of requests without a response.
    pub lost_percent: u32,
    /// Whether written values are unique. Otherwise all writes use one of three values.
    pub unique: bool,
    /// One request in ten is a candidate for a delete. This percentage of them are deletes, and the rest are reads.
    pub del_percent: u32,
}

impl Mix {
    pub(crate) fn small() -> Self {
        Self { clients: 4, operations: 10, lost_percent: 0, unique: false, del_percent: 100 }
    }

    pub(crate) fn large() -> Self {
        Self { unique: true, del_percent: 10, ..Self::small() }
    }
}

/// An invocation or a response, with the client's ID.
#[derive(Copy, Clone, Debug)]
pub(super) enum Event {
    Call(u64, Request),
    Response(u64, Answer),
}

/// The state of a client's request in flight.
enum InFlight {
    Called(usize),
    Executed(usize, Answer),
}

pub(super) struct GeneratedHistory {
    operations: Vec<NumberOperation>,
    client_ids: Vec<u64>,
    rng: fastrand::Rng,
}

impl GeneratedHistory {
    pub(crate) fn new(seed: u64, mix: Mix) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut operations: Vec<NumberOperation> = Vec::new();
        let mut client_ids: Vec<u64> = (0..mix.clients as u64).collect();
        let mut callers = Vec::new();
        let mut in_flight: Vec<Option<InFlight>> = (0..mix.clients).map(|_| None).collect();
        // Abandoned requests, which may still take effect.
        let mut abandoned: Vec<Request> = Vec::new();
        let mut state = None;
        let mut now = 0;
        while operations.len() < mix.operations || in_flight.iter().any(Option::is_some) {
            now += 1;
            if !abandoned.is_empty() && rng.u32(0..8) == 0 {
                let request = abandoned.swap_remove(rng.usize(0..abandoned.len()));
                if rng.bool() {
                    state = NumberKey::apply(&state, &request).0;
                }
            }
            let client = rng.usize(0..mix.clients);
            in_flight[client] = match in_flight[client].take() {
                None if operations.len() == mix.operations => None,
                None => {
                    let number = operations.len() as i64 + 1;
                    let number = if mix.unique { number << 20 } else { number % 3 };
                    let request = match rng.u32(0..10) {
                        0..4 => Request::Get,
                        4..7 => Request::Set(number),
                        7..9 if mix.unique => Request::IncrBy(rng.i64(1 << 20..1 << 40)),
                        7..9 => Request::IncrBy(1),
                        _ if rng.u32(0..100) < mix.del_percent => Request::Del,
                        _ => Request::Get,
                    };
                    operations.push(Operation { called: now, request, answered: None });
                    callers.push(client_ids[client]);
                    Some(InFlight::Called(operations.len() - 1))
                }
                Some(InFlight::Called(i)) if rng.u32(0..100) < mix.lost_percent => {
                    abandoned.push(operations[i].request);
                    client_ids[client] += mix.clients as u64;
                    None
                }
                Some(InFlight::Called(i)) => {
                    let response;
                    (state, response) = NumberKey::apply(&state, &operations[i].request);
                    Some(InFlight::Executed(i, response))
                }
                Some(InFlight::Executed(i, response)) => {
                    operations[i].answered = Some((now, response));
                    None
                }
            };
        }
        Self { operations, client_ids: callers, rng }
    }

    /// Replaces one response with a random one of the same type.
    pub(crate) fn corrupt(&mut self) {
        let i = self.rng.usize(0..self.operations.len());
        let number = self.rng.i64(0..4);
        let operation = &mut self.operations[i];
        if let Some((_, response)) = &mut operation.answered {
            *response = match operation.request {
                Request::Set(_) => return,
                Request::Get if number == 3 => Answer::Absent,
                Request::Get | Request::IncrBy(_) => Answer::Number(number),
                Request::Del if number < 2 => Answer::Absent,
                Request::Del => Answer::Done,
            };
        }
    }

    pub(crate) fn operations(&self) -> Vec<NumberOperation> {
        self.operations.clone()
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        for (operation, client_id) in self.operations.iter().zip(&self.client_ids) {
            events.push((operation.called, Event::Call(*client_id, operation.request)));
            if let Some((at, response)) = operation.answered {
                events.push((at, Event::Response(*client_id, response)));
            }
        }
        events.sort_by_key(|(at, _)| *at);
        events.into_iter().map(|(_, event)| event).collect()
    }
}

/// Makes a history with unique values non-linearizable. Returns `false` if it has no suitable read.
pub(super) fn inject_anomaly(history: &mut Vec<NumberOperation>, kind: usize) -> bool {
    let number = |operation: &NumberOperation| match (operation.request, operation.answered) {
        (Request::Get, Some((_, Answer::Number(number)))) => Some(number),
        _ => None,
    };
    let Some(read) = (history.len() / 2..history.len()).find(|i| number(&history[*i]).is_some()) else {
        return false;
    };
    let seen = number(&history[read]).expect("the read returned a number");
    match kind {
        // Remove the write that produced a value that was read.
        0 => {
            let before = history.len();
            history.retain(|o| {
                o.request != Request::Set(seen)
                    && !matches!((o.request, o.answered), (Request::IncrBy(_), Some((_, Answer::Number(n)))) if n == seen)
            });
            // An unanswered increment could also have produced it.
            history.retain(|o| o.request != Request::IncrBy(1) || o.answered.is_some());
            history.len() < before
        }
        // Append a stale read of an overwritten value.
        1 => {
            let end = 1 + history.iter().filter_map(|o| o.answered).map(|(at, _)| at).max().unwrap_or(0);
            let last =
                Operation { called: end, request: Request::Set(-1), answered: Some((end + 1, Answer::Done)) };
            let stale = Operation {
                answered: Some((end + 3, Answer::Number(seen))),
                called: end + 2,
                ..last.clone()
            };
            history.retain(|o| o.answered.is_some());
            history.push(last);
            history.push(Operation { request: Request::Get, ..stale });
            true
        }
        // Make a read return a value that is written only later.
        _ => {
            let end = 1 + history.iter().filter_map(|o| o.answered).map(|(at, _)| at).max().unwrap_or(0);
            history.push(Operation {
                called: end,
                request: Request::Set(-1),
                answered: Some((end + 1, Answer::Done)),
            });
            let (at, _) = history[read].answered.expect("the read returned a number");
            history[read].answered = Some((at, Answer::Number(-1)));
            true
        }
    }
}
