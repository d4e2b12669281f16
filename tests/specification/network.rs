//! The network: a set of messages that only grows.
//!
//! Every message that was ever sent can be delivered at any time, any number of times, or never. So loss,
//! duplication and reordering need no steps of their own.

use crate::state::{Id, Incarnation, Log, Op, Value, View};

/// The leader's request to append an op.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Prepare {
    pub from: Id,
    pub view: View,
    pub leader_epoch: Incarnation,
    pub op: Op,
    pub value: Value,
}

/// A cumulative ack of ops `1..=op`, as proposed in this view by the leader incarnation `leader_epoch` (F9).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ack {
    pub from: Id,
    pub incarnation: Incarnation,
    pub view: View,
    pub leader_epoch: Incarnation,
    pub op: Op,
    /// Whether the source address is that of `from`, so that the ack is not spoofed.
    pub genuine: bool,
}

/// DoViewChange: the vote for a new view. It also stands for StartViewChange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Vote {
    pub from: Id,
    pub incarnation: Incarnation,
    pub view: View,
    pub last_normal_view: View,
    pub log: Log,
}

/// A StartView or NewState message, which carries the leader's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LogMessage {
    pub kind: LogMessageKind,
    pub view: View,
    pub leader_epoch: Incarnation,
    pub log: Log,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum LogMessageKind {
    /// StartView: the log with which the view starts.
    StartView,
    /// NewState, sent by state transfer: the leader's log at some point after the view started.
    NewState,
}

/// A response to a Recovery request, whose nonce is the requester's incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RecoveryResponse {
    pub from: Id,
    pub to: Id,
    pub incarnation: Incarnation,
    pub view: View,
    pub leader_epoch: Incarnation,
    /// Only the view's leader sends its log.
    pub log: Option<Log>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Network {
    prepares: Vec<Prepare>,
    acks: Vec<Ack>,
    votes: Vec<Vote>,
    log_messages: Vec<LogMessage>,
    responses: Vec<RecoveryResponse>,
}

const NON_MEMBER: Id = 9;

impl Network {
    /// Returns a network with only forged messages, which expose planted bug A7: a Prepare from a non-leader,
    /// a spoofed ack of a member, and an ack of a non-member.
    pub fn with_forgeries() -> Self {
        let forged = Value { op: 1, view: 0, incarnation: 0 };
        let ack = |from| Ack { from, incarnation: 1, view: 0, leader_epoch: 1, op: 1, genuine: false };
        Self {
            prepares: vec![Prepare { from: NON_MEMBER, view: 0, leader_epoch: 1, op: 1, value: forged }],
            acks: vec![ack(2), ack(NON_MEMBER)],
            votes: Vec::new(),
            log_messages: Vec::new(),
            responses: Vec::new(),
        }
    }

    pub fn prepares(&self) -> &[Prepare] {
        &self.prepares
    }

    /// Returns all acks. Each one also covers the earlier ops.
    pub fn acks(&self) -> &[Ack] {
        &self.acks
    }

    pub fn votes(&self) -> &[Vote] {
        &self.votes
    }

    pub fn log_messages(&self) -> &[LogMessage] {
        &self.log_messages
    }

    pub fn responses(&self) -> &[RecoveryResponse] {
        &self.responses
    }

    pub fn send_prepare(&mut self, prepare: Prepare) {
        insert(&mut self.prepares, prepare);
    }

    /// Sends an ack. Only a sender's highest ack per leader epoch is kept: acks are cumulative, so lower ones
    /// add no reachable behaviour.
    pub fn send_ack(&mut self, ack: Ack) {
        let same = |other: &Ack| Ack { op: ack.op, ..*other } == ack;
        match self.acks.iter_mut().find(|other| same(other)) {
            Some(other) => other.op = other.op.max(ack.op),
            None => insert(&mut self.acks, ack),
        }
    }

    pub fn send_vote(&mut self, vote: Vote) {
        insert(&mut self.votes, vote);
    }

    pub fn send_log(&mut self, message: LogMessage) {
        insert(&mut self.log_messages, message);
    }

    pub fn send_response(&mut self, response: RecoveryResponse) {
        insert(&mut self.responses, response);
    }

    /// Returns the value that the leader of this view and epoch has at `op`, whether inherited or proposed.
    pub fn leader_value_at(&self, view: View, leader_epoch: Incarnation, op: Op) -> Option<Value> {
        let inherited = self
            .log_messages
            .iter()
            .find(|message| {
                (message.kind, message.view, message.leader_epoch)
                    == (LogMessageKind::StartView, view, leader_epoch)
            })
            .and_then(|message| message.log.get(op));
        let proposed = || {
            let matches = |p: &&Prepare| {
                (p.view, p.leader_epoch, p.op) == (view, leader_epoch, op) && p.from != NON_MEMBER
            };
            self.prepares.iter().find(matches).map(|prepare| prepare.value)
        };
        inherited.or_else(proposed)
    }
}

/// Inserts into a sorted set.
fn insert<T: Ord>(set: &mut Vec<T>, message: T) {
    if let Err(index) = set.binary_search(&message) {
        set.insert(index, message);
    }
}
