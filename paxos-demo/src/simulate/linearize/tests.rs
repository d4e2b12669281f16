//! Tests with histories that are linearizable by construction, with corrupted ones, and against stateright's exhaustive tester.

mod history;

use proptest::prelude::*;
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use self::history::{Event, GeneratedHistory, Mix};
use super::number::{Answer, NumberKey, NumberOperation, Request};
use super::*;

fn answered(called: u64, answered: u64, request: Request, response: Answer) -> NumberOperation {
    Operation { called, request, answered: Some((answered, response)) }
}

fn unanswered(called: u64, request: Request) -> NumberOperation {
    Operation { called, request, answered: None }
}

fn set(called: u64, at: u64, number: i64) -> NumberOperation {
    answered(called, at, Request::Set(number), Answer::Done)
}

fn get(called: u64, at: u64, number: i64) -> NumberOperation {
    answered(called, at, Request::Get, Answer::Number(number))
}

fn is_linearizable(history: &[NumberOperation]) -> bool {
    match check(history, BUDGET) {
        Ok(()) => true,
        Err(Failure::NotLinearizable { .. }) => false,
        Err(undecided) => panic!("{undecided}"),
    }
}

#[test]
fn known_histories_get_expected_verdicts() {
    let valid: [&[NumberOperation]; 9] = [
        &[],
        &[set(0, 1, 5), get(2, 3, 5)],
        // Concurrent: the read may be before or after.
        &[set(0, 10, 5), get(1, 2, 5)],
        &[set(0, 10, 5), answered(1, 2, Request::Get, Answer::Absent)],
        // An invocation at the time of a response is concurrent with it.
        &[set(0, 5, 1), answered(5, 6, Request::Get, Answer::Absent)],
        // An unanswered write takes effect late, at once or never.
        &[unanswered(0, Request::Set(5)), answered(1, 2, Request::Get, Answer::Absent), get(9, 10, 5)],
        &[unanswered(0, Request::Set(5)), get(1, 2, 5)],
        &[unanswered(0, Request::Set(5)), answered(8, 9, Request::Get, Answer::Absent)],
        // Explaining the responses requires both of the identical unanswered requests to take effect.
        &[
            unanswered(0, Request::IncrBy(1)),
            unanswered(1, Request::IncrBy(1)),
            get(3, 4, 1),
            answered(5, 6, Request::IncrBy(1), Answer::Number(3)),
        ],
    ];
    for history in valid {
        assert!(is_linearizable(history), "{history:?}");
    }
    let invalid: [&[NumberOperation]; 8] = [
        &[get(0, 1, 5)],
        // An acknowledged write is lost.
        &[set(0, 1, 5), answered(2, 3, Request::Get, Answer::Absent)],
        // A read precedes the write, whether or not that was answered.
        &[get(0, 1, 5), set(2, 3, 5)],
        &[get(0, 1, 5), unanswered(2, Request::Set(5))],
        // A stale read: the old number after the new one was seen.
        &[set(0, 1, 1), set(2, 20, 2), get(3, 4, 2), get(5, 6, 1)],
        // An unanswered write cannot take effect twice.
        &[unanswered(0, Request::Set(5)), get(1, 2, 5), set(3, 4, 6), get(5, 6, 6), get(7, 8, 5)],
        // Two increments that did not see each other.
        &[
            answered(0, 9, Request::IncrBy(1), Answer::Number(1)),
            answered(1, 8, Request::IncrBy(1), Answer::Number(1)),
        ],
        // Two deletes cannot both find the key.
        &[
            set(0, 1, 1),
            answered(2, 5, Request::Del, Answer::Done),
            answered(3, 6, Request::Del, Answer::Done),
        ],
    ];
    for history in invalid {
        assert!(!is_linearizable(history), "{history:?}");
    }
}

#[test]
fn failure_shows_where_best_order_ends() {
    let history = [set(0, 1, 1), set(2, 3, 2), get(4, 5, 2), get(6, 7, 1), get(8, 9, 2)];
    let failure = check_keys([("a", &history[..3]), ("b", &history[..])], BUDGET).unwrap_err();
    assert_eq!(failure.key, "\"b\"");
    let text = failure.to_string();
    for part in [
        "1 of 5 responses",
        "state is Some(1)",
        "[2..3] Set(2) = Done",
        "needed by\n    [6..7] Get = Number(1)",
    ] {
        assert!(text.contains(part), "{part} in {text}");
    }
}

/// The model, as a stateright specification.
#[derive(Clone)]
struct Oracle(Option<i64>);

impl SequentialSpec for Oracle {
    type Op = Request;
    type Ret = Answer;

    fn invoke(&mut self, request: &Request) -> Answer {
        let (state, response) = NumberKey::apply(&self.0, request);
        self.0 = state;
        response
    }
}

