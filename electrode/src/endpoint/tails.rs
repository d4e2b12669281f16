//! Where the members' logs end (L16): by that a follower knows how far it has to apply before it answers a read.

use std::net::SocketAddr;

use super::{Endpoint, Event, role_name};
use crate::abi::{Header, Kind, Verdict};
use crate::error::{Error, Result};
use crate::types::{OpNumber, ReplicaId, ReplicaSet};
use crate::words::GateState;
use crate::{rules, wire};

impl Endpoint {
    /// Asks `targets` where their logs end, and returns where this one does. Those whose gate is open in this view answer with an
    /// [`Event::Tail`]: followers in their kernels, a leader in its next poll. Questions and answers may get lost.
    ///
    /// Whatever was committed before this call is within the longest log of any quorum that answers, this member counted. So no
    /// `number` may be used twice in a life, but to ask the same question again.
    pub fn ask_tails(&mut self, number: u64, targets: ReplicaSet) -> Result<OpNumber> {
        if self.state != GateState::Follow {
            return Err(Error::Role { what: "asking for tails", needs: "follow", is: role_name(self.state) });
        }
        let targets = targets.intersection(self.config.peers());
        self.queue_each(&[(self.origin.ask_tail(self.view, number, targets), &[])], targets);
        Ok(self.tail())
    }

    /// Last op that is held, here or in the kernel.
    fn tail(&self) -> OpNumber {
        self.follower.held.max(match self.state {
            GateState::Lead => self.leader.sent(),
            _ if self.path.appends() => self.path.tail(),
            _ => OpNumber(0),
        })
    }

    /// A question that no program took, or an answer, of this view.
    pub(super) fn on_tail(
        &mut self,
        kind: Kind,
        header: &Header,
        from: SocketAddr,
        f: &mut dyn FnMut(Event<'_>),
    ) -> std::result::Result<(), Verdict> {
        // A leader's tail is known to its process alone.
        if (kind, self.state) != (Kind::AskTail, GateState::Lead) {
            rules::admit_gate(kind, self.state)?;
        }
        let (me, life) = (self.config.me, self.config.incarnation);
        let expected = |peer: ReplicaId| self.incarnations[peer.index()];
        let sender = rules::admit_peer(me, &self.config.members, expected, header, from)?;
        if kind == Kind::AskTail {
            let tail = wire::tail(header, me, life, self.tail());
            self.queue_each(&[(tail, &[])], ReplicaSet::EMPTY.with(sender));
        } else if header.first.get() == u64::from(life) && header.targets.get() == 1 << me.0 {
            f(Event::Tail { view: self.view, sender, number: header.round_tag.get(), last: header.last() });
        } else {
            return Err(Verdict::DropTarget);
        }
        Ok(())
    }
}
