//! The follower's side of a node: appends broadcast entries, and controls the gate, which lets the kernel log
//! and acknowledge them.
//!
//! A follower receives broadcasts once it has accepted the leader's *invitation*, which names the log index
//! after which they start. Each broadcast *record* holds consecutive entries.

use electrode::transport::Invitation;
use electrode::types::View;
use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_INDEX, RawNode, StateRole, Storage};

use super::Node;
use super::planted_bug::{PlantedBug, planted};
use crate::{Error, Result, codec, record};

impl<T: Storage> Node<T> {
    /// Appends the received records to raft-rs's log. They may already be acknowledged, so they bypass
    /// `step`, which is allowed to ignore entries.
    pub(super) fn append_records(&mut self) -> Result<()> {
        let raft = &mut self.raw.raft;
        while let Some(record) = self.transport.next_record() {
            let (term, index, stored) = (record.view.0, record.index, raft.raft_log.last_index());
            let entries = record::decode(record).ok_or(Error::Malformed(index))?;
            match stored.checked_sub(index - entries.len() as u64) {
                Some(known) if raft.raft_log.last_term() == term => {
                    let new = entries.get(known as usize..).unwrap_or_default();
                    raft.raft_log.append(new);
                    raft.election_elapsed = 0;
                    self.stats.entries_received += new.len() as u64;
                }
                // Ignore a record that was recovered after a restart, if a later leader has changed the log since.
                _ if raft.term.max(raft.raft_log.last_term()) > term => {}
                _ => return Err(Error::StorageBehind { acknowledged: index, stored }),
            }
        }
        let log = &mut raft.raft_log;
        if self.transport.commit() > log.committed {
            log.commit_to(self.transport.commit().min(log.last_index()));
        }
        Ok(())
    }

    /// Freezes and drains the kernel log around a call that may vote, campaign or truncate, so that the call
    /// sees every acknowledged entry (X2).
    pub(super) fn with_gate_frozen<R>(&mut self, call: impl FnOnce(&mut RawNode<T>) -> R) -> Result<R> {
        // `planted` is false unless a test has enabled that deliberate bug.
        if !planted(PlantedBug::NoFreeze) {
            self.transport.freeze()?;
            self.append_records()?;
        }
        let result = call(&mut self.raw);
        self.reconcile()?;
        self.transport.resume()?;
        Ok(result)
    }

    /// X5: a member that may have lost acknowledged entries must not vote.
    pub(super) fn may_vote(&self) -> bool {
        !self.transport.is_recovering() || planted(PlantedBug::VoteWhileRecovering)
    }

    pub(super) fn step_message(&mut self, message: Message) -> Result<raft::Result<()>> {
        use MessageType::{MsgHeartbeat, MsgRequestPreVote, MsgRequestVote, MsgSnapshot, MsgTimeoutNow};
        let (kind, term) = (message.get_msg_type(), self.raw.raft.term);
        let is_election = matches!(kind, MsgRequestVote | MsgRequestPreVote | MsgTimeoutNow);
        if !self.may_vote() && is_election {
            return Ok(Ok(()));
        }
        if !self.may_vote() && kind == MsgHeartbeat && message.term < term {
            // Reply with the higher term, so that the stale leader steps down. It would normally learn the
            // term when this member campaigns, which a recovering member never does.
            self.raw.raft.msgs.push(codec::message(
                MessageType::MsgAppendResponse,
                message.to,
                message.from,
                term,
            ));
        }
        if kind == MsgHeartbeat
            && message.commit > self.raw.raft.raft_log.last_index()
            && !planted(PlantedBug::NoDrain)
        {
            // X3: raft-rs panics on a commit index beyond its log. The missing entries may still be in the
            // kernel log, so drain that first.
            self.transport.drain()?;
            self.append_records()?;
            if message.commit > self.raw.raft.raft_log.last_index() {
                // This member lost entries in a restart, and the leader sent the heartbeat before it learned of that. Drop it.
                return Ok(Ok(()));
            }
        }
        if kind == MsgTimeoutNow {
            self.on_timeout_now(message)
        } else if is_election || kind == MsgSnapshot || message.term > term {
            self.with_gate_frozen(|raw| raw.step(message))
        } else {
            Ok(self.raw.step(message))
        }
    }

    /// Returns whether raft-rs currently accepts entries from the leader that sent `invitation`.
    fn follows(&self, invitation: &Invitation) -> bool {
        let raft = &self.raw.raft;
        (raft.state, raft.term) == (StateRole::Follower, invitation.view.0)
            && raft.pending_request_snapshot == INVALID_INDEX
            && raft.snap().is_none()
    }

    /// Returns whether the persisted log reaches the invitation's index and ends in the leader's term. By the
    /// log matching property, it is then a prefix of the leader's log (X1).
    fn has_log_for(&self, invitation: &Invitation) -> bool {
        let log = &self.raw.raft.raft_log;
        log.persisted >= invitation.index
            && (log.match_term(log.persisted, invitation.view.0) || planted(PlantedBug::JoinOverStaleTail))
    }

    /// Reports the persisted index to the transport (X4). If the whole log is persisted, this reports every
    /// record as persisted, including those whose entries a later leader has truncated.
    pub(super) fn report_persisted(&mut self) -> Result<()> {
        let log = &self.raw.raft.raft_log;
        if log.persisted == log.last_index() || planted(PlantedBug::AckBeforeSync) {
            self.transport.set_persisted(View(u64::MAX), u64::MAX)?;
        } else if let Ok(term) = log.term(log.persisted) {
            self.transport.set_persisted(View(term), log.persisted)?;
        }
        Ok(())
    }

    pub(super) fn reconcile_follower(&mut self) -> Result<()> {
        if self.transport.following().is_some_and(|joined| !self.follows(&joined)) {
            self.transport.leave()?;
        }
        self.append_records()?;
        self.report_persisted()?;
        if self.transport.invitation().is_some_and(|new| self.follows(&new) && self.has_log_for(&new)) {
            self.transport.join()?;
        }
        self.append_records()
    }
}

/// Returns `false` if this node is the only voter and has unpersisted entries, which draining the kernel log
/// may just have added. It would win the election at once, and raft-rs asserts that a new leader's log is
/// persisted.
pub(super) fn can_campaign<T: Storage>(raw: &RawNode<T>) -> bool {
    !raw.raft.prs().is_singleton() || raw.raft.raft_log.persisted == raw.raft.raft_log.last_index()
}
