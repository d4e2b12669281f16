//! The receiving side of a leadership transfer.
//!
//! The leader sends `MsgTimeoutNow` once the follower has acknowledged its log. With kernel acks, the follower may
//! not have applied a membership change by then. raft-rs would ignore the message, so the node repeats it.

use raft::eraftpb::Message;
use raft::{StateRole, Storage};

use super::Node;
use super::follower::can_campaign;
use crate::Result;

/// A `MsgTimeoutNow` that raft-rs has ignored.
pub(super) struct Transfer {
    message: Message,
    /// The applied and the persisted index at the last attempt.
    progress: (u64, u64),
    /// The leader abandons the transfer after an election timeout.
    ticks_left: usize,
}

impl<T: Storage> Node<T> {
    pub(super) fn on_timeout_now(&mut self, message: Message) -> Result<raft::Result<()>> {
        let ticks_left = self.raw.raft.election_timeout();
        self.try_transfer(Transfer { message, progress: (0, 0), ticks_left })
    }

    /// Repeats an ignored `MsgTimeoutNow` if the `Ready` loop has advanced since.
    pub(super) fn resume_transfer(&mut self) -> Result<()> {
        let log = &self.raw.raft.raft_log;
        let transfer = self.transfer.take_if(|transfer| transfer.progress != (log.applied, log.persisted));
        transfer.map_or(Ok(()), |transfer| self.try_transfer(transfer).map(drop))
    }

    pub(super) fn tick_transfer(&mut self) {
        self.transfer.take_if(|transfer| {
            transfer.ticks_left = transfer.ticks_left.saturating_sub(1);
            transfer.ticks_left == 0
        });
    }

    fn try_transfer(&mut self, transfer: Transfer) -> Result<raft::Result<()>> {
        let message = &transfer.message;
        let result = self.with_gate_frozen(|raw| {
            // A log that ends in the leader's term is a prefix of the leader's log.
            let log = &mut raw.raft.raft_log;
            if log.last_term() == message.term {
                log.commit_to(message.commit.min(log.last_index()));
            }
            if can_campaign(raw) { raw.step(message.clone()) } else { Ok(()) }
        })?;
        let (raft, log) = (&self.raw.raft, &self.raw.raft.raft_log);
        let is_behind = log.applied < log.committed || log.persisted < log.last_index();
        if is_behind && (raft.state, raft.term) == (StateRole::Follower, message.term) {
            self.transfer = Some(Transfer { progress: (log.applied, log.persisted), ..transfer });
        }
        Ok(result)
    }
}
