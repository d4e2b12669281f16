//! Which copies of a request may still be applied.
//!
//! A replica that refuses a copy names its attempt number. That settles only a copy that stayed in this process, because a network
//! may deliver a duplicate at any later time.

use crate::wire::cancellation::Cancellation;

/// Copies that are told apart. Those beyond it count as never answered.
const TOLD_APART: u16 = 63;

/// Copies of the request under way that are whole: of a command in parts, those of its last part.
#[derive(Debug, Default)]
pub(super) struct Copies {
    sent: u32,
    /// Not turned down, by attempt.
    open: u64,
    has_left_process: bool,
}

impl Copies {
    /// Number of copies.
    pub fn sent(&self) -> u32 {
        self.sent
    }

    /// Number of the next copy, from 1.
    pub fn next_attempt(&self) -> u16 {
        u16::try_from(self.sent + 1).unwrap_or(u16::MAX).min(Cancellation::ATTEMPT - 1)
    }

    /// That copy is sent.
    pub fn send(&mut self, is_local: bool) {
        self.open |= 1 << (self.next_attempt() - 1).min(TOLD_APART);
        self.sent += 1;
        self.has_left_process |= !is_local;
    }

    /// A replica did nothing with this copy. 0: no copy.
    pub fn turned_down(&mut self, attempt: u16) {
        if (1..=TOLD_APART).contains(&attempt) {
            self.open &= !(1 << (attempt - 1));
        }
    }

    /// Whether a copy is not turned down.
    pub fn is_open(&self) -> bool {
        self.open != 0
    }

    /// Whether none can be applied any more.
    pub fn is_settled(&self) -> bool {
        !self.is_open() && !self.has_left_process
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_settle_only_local_copies_that_are_told_apart() {
        for (count, is_local, is_settled) in
            [(0, false, true), (2, true, true), (1, false, false), (64, true, false)]
        {
            let mut copies = Copies::default();
            (0..count).for_each(|_| copies.send(is_local));
            for attempt in 1..=count {
                copies.turned_down(attempt - 1);
                assert!(copies.is_open());
                copies.turned_down(attempt);
            }
            assert_eq!(copies.is_settled(), is_settled);
        }
    }
}
