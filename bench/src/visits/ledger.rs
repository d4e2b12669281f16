//! What writers were answered, and whether that can be.

/// Pages that all writers visit in turn: each is counted by many of them at once.
pub const PAGES: usize = 16;

/// Name of a page.
pub fn page(number: usize) -> String {
    format!("/articles/{number:02}")
}

/// The answers of one writer, or of all.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// What each page's visits were counted as.
    counts: [Vec<u64>; PAGES],
    /// Writes that failed, and what else is wrong.
    pub problems: Vec<String>,
}

impl Ledger {
    /// A visit of this page was answered.
    pub fn answered(&mut self, page: usize, count: u64) {
        self.counts[page].push(count);
    }

    /// Answers in it.
    pub fn len(&self) -> u64 {
        self.counts.iter().map(|counts| counts.len() as u64).sum()
    }

    /// Whether it has none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How often a page was visited, by the answers.
    pub fn visits(&self, page: usize) -> u64 {
        self.counts[page].len() as u64
    }

    /// Adds what another writer was answered.
    pub fn join(&mut self, mut other: Self) {
        for (counts, more) in self.counts.iter_mut().zip(&mut other.counts) {
            counts.append(more);
        }
        self.problems.append(&mut other.problems);
    }

    /// Every visit was counted, and once: the answers of each page are 1, 2, 3 and so on, in some order.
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

    fn checked(answers: &[u64]) -> Vec<String> {
        let mut all = Ledger::default();
        for answer in answers {
            let mut writer = Ledger::default();
            writer.answered(3, *answer);
            all.join(writer);
        }
        assert_eq!((all.visits(3), all.visits(2)), (answers.len() as u64, 0));
        all.check();
        all.problems
    }

    #[test]
    fn every_visit_counts_once_in_whatever_order_it_was_answered() {
        assert!(checked(&[]).is_empty() && checked(&[2, 1, 3]).is_empty());
        assert!(checked(&[1, 2, 2, 3])[0].contains("visit 2 of /articles/03 was acknowledged twice"));
        assert!(checked(&[4, 1, 2])[0].contains("visit 4"));
        assert!(checked(&[0, 1]).len() == 1 && checked(&[2]).len() == 1);
    }
}