/// Returns stateright's verdict. A client continues under a new ID after an unanswered request.
fn oracle(events: &[Event]) -> bool {
    let mut tester = LinearizabilityTester::new(Oracle(None));
    for event in events {
        match *event {
            Event::Call(client, request) => tester.on_invoke(client, request).map(drop).unwrap(),
            Event::Response(client, response) => tester.on_return(client, response).map(drop).unwrap(),
        }
    }
    tester.is_consistent()
}

#[test]
fn agrees_with_stateright_on_small_histories() {
    let mut verdicts = [0u32; 2];
    for seed in 0..6000 {
        let mut generated =
            GeneratedHistory::new(seed, Mix { clients: 3, operations: 8, lost_percent: 20, ..Mix::small() });
        // With few values and some corrupted responses, both verdicts are common.
        if seed % 3 > 0 {
            generated.corrupt();
        }
        let ours = is_linearizable(&generated.operations());
        let theirs = oracle(&generated.events());
        assert_eq!(ours, theirs, "seed {seed}: {:#?}", generated.operations());
        verdicts[usize::from(ours)] += 1;
    }
    assert!(verdicts.iter().all(|n| *n > 1000), "{verdicts:?}");
}

#[test]
fn hints_do_not_change_the_verdict() {
    struct Unhinted;
    impl Model for Unhinted {
        type State = Option<i64>;
        type Request = Request;
        type Answer = Answer;
        fn initial() -> Option<i64> {
            None
        }
        fn apply(state: &Option<i64>, request: &Request) -> (Option<i64>, Answer) {
            NumberKey::apply(state, request)
        }
        fn is_read(request: &Request, response: &Answer) -> bool {
            NumberKey::is_read(request, response)
        }
    }
    for seed in 0..2000 {
        let mut generated =
            GeneratedHistory::new(seed, Mix { operations: 12, lost_percent: 10, ..Mix::small() });
        if seed % 2 == 0 {
            generated.corrupt();
        }
        let history = generated.operations();
        let unhinted: Vec<Operation<Unhinted>> = history
            .iter()
            .map(|o| Operation { called: o.called, request: o.request, answered: o.answered })
            .collect();
        assert_eq!(is_linearizable(&history), check(&unhinted, BUDGET).is_ok(), "seed {seed}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn valid_history_passes_and_corrupted_one_fails(
        seed: u64,
        clients in 1usize..16,
        lost_percent in 0u32..3,
        kind in 0usize..3,
    ) {
        let mix = Mix { clients, operations: 400, lost_percent, ..Mix::large() };
        let mut history = GeneratedHistory::new(seed, mix).operations();
        prop_assert!(is_linearizable(&history));
        prop_assume!(history::inject_anomaly(&mut history, kind));
        prop_assert!(!is_linearizable(&history));
    }
}

/// The size of a run against a real cluster: many keys, twelve clients, and some unanswered requests.
#[test]
fn scales_to_100_000_operations() {
    let mut keys: Vec<_> = (0..100)
        .map(|key| {
            let mix = Mix { clients: 12, operations: 1000, lost_percent: 1, ..Mix::large() };
            GeneratedHistory::new(key, mix).operations()
        })
        .collect();
    assert_eq!(check_keys(keys.iter().map(Vec::as_slice).enumerate(), BUDGET), Ok(100_000));

    // One lost write in all of them is found.
    assert!(history::inject_anomaly(&mut keys[50], 0));
    let failure = check_keys(keys.iter().map(Vec::as_slice).enumerate(), BUDGET).unwrap_err();
    assert_eq!(failure.key, "50");
}

#[test]
fn scales_to_64_clients_on_one_key() {
    let mix = Mix { clients: 64, operations: 20_000, del_percent: 0, ..Mix::large() };
    assert_eq!(check(&GeneratedHistory::new(7, mix).operations(), 100_000), Ok(()));
}

/// One client stalls while thousands of requests overtake it.
#[test]
fn stalled_request_keeps_search_fast() {
    let mut history = vec![set(0, 1_000_000, -1)];
    for i in 0..20_000 {
        let at = 10 * i + 1;
        history.push(set(at, at + 7, i as i64));
        history.push(get(at + 2, at + 9, i as i64));
    }
    history.push(get(300_000, 300_001, -1));
    assert_eq!(check(&history, 100_000), Ok(()));
    // The stalled write cannot take effect twice.
    history.push(set(300_002, 300_003, 7));
    history.push(get(2_000_000, 2_000_001, -1));
    assert!(!is_linearizable(&history));
}

#[test]
fn exhausted_budget_is_undecided() {
    let mut history: Vec<_> = (0..30).map(|i| set(0, 100, i)).collect();
    history.push(get(200, 300, 77));
    assert!(matches!(check(&history, 1000), Err(Failure::Undecided { steps: 1000 })));
}
