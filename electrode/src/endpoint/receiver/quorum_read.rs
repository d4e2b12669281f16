//! Quorum reads (L16): the members' log tails tell a follower how far it must apply before it serves a read.
//! The same responses confirm a leader's view (L9).

use std::net::SocketAddr;

use super::{Endpoint, Event};
use crate::abi::{Header, Kind, Verdict};
use crate::error::Result;
use crate::types::{OpNumber, ReplicaId, ReplicaSet};
use crate::words::GateState;
use crate::{rules, wire};

/// # Reading without the log
///
/// A follower can ask a quorum how far the log extends. A leader can ask whether it still leads, or let its kernel
/// answer repeated reads.
impl Endpoint {
    /// Starts a quorum read: asks `targets` for their last op, and returns this endpoint's.
    ///
    /// Members whose gate is open in this view respond with an [`Event::Tail`]: followers from the kernel,
    /// and the leader at its next poll. Requests and responses can be lost. Without a kernel log, a follower's process responds to
    /// other followers. Its kernel responds to the leader, whose own log is the longest, and may report a shorter log than it has.
    ///
    /// The longest log of any responding quorum, counting this member, contains every op committed before
    /// this call. Such a quorum also shows that no later view had started before this call, which lets a leader
    /// serve reads without a lease or a round. Both hold only if `number` is unique within the incarnation, so
    /// reuse it only to retransmit the same request.
    ///
    /// # Errors
    ///
    /// [`Error::Role`](crate::Error::Role) if the gate is frozen.
    #[doc(alias = "quorum_read")]
    pub fn request_tails(&mut self, number: u64, targets: ReplicaSet) -> Result<OpNumber> {
        if self.gate.state() == GateState::Frozen {
            return Err(self.gate.role_error("asking for tails", "lead or follow"));
        }
        let targets = targets.intersection(self.monitor.peers(&self.config));
        let now = self.now_ns();
        let from_socket =
            targets.iter().filter(|to| self.monitor.tails.on_request(*to, number, now)).collect();
        let request = self.sender.origin().ask_tail(self.gate.view(), number, targets);
        self.queue_requests(&[(request, &[])], targets, from_socket);
        Ok(self.tail())
    }

    /// Returns the last op in the log, including the kernel's part.
    fn tail(&self) -> OpNumber {
        self.receiver.follower.last_op.max(match self.gate.state() {
            GateState::Lead => self.leader.sent(),
            _ if self.fast_path.appends() => self.fast_path.tail(),
            _ => OpNumber(0),
        })
    }

    /// Handles a request for this member's last op (`AskTail`) or a response to one (`Tail`), in the current view.
    pub(super) fn on_tail(
        &mut self,
        kind: Kind,
        header: &Header,
        from: SocketAddr,
        f: &mut dyn FnMut(Event<'_>),
    ) -> std::result::Result<(), Verdict> {
        // A leader asks and responds too, but only in user space: its kernel does not know the tail.
        if self.gate.state() != GateState::Lead {
            rules::admit_gate(kind, self.gate.state())?;
        }
        let (me, incarnation) = (self.config.me, self.config.incarnation);
        let expected = |peer: ReplicaId| self.receiver.incarnations[peer.index()];
        let sender = rules::admit_peer(me, &self.config.members, expected, header, from)?;
        if kind == Kind::AskTail {
            if header.wants_socket_reply() {
                self.on_socket_request(header);
            }
            let tail = wire::tail(header, me, incarnation, self.tail());
            self.queue_unicast(&[(tail, &[])], ReplicaSet::EMPTY.with(sender), false);
        } else if header.first.get() == u64::from(incarnation) && header.targets.get() == 1 << me.0 {
            self.monitor.tails.on_tail(sender, header.round_tag.get());
            f(Event::Tail {
                view: self.gate.view(),
                sender,
                number: header.round_tag.get(),
                last: header.last(),
            });
        } else {
            return Err(Verdict::DropTarget);
        }
        Ok(())
    }
}
