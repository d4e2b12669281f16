//! Where the members' logs end (L16): by that a follower knows how far it has to apply before it answers a read.

use std::net::SocketAddr;

use super::{Endpoint, Event, role_name};
use crate::abi::{Header, Kind, Verdict};
use crate::error::{Error, Result};
use crate::types::{OpNumber, ReplicaId, ReplicaSet};
use crate::words::GateState;
use crate::{rules, wire};

impl Endpoint {
    /// Starts a quorum read: asks `targets` for their last op, and returns this endpoint's.
    ///
    /// Members whose gate is open in this view respond with an [`Event::Tail`]: followers from the kernel,
    /// and the leader at its next poll. Requests and responses can be lost.
    ///
    /// The longest log of any responding quorum, counting this member, contains every op committed before
    /// this call. This holds only if `number` is unique within the incarnation, so reuse it only to
    /// retransmit the same request.
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the endpoint is not following.
    #[doc(alias = "quorum_read")]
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
