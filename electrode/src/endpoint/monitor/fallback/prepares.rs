//! The leader's evidence about its broadcast copies and its followers' kernel acks.
//!
//! A copy has vanished if its op is acknowledged only after a retransmission, which is a unicast from the socket.
//! Kernel acks have vanished if the follower acknowledges only once a retransmission asks for an ack from its socket.
//! Every second retransmission asks for that, so the group makes progress before anything has been decided.

use std::collections::BTreeMap;

use super::{Fallback, State, Via};
use crate::types::{Epoch, OpNumber, ReplicaId, ReplicaSet};

/// The followers that have needed a retransmission recently. The others cost nothing.
#[derive(Debug, Default)]
pub(in crate::endpoint) struct Prepares(BTreeMap<ReplicaId, Follower>);

#[derive(Debug, Default)]
struct Follower {
    copies: Fallback,
    acks: Fallback,
    /// How often the leader has started to retransmit since the last ack. It outlasts a view, because a leader may
    /// step down before its second attempt.
    attempts: u32,
    ops: Ops,
}

/// The part of a follower's state that is valid for one epoch. Each op is the last of its Prepare.
#[derive(Debug, Default)]
struct Ops {
    epoch: Epoch,
    acked: OpNumber,
    sent: OpNumber,
    copied: OpNumber,
    /// The highest op that asked for an ack from the socket.
    socket_acked: OpNumber,
    /// The latest retransmission since the last ack, and who was to acknowledge it.
    resent: Option<(OpNumber, Via)>,
    /// The op that tests the socket's acks.
    ack_sample: Option<OpNumber>,
    copy_sample: Option<CopySample>,
}

#[derive(Debug)]
struct CopySample {
    op: OpNumber,
    via: Via,
    was_resent: bool,
}

impl Prepares {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the followers that must get unicasts instead of copies. While the acks are in doubt, a lost copy would be
    /// mistaken for a lost ack.
    pub(crate) fn without_copies(&self) -> ReplicaSet {
        self.matching(|follower| follower.copies.via() == Via::Socket || !follower.acks.is_healthy())
    }

    /// Returns the followers that must acknowledge new Prepares from their sockets.
    pub(crate) fn socket_acks(&self) -> ReplicaSet {
        self.matching(|follower| follower.acks.via() == Via::Socket)
    }

    pub(crate) fn copies_have_failed(&self) -> bool {
        self.0.values().any(|follower| follower.copies.has_failed())
    }

    fn matching(&self, filter: impl Fn(&Follower) -> bool) -> ReplicaSet {
        self.0.iter().filter(|(_, follower)| filter(follower)).map(|(id, _)| *id).collect()
    }

    /// Reads the match indexes. Call this before each transmission, so that acks are attributed to the right one.
    pub(crate) fn update(&mut self, epoch: Epoch, acked: impl Fn(ReplicaId) -> OpNumber) {
        self.0.retain(|id, follower| {
            if follower.ops.epoch != epoch {
                follower.ops = Ops { epoch, ..Ops::default() };
            }
            let acked = acked(*id);
            acked <= follower.ops.acked || follower.on_ack(acked)
        });
    }

    /// Records the first transmission of `op` to `targets`, of which those in `copied` get a copy from the program.
    pub(crate) fn on_broadcast(&mut self, op: OpNumber, targets: ReplicaSet, copied: ReplicaSet) {
        for (id, follower) in self.0.iter_mut().filter(|(id, _)| targets.contains(**id)) {
            follower.on_sent(op, copied.contains(*id));
        }
    }

    /// Records that the caller resends `op`. Returns whether to ask for an ack from the follower's socket.
    pub(crate) fn on_resend(&mut self, id: ReplicaId, epoch: Epoch, acked: OpNumber, op: OpNumber) -> bool {
        let ops = Ops { epoch, acked, sent: op, ..Ops::default() };
        let follower = self.0.entry(id).or_insert_with(|| Follower { ops, ..Follower::default() });
        // A follower that lags behind the broadcasts gets its first transmissions in this way too.
        let via = if op > follower.ops.sent { follower.on_sent(op, false) } else { follower.on_resent(op) };
        via == Via::Socket
    }

    /// Advances the time, and forgets the members that are no longer among the `peers`.
    pub(crate) fn on_check(&mut self, peers: ReplicaSet) {
        self.0.retain(|id, _| peers.contains(*id));
        for follower in self.0.values_mut() {
            follower.copies.on_check();
            follower.acks.on_check();
        }
    }
}

impl Follower {
    /// Returns who is to acknowledge this first transmission.
    fn on_sent(&mut self, op: OpNumber, is_copied: bool) -> Via {
        let ops = &mut self.ops;
        ops.sent = ops.sent.max(op);
        if self.acks.via() == Via::Socket {
            ops.socket_acked = ops.socket_acked.max(op);
            ops.ack_sample.get_or_insert(op);
        } else if is_copied {
            ops.copied = op;
            ops.copy_sample.get_or_insert(CopySample { op, via: Via::Program, was_resent: false });
        } else if self.copies.state == State::Comparing && ops.acked >= ops.copied {
            // An earlier unicast might be resent only because it waited behind a lost copy.
            ops.copy_sample.get_or_insert(CopySample { op, via: Via::Socket, was_resent: false });
        }
        self.acks.via()
    }

    /// Returns who is to acknowledge this retransmission.
    fn on_resent(&mut self, op: OpNumber) -> Via {
        let ops = &mut self.ops;
        if ops.resent.is_none_or(|(previous, _)| op <= previous) {
            self.attempts = self.attempts.wrapping_add(1);
        }
        if let Some(sample) = &mut ops.copy_sample {
            sample.was_resent |= sample.op == op;
        }
        if ops.ack_sample.take_if(|sample| *sample == op).is_some() {
            self.acks.record(Via::Socket, false);
        }
        // The program keeps its turns after a fallback, because it acknowledges while its process is paused.
        let prefers_socket = !self.acks.is_healthy();
        let via = if prefers_socket == (self.attempts % 2 == 1) { Via::Socket } else { Via::Program };
        if via == Via::Socket {
            ops.socket_acked = ops.socket_acked.max(op);
        }
        ops.resent = Some((op, via));
        via
    }

    /// Records a higher match index. Returns whether the follower still needs watching.
    fn on_ack(&mut self, acked: OpNumber) -> bool {
        let ops = &mut self.ops;
        (ops.acked, self.attempts) = (acked, 0);
        let resent = ops.resent.take();
        let needed_socket = resent == Some((acked, Via::Socket));
        // User space acknowledges the Prepares behind a repaired gap, so that ack says nothing about the program.
        let is_from_program = resent.is_none() && acked > ops.socket_acked;
        if ops.ack_sample.take_if(|sample| *sample <= acked).is_some() {
            self.acks.record(Via::Socket, true);
        } else if needed_socket || is_from_program {
            self.acks.record(Via::Program, is_from_program);
        }
        // If the acks were lost, a retransmission says nothing about the copy.
        if let Some(sample) = ops.copy_sample.take_if(|sample| sample.op <= acked).filter(|_| !needed_socket)
        {
            self.copies.record(sample.via, !sample.was_resent);
        }
        resent.is_some() || ops.copy_sample.is_some() || !self.copies.is_healthy() || !self.acks.is_healthy()
    }
}
