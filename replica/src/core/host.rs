//! What members tell each other of their machines: the clock, room for the state, how long a datagram reaches them, and what they
//! promise to a leader. When they meet, when they look for a new
//! leader, and now and then to the one that they have. Likewise who votes.

use super::Replica;
use super::capacity::UNBOUNDED;
use crate::machine::StateMachine;
use crate::wire::peer::PeerMessage;
use electrode::types::ReplicaId;

impl<M: StateMachine> Replica<M> {
    pub(super) fn tell_host(&mut self, to: ReplicaId) {
        let (unix_ms, state_bytes) = (self.wall_clock_ms, self.own_state_bytes());
        if unix_ms != 0 || state_bytes != UNBOUNDED {
            self.outbox.send(to, PeerMessage::Host { unix_ms, state_bytes });
        }
        if let Some(reach) = self.own_reach() {
            self.outbox.send(to, reach);
        }
        if self.config.takes_trains {
            self.outbox.send(to, PeerMessage::Trains);
        }
        let ns = self.own_vow();
        if ns > 0 {
            self.outbox.send(to, PeerMessage::Vow { ns });
        }
        self.outbox.send(to, self.word_on_voters());
    }

    /// A view ends: its next leader goes by what it hears from now on.
    pub(super) fn forget_hosts(&mut self) {
        self.clocks.forget();
        self.forget_capacities();
        self.forget_reach();
    }

    pub(super) fn on_host(&mut self, from: ReplicaId, unix_ms: u64, state_bytes: u64) {
        self.can_hold(from, state_bytes);
        self.clocks.set(from, self.now, unix_ms);
        self.look_for_wrong_clocks();
    }
}
