//! The gate: freeze, drain, open (U1, U2, U6).

use super::{Endpoint, Event, role_name};
use crate::backend::Opening;
use crate::error::{Error, Result};
use crate::types::{Epoch, OpNumber, ReplicaId, View};
use crate::words::GateState;

/// Controls whether the fast path logs, acknowledges and counts. Returned by [`Endpoint::gate`].
///
/// A view change must freeze the gate first. Once the freeze returns, the caller has received every op that
/// this replica acknowledged, and only then may it vote. Nothing is acknowledged or counted until the gate
/// opens again.
///
/// Every opening, even in the same view, resets [`Endpoint::acked`], the rounds in flight (they get no
/// [`Event::Quorum`]), the commit number of [`Event::Commit`] and the op passed to [`Endpoint::acknowledge`].
/// Keys and the incarnations passed to [`Endpoint::expect_incarnation`] are kept.
pub struct Gate<'a>(pub(super) &'a mut Endpoint);

impl Gate<'_> {
    /// Returns the gate's state.
    pub fn state(&self) -> GateState {
        self.0.state
    }

    /// Returns the epoch of the latest opening.
    pub fn epoch(&self) -> Epoch {
        self.0.epoch
    }

    /// Stops appends (U1) and delivers all remaining acknowledged ops to `f` (U2). Returns the last op in the
    /// log.
    ///
    /// # Errors
    ///
    /// [`Error::NotKept`] if `f` does not confirm an [`Event::Keep`].
    pub fn freeze(&mut self, f: &mut dyn FnMut(Event<'_>)) -> Result<OpNumber> {
        let endpoint = &mut *self.0;
        if let Some(mut answers) = endpoint.answers() {
            // L14: what follows may have others lead.
            answers.allow_until(0, 0);
            answers.clear();
        }
        endpoint.path.freeze()?;
        endpoint.drain(f);
        endpoint.keep(f)?;
        endpoint.keep_words();
        endpoint.state = GateState::Frozen;
        Ok(endpoint.follower.held)
    }

    /// Opens the gate as leader of `view`, with a log that ends at `last_op`. This starts a new epoch with no
    /// acks (U6, L8). Inherited ops commit with the first round of this opening (L10).
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the gate is not frozen.
    /// Also fails if waiting for running kernel programs fails.
    pub fn lead(&mut self, view: View, last_op: OpNumber) -> Result<Epoch> {
        let me = self.0.config.me;
        self.open(GateState::Lead, view, me, last_op)
    }

    /// Opens the gate as a follower of `leader` in `view`, with a log that ends at `last_op` (U6).
    ///
    /// **The caller's log up to `last_op` must be a prefix of this leader's log.** The endpoint compares op numbers only. It
    /// acknowledges every Prepare up to `last_op` as a duplicate without delivering it, and each acknowledgement covers all earlier
    /// ops. Opening over entries that the leader does not have can therefore lose a committed write.
    ///
    /// Knowing the leader is not enough. With Raft, keep the gate frozen and replicate by AppendEntries until the last entry of the
    /// log has the current term. With Viewstamped Replication or Multi-Paxos, first install the log of the new view.
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the gate is not frozen; [`Error::Config`] if `leader` is not a member.
    /// Also fails if waiting for running kernel programs fails.
    pub fn follow(&mut self, view: View, leader: ReplicaId, last_op: OpNumber) -> Result<Epoch> {
        self.open(GateState::Follow, view, leader, last_op)
    }

    fn open(&mut self, state: GateState, view: View, leader: ReplicaId, last_op: OpNumber) -> Result<Epoch> {
        let endpoint = &mut *self.0;
        if endpoint.state != GateState::Frozen {
            // Opening over an open gate would lose what was acknowledged and not yet drained.
            let is = role_name(endpoint.state);
            return Err(Error::Role { what: "opening the gate", needs: "be frozen", is });
        }
        if leader.index() >= endpoint.config.members.len() {
            return Err(Error::Config(format!("leader {leader} is not a member")));
        }
        // U9: an opening in the same view makes nothing new of what was heard in it before.
        let same_view = endpoint.epoch != Epoch(0) && (endpoint.view, endpoint.leader_id) == (view, leader);
        endpoint.hearing.open(same_view, leader, last_op);
        (endpoint.state, endpoint.view, endpoint.leader_id) = (state, view, leader);
        endpoint.leader.restart(endpoint.next_epoch());
        endpoint.follower.restart(last_op);
        endpoint.commit_told = OpNumber(0);
        if let Err(e) = endpoint.reopen(true) {
            endpoint.state = GateState::Frozen;
            return Err(e);
        }
        Ok(endpoint.epoch)
    }
}

impl Endpoint {
    /// A new opening at the op that is held. `fresh`: as something else than before.
    pub(super) fn reopen(&mut self, fresh: bool) -> Result<()> {
        if !fresh {
            self.keep_words();
        }
        self.epoch = self.next_epoch();
        self.path.open(&Opening {
            state: self.state,
            epoch: self.epoch,
            view: self.view,
            leader: self.leader_id,
            tail: self.follower.held,
            fresh,
            heard: self.hearing.leader(),
        })?;
        self.tell_durable();
        Ok(())
    }

    fn next_epoch(&self) -> Epoch {
        let again = self.plants().same_epoch && self.epoch != Epoch(0);
        if again { self.epoch } else { self.epoch.next() }
    }

    /// F8: what is durable is tagged with the epoch too.
    pub(super) fn tell_durable(&mut self) {
        if let Some(durable) = self.follower.durable().filter(|op| op.0 > 0) {
            self.path.durable(self.epoch, durable);
        }
    }

    /// F10, U9: what the kernel has heard is tagged with the epoch and would end with it.
    fn keep_words(&mut self) {
        self.follower.commit = self.follower.commit.max(self.path.commit_seen(self.epoch));
        self.hearing.keep(self.path.heard(self.epoch));
    }
}
