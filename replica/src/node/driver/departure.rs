//! A planned end: a leader gives its view away, and tells whoever still asks it who leads now.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::{Driver, DriverError};
use crate::machine::StateMachine;

/// Between two looks at how far it is.
const LOOK: Duration = Duration::from_millis(1);
/// A client's next request may be on its way while the answer to the one before is: so long somebody is there to redirect it.
const LINGER: Duration = Duration::from_millis(100);
/// For the clients of this process to get their last answers.
const LAST_ANSWERS: Duration = Duration::from_secs(1);

impl<M: StateMachine> Driver<M> {
    /// Goes on until the clients of this process `are_answered`: for a second at most, and not once `hurry` is set.
    pub fn serve_until(
        &mut self,
        are_answered: impl Fn() -> bool,
        hurry: &AtomicBool,
    ) -> Result<(), DriverError> {
        let until = Instant::now() + LAST_ANSWERS;
        while !are_answered() && !hurry.load(Ordering::Relaxed) && Instant::now() < until {
            if let Some((timeout, patience)) = self.step()? {
                self.rest(timeout.min(LOOK), patience, hurry)?;
            }
        }
        Ok(())
    }

    /// Leaves the group without being missed, or at once when `hurry` is set. What this replica holds outlives the machine then, if
    /// anything of it outlives the process.
    pub fn depart(&mut self, hurry: &AtomicBool) -> Result<(), DriverError> {
        self.give_away(hurry)?;
        self.close()
    }

    /// Gives a view away, unless `hurry` is set. It takes no longer than the others would take to notice: from then on waiting gains nothing.
    fn give_away(&mut self, hurry: &AtomicBool) -> Result<(), DriverError> {
        let mut until = Instant::now() + Duration::from_nanos(self.replica.config().leader_timeout_ns);
        let mut has_led = false;
        while !hurry.load(Ordering::Relaxed) && Instant::now() < until {
            let is_free = self.hand_over();
            if is_free && !has_led {
                return Ok(());
            }
            if is_free && until.saturating_duration_since(Instant::now()) > LINGER {
                until = Instant::now() + LINGER;
            }
            has_led = true;
            if let Some((timeout, patience)) = self.step()? {
                self.rest(timeout.min(LOOK), patience, hurry)?;
            }
        }
        Ok(())
    }

    /// [`Replica::hand_over`](crate::core::Replica::hand_over).
    pub fn hand_over(&mut self) -> bool {
        self.count_acks();
        self.replica.hand_over(self.endpoint.now_ns())
    }
}
