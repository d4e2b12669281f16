//! Lets two threads take turns at the event loop, so that the one that has it can sync the log without holding anything up.
//!
//! Passing a write to the log's thread and back takes two wake-ups, which can cost as much CPU time as the rest of the
//! round. A thread that is about to sleep therefore writes the log itself, and *offers* the loop to a spare thread meanwhile.
//! Whatever would have ended its sleep wakes the spare thread instead, which then keeps the loop. The writer becomes the spare.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use crate::platform::Alarm;
use crate::util::lock;

#[derive(Copy, Clone, PartialEq, Eq)]
enum State {
    /// One thread has the loop, and the other is not waiting for it.
    Alone,
    SpareWaits,
    Offered,
    Ended,
}

pub(super) struct Relay {
    /// The alarm is set only under this lock.
    state: Mutex<State>,
    alarm: Alarm,
}

impl Relay {
    pub(super) fn new(alarm: Alarm) -> Self {
        Self { state: Mutex::new(State::Alone), alarm }
    }

    pub(super) fn has_spare(&self) -> bool {
        *lock(&self.state) == State::SpareWaits
    }

    /// Passes the loop to the spare thread after `timeout`, or earlier for an event. Requires [`Self::has_spare`].
    pub(super) fn offer(&self, timeout: Duration) {
        self.change(State::SpareWaits, State::Offered, Some(timeout));
    }

    /// Ends the offer. Returns false if the spare thread has taken the loop.
    pub(super) fn reclaim(&self) -> bool {
        self.change(State::Offered, State::SpareWaits, None)
    }

    /// Waits as the spare thread. Returns true once it has the loop, and false if the loop has ended.
    pub(super) fn wait(&self) -> io::Result<bool> {
        match &mut *lock(&self.state) {
            State::Ended => return Ok(false),
            state => *state = State::SpareWaits,
        }
        while *lock(&self.state) != State::Ended {
            self.alarm.wait()?;
            if self.change(State::Offered, State::Alone, None) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Lets the spare thread end.
    pub(super) fn end(&self) {
        let mut state = lock(&self.state);
        *state = State::Ended;
        self.alarm.set(Some(Duration::ZERO));
    }

    fn change(&self, from: State, to: State, timeout: Option<Duration>) -> bool {
        let mut state = lock(&self.state);
        let applies = *state == from;
        if applies {
            *state = to;
            self.alarm.set(timeout);
        }
        applies
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::fd::AsFd;
    use std::thread;

    use super::*;
    use crate::platform::EventFd;

    const NEVER: Duration = Duration::from_hours(1);

    /// Runs `hold` as the thread that has the loop. Returns whether the spare thread took it.
    fn spare_takes_loop(hold: impl FnOnce(&Relay, &EventFd)) -> Option<bool> {
        let events = EventFd::new().unwrap();
        let relay = Relay::new(Alarm::new(events.as_fd()).unwrap()?);
        thread::scope(|scope| {
            let spare = scope.spawn(|| relay.wait().unwrap());
            while !relay.has_spare() {
                thread::yield_now();
            }
            hold(&relay, &events);
            let has_taken = spare.join().unwrap();
            assert!(!relay.reclaim() && !relay.has_spare());
            Some(has_taken)
        })
    }

    #[test]
    fn spare_thread_takes_an_offered_loop_for_an_event_or_a_timer() {
        let by_event = spare_takes_loop(|relay, events| {
            relay.offer(NEVER);
            events.signal().unwrap();
        });
        let by_timer = spare_takes_loop(|relay, _| relay.offer(Duration::from_micros(1)));
        assert!([by_event, by_timer].iter().all(|taken| *taken != Some(false)));
    }

    #[test]
    fn spare_thread_takes_no_loop_that_was_reclaimed() {
        let taken = spare_takes_loop(|relay, events| {
            relay.offer(NEVER);
            assert!(relay.reclaim());
            events.signal().unwrap();
            assert!(relay.has_spare());
            relay.end();
        });
        assert_ne!(taken, Some(true));
    }
}
