//! A depth-first search for a sequential order that explains a history.
//!
//! The search *places* one operation after another at the end of the order, and backtracks. It memoises
//! visited *configurations*: the set of placed operations together with the resulting state.

use std::collections::HashMap;
use std::fmt::Write;
use std::rc::Rc;

use super::window::{Candidates, Span, Window};
use super::{Failure, Model, Operation};

/// How many operations a failure report shows in each of its lists.
const OPERATIONS_SHOWN: usize = 12;

/// An operation with a response.
struct Answered<M: Model> {
    span: Span,
    request: M::Request,
    response: M::Answer,
    is_read: bool,
    /// The state that the operation requires, if that state cannot recur.
    required_state: Option<M::State>,
    hint: u64,
}

/// A class of identical requests that got no response, in invocation order.
struct Unanswered<M: Model> {
    request: M::Request,
    called: Vec<u64>,
    hints: Vec<u64>,
}

/// How many requests of each [`Unanswered`] class have been placed. Reference-counted, because it rarely changes.
type UnansweredCounts = Rc<[u32]>;
/// A configuration: the first unplaced operation, the bitmap of placed ones after it, and the state.
type Key<M> = (u32, Box<[u64]>, <M as Model>::State);

/// The operation to place next.
#[derive(Copy, Clone)]
enum Choice {
    Answered(usize),
    Unanswered(usize),
}

/// A backtracking point.
struct Frame<M: Model> {
    state: M::State,
    used: UnansweredCounts,
    order_len: usize,
    /// The untried choices, best last.
    choices: Vec<Choice>,
}

pub(super) struct Search<M: Model> {
    answered: Vec<Answered<M>>,
    unanswered: Vec<Unanswered<M>>,
    window: Window,
    state: M::State,
    used: UnansweredCounts,
    order: Vec<usize>,
    /// For each state that cannot recur, the number of unplaced operations that require it.
    waiting: HashMap<M::State, u32>,
    /// For each configuration, the minimal sets of placed unanswered operations with which the search has visited it.
    visited: HashMap<Key<M>, Vec<UnansweredCounts>>,
    /// The length and description of the longest order so far.
    best: (usize, String),
}

impl<M: Model> Search<M> {
    pub(crate) fn new(history: &[Operation<M>]) -> Self {
        let hints = M::hints(history);
        assert_eq!(hints.len(), history.len(), "one hint per operation");
        let mut sorted: Vec<_> = history.iter().zip(hints).collect();
        sorted.sort_by_key(|(operation, _)| operation.called);

        let unrepeatable_states = M::once(history);
        let mut waiting = HashMap::new();
        let mut answered = Vec::new();
        let mut unanswered: Vec<Unanswered<M>> = Vec::new();
        let mut class_of: HashMap<M::Request, usize> = HashMap::new();
        for (operation, hint) in sorted {
            let request = operation.request.clone();
            let Some((at, response)) = &operation.answered else {
                let class = *class_of.entry(request.clone()).or_insert_with(|| {
                    unanswered.push(Unanswered { request, called: Vec::new(), hints: Vec::new() });
                    unanswered.len() - 1
                });
                unanswered[class].called.push(operation.called);
                unanswered[class].hints.push(hint);
                continue;
            };
            assert!(operation.called <= *at, "answered before it was called: {operation:?}");
            let span = Span { called: operation.called, answered: *at };
            let is_read = M::is_read(&request, response);
            let required_state =
                M::needs(&request, response).filter(|state| unrepeatable_states.contains(state));
            if let Some(state) = &required_state {
                *waiting.entry(state.clone()).or_insert(0) += 1;
            }
            answered.push(Answered {
                span,
                request,
                response: response.clone(),
                is_read,
                required_state,
                hint,
            });
        }
        Self {
            window: Window::new(answered.iter().map(|operation| operation.span).collect()),
            used: vec![0; unanswered.len()].into(),
            waiting,
            answered,
            unanswered,
            state: M::initial(),
            order: Vec::new(),
            visited: HashMap::new(),
            best: (0, String::new()),
        }
    }

    pub(crate) fn run(mut self, budget: u64) -> Result<(), Failure> {
        let mut frames: Vec<Frame<M>> = Vec::new();
        let mut candidates = Candidates::default();
        let mut steps = 0;
        loop {
            self.place_reads(&mut candidates);
            if self.window.is_complete() {
                return Ok(());
            }
            if self.is_new(&candidates) {
                if steps >= budget {
                    return Err(Failure::Undecided { steps });
                }
                steps += 1;
                let choices = self.choices(&candidates);
                if choices.is_empty() {
                    self.note_dead_end(&candidates);
                }
                let (state, used) = (self.state.clone(), Rc::clone(&self.used));
                frames.push(Frame { state, used, order_len: self.order.len(), choices });
            }
            loop {
                let Some(frame) = frames.last_mut() else {
                    let (placed, text) = self.best;
                    return Err(Failure::NotLinearizable { placed, of: self.answered.len(), text });
                };
                self.state = frame.state.clone();
                self.used = Rc::clone(&frame.used);
                let (choice, length) = (frame.choices.pop(), frame.order_len);
                self.backtrack(length);
                match choice {
                    Some(choice) => {
                        self.apply_choice(choice);
                        break;
                    }
                    None => frames.pop(),
                };
            }
        }
    }

