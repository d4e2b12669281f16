//! Decides whether a kernel program or the socket sends one kind of packet to one destination (F13).
//!
//! A network can drop the packets of a program and deliver those of the socket. Losses alone do not show that, because
//! the destination may be slow, dead or behind a lossy link. After a loss, the two senders therefore take
//! turns. The socket takes over only if the program's packets keep vanishing while its own arrive. Its turns also keep
//! the retransmission timers from backing off, which would slow the decision and could cost an election.
//!
//! The submodules find out what has arrived, from the retransmissions that occur anyway. A healthy group thus sends no
//! additional packet.

mod cached;
mod prepares;
mod replies;
mod tails;
#[cfg(test)]
mod tests;

pub(in crate::endpoint) use self::cached::CachedReplies;
pub(super) use self::prepares::Prepares;
pub(super) use self::replies::Replies;
pub(super) use self::tails::Tails;

/// The score at which the socket takes over. If a tenth of the round trips fail at random, fewer than one sample in ten
/// million reaches it.
const SCORE_MAX: u8 = 8;
/// The socket sends for 2^n checks of the monitor after the nth fallback in a row, and at most for half a minute.
const BACKOFF_MAX: u8 = 6;
/// A finding is forgotten after this many checks without a packet to judge by, which is five minutes.
const IDLE_CHECKS_MAX: u16 = 600;

/// Who has sent a packet.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
enum Via {
    Program,
    Socket,
}

#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Program,
    /// The socket sends until it is known whether one of its packets has arrived.
    Comparing,
    /// The socket sends until the program is tried again.
    Socket { checks_left: u8 },
}

#[derive(Clone, Debug, Default)]
struct Fallback {
    state: State,
    /// Rises with each of the program's packets that is lost, and halves with each that arrives.
    score: u8,
    /// The number of fallbacks since the score was last zero.
    backoff: u8,
    idle_checks: u16,
}

impl Fallback {
    fn via(&self) -> Via {
        if self.state == State::Program { Via::Program } else { Via::Socket }
    }

    /// Returns whether the socket has taken over, and the program's packets have not been seen to arrive since.
    fn has_failed(&self) -> bool {
        self.backoff > 0
    }

    fn is_healthy(&self) -> bool {
        self.score == 0
    }

    /// Records the fate of a packet. One from the previous sender is ignored.
    fn record(&mut self, via: Via, has_arrived: bool) {
        self.idle_checks = 0;
        match (self.state, via, has_arrived) {
            (State::Program, Via::Program, true) if self.score <= 1 => *self = Self::default(),
            (State::Program, Via::Program, true) => self.score /= 2,
            (State::Program, Via::Program, false) if self.score == SCORE_MAX => self.fall_back(),
            (State::Program, Via::Program, false) => {
                (self.state, self.score) = (State::Comparing, self.score + 1)
            }
            (State::Comparing, Via::Socket, true) if self.score == SCORE_MAX => self.fall_back(),
            (State::Comparing, Via::Socket, true) => self.state = State::Program,
            (State::Comparing, Via::Socket, false) if self.score <= 2 => *self = Self::default(),
            // This outweighs the program's last loss, so the score falls while both senders fail.
            (State::Comparing, Via::Socket, false) => {
                (self.state, self.score) = (State::Program, self.score - 2)
            }
            _ => {}
        }
    }

    fn fall_back(&mut self) {
        self.backoff = BACKOFF_MAX.min(self.backoff + 1);
        self.state = State::Socket { checks_left: 1 << self.backoff };
    }

    /// Advances the time by one check of the monitor.
    fn on_check(&mut self) {
        self.idle_checks += 1;
        match &mut self.state {
            _ if self.idle_checks == IDLE_CHECKS_MAX => *self = Self::default(),
            State::Socket { checks_left: 0 } => self.state = State::Program,
            State::Socket { checks_left } => *checks_left -= 1,
            _ => {}
        }
    }
}
