//! Tracks which operations the linearizability search has already placed in its sequential order, and which may come next.

/// The invocation and response times of an operation.
#[derive(Copy, Clone, Debug)]
pub(super) struct Span {
    pub called: u64,
    pub answered: u64,
}

/// The set of placed operations, indexed in invocation order. `first` is the index of the first unplaced
/// operation. A later operation can be in the set only if it is concurrent with that one.
#[derive(Debug)]
pub(super) struct Window {
    spans: Vec<Span>,
    placed: Vec<u64>,
    first: usize,
    count: usize,
}

/// The operations that may come next: those invoked before the earliest response of an unplaced operation.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    pub operations: Vec<usize>,
    /// The earliest response time of an unplaced operation.
    pub until: u64,
    /// No operation from this index on is placed.
    end: usize,
}

impl Window {
    /// Creates an empty set. `spans` must be in invocation order.
    pub(crate) fn new(spans: Vec<Span>) -> Self {
        let placed = vec![0; spans.len().div_ceil(64)];
        Self { spans, placed, first: 0, count: 0 }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.count == self.spans.len()
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn place(&mut self, i: usize) {
        debug_assert!(!self.contains(i));
        self.placed[i / 64] |= 1 << (i % 64);
        self.count += 1;
        while self.first < self.spans.len() && self.contains(self.first) {
            // Skip up to a word at a time, in case thousands of operations overtook a slow one.
            let ones = (self.placed[self.first / 64] >> (self.first % 64)).trailing_ones() as usize;
            self.first += ones;
        }
    }

    pub(crate) fn remove(&mut self, i: usize) {
        debug_assert!(self.contains(i));
        self.placed[i / 64] &= !(1 << (i % 64));
        self.count -= 1;
        self.first = self.first.min(i);
    }

    pub(crate) fn contains(&self, i: usize) -> bool {
        self.placed[i / 64] >> (i % 64) & 1 == 1
    }

    /// Computes the operations that may come next.
    pub(crate) fn candidates(&self, into: &mut Candidates) {
        into.operations.clear();
        into.until = u64::MAX;
        let mut i = self.first;
        while i < self.spans.len() {
            let ones = (self.placed[i / 64] >> (i % 64)).trailing_ones() as usize;
            if ones > 0 {
                i += ones;
                continue;
            }
            let span = self.spans[i];
            // This operation and all later ones were invoked after `until`, so they are not candidates and cannot lower it.
            if span.called > into.until {
                break;
            }
            into.until = into.until.min(span.answered);
            into.operations.push(i);
            i += 1;
        }
        into.end = i.min(self.spans.len());
    }

    /// Returns a compact encoding of the set: the first unplaced index, and the bitmap up to the last placed one.
    pub(crate) fn key(&self, candidates: &Candidates) -> (u32, Box<[u64]>) {
        let (from, shift) = (self.first / 64, self.first % 64);
        let to = candidates.end.div_ceil(64);
        let mut words: Vec<u64> = self.placed.get(from..to).unwrap_or_default().to_vec();
        if let Some(word) = words.first_mut() {
            *word &= u64::MAX << shift;
        }
        while words.last() == Some(&0) {
            words.pop();
        }
        (self.first as u32, words.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(spans: &[(u64, u64)]) -> Window {
        Window::new(spans.iter().map(|&(called, answered)| Span { called, answered }).collect())
    }

    fn next(window: &Window) -> (Vec<usize>, u64) {
        let mut candidates = Candidates::default();
        window.candidates(&mut candidates);
        (candidates.operations, candidates.until)
    }

    #[test]
    fn candidates_precede_earliest_response() {
        let mut window = window(&[(0, 10), (1, 5), (5, 7), (6, 20)]);
        assert_eq!(next(&window), (vec![0, 1, 2], 5));
        window.place(1);
        assert_eq!(next(&window), (vec![0, 2, 3], 7));
        window.place(2);
        window.place(0);
        assert_eq!(next(&window), (vec![3], 20));
        window.remove(0);
        assert_eq!(next(&window), (vec![0, 3], 10));
        window.place(0);
        window.place(3);
        assert!(window.is_complete());
    }

    /// A thousand operations overtake a slow one.
    #[test]
    fn distinct_sets_have_distinct_keys() {
        let mut spans = vec![(0, 5000)];
        spans.extend((1..1000).map(|i| (2 * i, 2 * i + 1)));
        let mut window = window(&spans);
        let mut seen = std::collections::HashSet::new();
        for i in 1..1000 {
            let mut candidates = Candidates::default();
            window.candidates(&mut candidates);
            assert_eq!(candidates.operations, [0, i]);
            assert!(seen.insert(window.key(&candidates)));
            window.place(i);
        }
        window.place(0);
        assert!(window.is_complete());
        window.remove(500);
        let mut candidates = Candidates::default();
        window.candidates(&mut candidates);
        assert_eq!((candidates.operations.as_slice(), candidates.until), (&[500][..], 1001));
        assert!(seen.insert(window.key(&candidates)));
    }
}