    /// Places all reads that match the state, and updates the candidates. A write that would change nothing
    /// now is not placed, because it may be needed later.
    fn place_reads(&mut self, candidates: &mut Candidates) {
        loop {
            self.window.candidates(candidates);
            let before = self.order.len();
            for &i in &candidates.operations {
                let operation = &self.answered[i];
                if operation.is_read && M::apply(&self.state, &operation.request).1 == operation.response {
                    self.place(i);
                }
            }
            if self.order.len() == before {
                return;
            }
        }
    }

    fn place(&mut self, i: usize) {
        self.window.place(i);
        self.order.push(i);
        if let Some(state) = &self.answered[i].required_state {
            *self.waiting.get_mut(state).expect("counted at the start") -= 1;
        }
    }

    /// Truncates the order to `length`.
    fn backtrack(&mut self, length: usize) {
        for i in self.order.drain(length..).rev() {
            self.window.remove(i);
            if let Some(state) = &self.answered[i].required_state {
                *self.waiting.get_mut(state).expect("counted at the start") += 1;
            }
        }
    }

    /// Records the current configuration. Returns `false` if an earlier visit had placed only a subset of the
    /// unanswered operations placed now, because that visit already covered every continuation.
    fn is_new(&mut self, candidates: &Candidates) -> bool {
        let (first, words) = self.window.key(candidates);
        let visits = self.visited.entry((first, words, self.state.clone())).or_default();
        if visits.iter().any(|used| used.iter().zip(&*self.used).all(|(a, b)| a <= b)) {
            return false;
        }
        visits.retain(|used| !self.used.iter().zip(&**used).all(|(a, b)| a <= b));
        visits.push(Rc::clone(&self.used));
        true
    }

    /// Returns the operations that can be placed next, best last.
    fn choices(&self, candidates: &Candidates) -> Vec<Choice> {
        let mut ranked = Vec::new();
        // The state must not change while other operations still require it.
        let waiting = self.waiting.get(&self.state).copied().unwrap_or(0);
        for &i in &candidates.operations {
            let operation = &self.answered[i];
            let (state, response) = M::apply(&self.state, &operation.request);
            let others = waiting - u32::from(operation.required_state.as_ref() == Some(&self.state));
            if response == operation.response && (others == 0 || state == self.state) {
                ranked.push((operation.hint, Choice::Answered(i)));
            }
        }
        for (class, operations) in self.unanswered.iter().enumerate().filter(|_| waiting == 0) {
            let next = self.used[class] as usize;
            let called = operations.called.get(next).is_some_and(|called| *called <= candidates.until);
            if called && M::apply(&self.state, &operations.request).0 != self.state {
                ranked.push((operations.hints[next], Choice::Unanswered(class)));
            }
        }
        // The sort is stable, so answered operations win ties.
        ranked.sort_by_key(|(hint, _)| *hint);
        ranked.into_iter().rev().map(|(_, choice)| choice).collect()
    }

    fn apply_choice(&mut self, choice: Choice) {
        let request = match choice {
            Choice::Answered(i) => {
                self.place(i);
                &self.answered[i].request
            }
            Choice::Unanswered(class) => {
                let mut used = self.used.to_vec();
                used[class] += 1;
                self.used = used.into();
                &self.unanswered[class].request
            }
        };
        self.state = M::apply(&self.state, request).0;
    }

    fn note_dead_end(&mut self, candidates: &Candidates) {
        if !self.best.1.is_empty() && self.window.count() <= self.best.0 {
            return;
        }
        let show = |text: &mut String, i: usize| {
            let Answered { span, request, response, .. } = &self.answered[i];
            let _ = writeln!(text, "    [{}..{}] {request:?} = {response:?}", span.called, span.answered);
        };
        let mut text = String::from("  the best order ends in\n");
        for &i in &self.order[self.order.len().saturating_sub(OPERATIONS_SHOWN)..] {
            show(&mut text, i);
        }
        let _ =
            writeln!(text, "  after which the state is {:?}. Candidates for the next operation:", self.state);
        for &i in candidates.operations.iter().take(OPERATIONS_SHOWN) {
            show(&mut text, i);
        }
        let waiting = (0..self.answered.len()).filter(|i| {
            !self.window.contains(*i) && self.answered[*i].required_state.as_ref() == Some(&self.state)
        });
        for (n, i) in waiting.take(OPERATIONS_SHOWN).enumerate() {
            if n == 0 {
                let _ = writeln!(text, "  and this state, which cannot recur, is still needed by");
            }
            show(&mut text, i);
        }
        let unused =
            self.unanswered.iter().zip(&*self.used).map(|(all, used)| all.called.len() - *used as usize);
        let _ = write!(
            text,
            "  {} requests without a response are not needed for this order",
            unused.sum::<usize>()
        );
        self.best = (self.window.count(), text);
    }
}
