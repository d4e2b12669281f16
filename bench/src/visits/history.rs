//! Records the writers' responses and checks that each visit was counted exactly once.

/// The number of pages. All writers cycle through them, so each page has concurrent writes.
pub const PAGES: usize = 16;

/// Returns the name of a page.
pub fn page(number: usize) -> String {
    format!("/articles/{number:02}")
}

/// The responses of one or more writers.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The counts returned for each page.
    counts: [Vec<u64>; PAGES],
    /// Failed writes and failed checks.
    pub problems: Vec<String>,
}

impl History {
    /// Records the count that a write to `page` returned.
    pub fn record(&mut self, page: usize, count: u64) {
        self.counts[page].push(count);
    }

    /// Returns the number of responses.
    pub fn len(&self) -> u64 {
        self.counts.iter().map(|counts| counts.len() as u64).sum()
    }

    /// Returns whether there are no responses.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of acknowledged visits of a page.
    pub fn visits(&self, page: usize) -> u64 {
        self.counts[page].len() as u64
    }

    /// Adds another writer's responses.
    pub fn merge(&mut self, mut other: Self) {
        for (counts, more) in self.counts.iter_mut().zip(&mut other.counts) {
            counts.append(more);
        }
        self.problems.append(&mut other.problems);
    }

    /// Checks that the responses for each page are a permutation of `1..=n`.
    pub fn check(&mut self) {
        for (number, counts) in self.counts.iter_mut().enumerate() {
            counts.sort_unstable();
            if let Some((expected, got)) = (1..).zip(counts.iter()).find(|(expected, got)| expected != *got) {
                let what = if *got < expected { "twice" } else { "but the previous visit was not" };
                self.problems.push(format!("visit {got} of {} was acknowledged {what}", page(number)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems_of(responses: &[u64]) -> Vec<String> {
        let mut all = History::default();
        for response in responses {
            let mut writer = History::default();
            writer.record(3, *response);
            all.merge(writer);
        }
        assert_eq!((all.visits(3), all.visits(2)), (responses.len() as u64, 0));
        all.check();
        all.problems
    }

    #[test]
    fn check_detects_duplicate_and_missing_visits() {
        assert!(problems_of(&[]).is_empty() && problems_of(&[2, 1, 3]).is_empty());
        assert!(problems_of(&[1, 2, 2, 3])[0].contains("visit 2 of /articles/03 was acknowledged twice"));
        assert!(problems_of(&[4, 1, 2])[0].contains("visit 4"));
        assert!(problems_of(&[0, 1]).len() == 1 && problems_of(&[2]).len() == 1);
    }
}
