//! The client's side of waiting for durability (D21).

use super::Reason;
use crate::wire::sync::TimelineTag;

/// Tracks a caller's acknowledged writes, to tell whether a recovery may have given them up before they were synced.
#[derive(Clone, Debug, Default)]
pub struct UnsyncedWrites {
    /// The timeline of the writes that no sync has covered.
    timeline: Option<TimelineTag>,
    count: u64,
    may_be_lost: bool,
    /// Sync requests with a lower count were sent before the last reset, and may cover lost writes.
    reset_at: u64,
}

impl UnsyncedWrites {
    /// Records that a write was acknowledged in `timeline`.
    pub fn on_write(&mut self, timeline: TimelineTag) {
        self.may_be_lost |= self.timeline.replace(timeline).is_some_and(|earlier| earlier != timeline);
        self.count += 1;
    }

    /// Returns the number of writes so far. Call this before sending a sync request.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Checks that the writes belong to `timeline`.
    ///
    /// # Errors
    ///
    /// [`Reason::WritesLost`], in this and all later calls until [`Self::reset`]. Several tasks may share the
    /// writes, and each must learn of the loss.
    pub fn check(&mut self, timeline: TimelineTag) -> Result<(), Reason> {
        self.may_be_lost |= self.timeline.is_some_and(|own| own != timeline);
        if self.may_be_lost { Err(Reason::WritesLost) } else { Ok(()) }
    }

    /// Handles the response to a sync request that was sent after `count` writes.
    ///
    /// # Errors
    ///
    /// As for [`Self::check`].
    pub fn on_synced(&mut self, count: u64, timeline: TimelineTag) -> Result<(), Reason> {
        if count < self.reset_at {
            return Err(Reason::WritesLost);
        }
        self.check(timeline)?;
        self.timeline.take_if(|_| count == self.count);
        Ok(())
    }

    /// Forgets all writes so far. Sync requests that are in flight fail.
    pub fn reset(&mut self) {
        *self = Self { count: self.count + 1, reset_at: self.count + 1, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_hides_no_loss_from_a_request_in_flight() {
        let (mut writes, recovered) = (UnsyncedWrites::default(), TimelineTag(1));
        writes.on_write(TimelineTag::default());
        let count = writes.count();
        assert_eq!(writes.on_synced(count, recovered), Err(Reason::WritesLost));
        writes.reset();
        assert_eq!(writes.on_synced(count, recovered), Err(Reason::WritesLost));
        assert_eq!(writes.on_synced(writes.count(), recovered), Ok(()));
    }
}
