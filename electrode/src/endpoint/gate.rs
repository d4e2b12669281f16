//! The gate, which enables and freezes the kernel fast path. A view change freezes it, drains the kernel log
//! and reopens it (U1, U2, U6).

use super::{Endpoint, Event, Leader};
use crate::backend::Opening;
use crate::error::{Error, Result};
use crate::types::{Epoch, OpNumber, ReplicaId, View};
use crate::words::GateState;

/// The gate's state, view and epoch. Every transition is in this module.
pub(super) struct GateControl {
    state: GateState,
    view: View,
    leader: ReplicaId,
    /// 0 until the gate first opens.
    epoch: Epoch,
}

impl GateControl {
    pub fn new() -> Self {
        Self { state: GateState::Frozen, view: View(0), leader: ReplicaId(0), epoch: Epoch(0) }
    }

    pub fn state(&self) -> GateState {
        self.state
    }

    pub fn view(&self) -> View {
        self.view
    }

    pub fn leader(&self) -> ReplicaId {
        self.leader
    }

    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns an error that names the operation `what` unless the gate is in `state`.
    pub fn require(&self, state: GateState, what: &'static str) -> Result<()> {
        if self.state == state { Ok(()) } else { Err(self.role_error(what, role_names(state).0)) }
    }

    pub fn role_error(&self, what: &'static str, needs: &'static str) -> Error {
        Error::Role { what, needs, is: role_names(self.state).1 }
    }
}

/// Returns how [`Error::Role`] describes a state: first as the required state, then as the actual one.
fn role_names(state: GateState) -> (&'static str, &'static str) {
    match state {
        GateState::Frozen => ("be frozen", "frozen"),
        GateState::Follow => ("follow", "following"),
        GateState::Lead => ("lead", "leading"),
    }
}

/// Controls whether the fast path logs, acknowledges and counts. Returned by [`Endpoint::gate`].
///
/// A view change must freeze the gate first. Once the freeze returns, the caller has received every op that
/// this replica acknowledged, and only then may it vote. Nothing is acknowledged or counted until the gate
/// opens again.
///
/// Opening the gate, even in the same view, resets [`Endpoint::acked`], the rounds in flight (they get no
/// [`Event::Quorum`]), the commit number of [`Event::Commit`] and the op passed to [`Endpoint::acknowledge`].
/// Keys and the incarnations passed to [`Endpoint::expect_incarnation`] are kept.
pub struct Gate<'a>(pub(super) &'a mut Endpoint);

impl Gate<'_> {
    /// Returns the gate's state.
    pub fn state(&self) -> GateState {
        self.0.gate.state
    }

    /// Returns the current epoch.
    pub fn epoch(&self) -> Epoch {
        self.0.gate.epoch
    }

    /// Stops appends (U1) and delivers all remaining acknowledged ops to `f` (U2). Returns the last op in the
    /// log.
    ///
    /// # Errors
    ///
    /// [`Error::NotKept`] if `f` does not confirm a request to persist entries ([`Event::Keep`]).
    pub fn freeze(&mut self, f: &mut dyn FnMut(Event<'_>)) -> Result<OpNumber> {
        let endpoint = &mut *self.0;
        // L14: stop serving cached reads, because another member may become leader after the freeze.
        endpoint.clear_read_cache();
        endpoint.fast_path.freeze()?;
        endpoint.drain(f)?;
        endpoint.persist(f)?;
        endpoint.save_kernel_progress();
        endpoint.gate.state = GateState::Frozen;
        Ok(endpoint.last_op())
    }

    /// Opens the gate as leader of `view`, with a log that ends at `last_op`. This starts a new epoch with no
    /// acks (U6, L8). Inherited ops commit with the first round of this epoch (L10).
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
        // Opening an open gate would lose ops that were acknowledged but not yet drained.
        endpoint.gate.require(GateState::Frozen, "opening the gate")?;
        if leader.index() >= endpoint.config.members.len() {
            return Err(Error::Config(format!("leader {leader} is not a member")));
        }
        // U9: reopening in the same view must keep the replay protection state.
        let same_view =
            endpoint.gate.epoch != Epoch(0) && (endpoint.gate.view, endpoint.gate.leader) == (view, leader);
        endpoint.receiver.restart(same_view, leader, last_op);
        (endpoint.gate.state, endpoint.gate.view, endpoint.gate.leader) = (state, view, leader);
        endpoint.leader = Leader::new(endpoint.next_epoch());
        if let Err(e) = endpoint.reopen(true) {
            endpoint.gate.state = GateState::Frozen;
            return Err(e);
        }
        Ok(endpoint.gate.epoch)
    }
}

impl Endpoint {
    /// Starts a new epoch at the last delivered op. `fresh` is false if nothing but the tail has changed.
    pub(super) fn reopen(&mut self, fresh: bool) -> Result<()> {
        assert!(self.gate.state != GateState::Frozen, "U6: a new epoch needs a role");
        assert!(self.receiver.is_persisted(), "U2: a new epoch would discard ops that are not persisted");
        if !fresh {
            self.save_kernel_progress();
        }
        self.gate.epoch = self.next_epoch();
        self.fast_path.open(&Opening {
            state: self.gate.state,
            epoch: self.gate.epoch,
            view: self.gate.view,
            leader: self.gate.leader,
            tail: self.last_op(),
            fresh,
            heard: self.receiver.leader_progress(),
        })?;
        self.publish_durable();
        Ok(())
    }

    /// Freezes without draining, because the caller cannot persist any more entries.
    pub(super) fn force_freeze(&mut self) -> Result<()> {
        self.fast_path.freeze()?;
        self.gate.state = GateState::Frozen;
        Ok(())
    }

    fn next_epoch(&self) -> Epoch {
        let reuse = self.planted_bugs().same_epoch && self.gate.epoch != Epoch(0);
        if reuse { self.gate.epoch } else { self.gate.epoch.next() }
    }
}
