//! The gate, which enables and freezes the kernel fast path. A view change freezes it, drains the kernel log
//! and reopens it (U1, U2, U6).

use super::{Endpoint, Event};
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
    /// The last op that this follower may have acknowledged in `view`, as of the last freeze (U10). `None` if it does
    /// not bind the next opening.
    acknowledged: Option<OpNumber>,
}

impl GateControl {
    pub(crate) fn new() -> Self {
        Self {
            state: GateState::Frozen,
            view: View(0),
            leader: ReplicaId(0),
            epoch: Epoch(0),
            acknowledged: None,
        }
    }

    pub(crate) fn state(&self) -> GateState {
        self.state
    }

    pub(crate) fn view(&self) -> View {
        self.view
    }

    pub(crate) fn leader(&self) -> ReplicaId {
        self.leader
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Another incarnation of the leader never resumes this view, unless a group that was restored from a backup uses
    /// the view's number again. Its log is then unrelated to this follower's acks.
    pub(crate) fn on_leader_replaced(&mut self) {
        self.acknowledged = None;
    }

    /// A planted bug (U10): forgets the view and its acks.
    #[cfg(all(test, feature = "simulation"))]
    pub(crate) fn forget_view(&mut self) {
        (self.view, self.acknowledged) = (View(0), None);
    }

    /// Returns an error that names the operation `what` unless the gate is in `state`.
    pub(crate) fn require(&self, state: GateState, what: &'static str) -> Result<()> {
        if self.state == state { Ok(()) } else { Err(self.role_error(what, role_names(state).0)) }
    }

    pub(crate) fn role_error(&self, what: &'static str, needs: &'static str) -> Error {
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

    /// Stops appends (U1) and delivers all remaining acknowledged ops to `f` (U2). Returns [`Endpoint::last_op`], which
    /// is the end of a follower's log. Before you vote, also append the batches that you have queued from earlier polls.
    ///
    /// # Errors
    ///
    /// [`Error::NotKept`] if `f` does not confirm a request to persist entries ([`Event::Keep`]).
    pub fn freeze(&mut self, f: &mut dyn FnMut(Event<'_>)) -> Result<OpNumber> {
        let endpoint = &mut *self.0;
        // L14: stop serving cached reads, because another member may become leader after the freeze.
        endpoint.clear_read_cache();
        endpoint.fast_path.freeze()?;
        endpoint.receiver.release_log();
        endpoint.drain(f)?;
        endpoint.persist(f)?;
        endpoint.save_kernel_progress();
        endpoint.record_acknowledged();
        endpoint.gate.state = GateState::Frozen;
        Ok(endpoint.last_op())
    }

    /// Opens the gate as leader of `view`, with a log that ends at `last_op`. This starts a new epoch with no
    /// acks (U6, L8). Inherited ops commit with the first round of this epoch (L10).
    ///
    /// # Errors
    ///
    /// [`Error::Role`] if the gate is not frozen. [`Error::Config`] if `last_op` exceeds 48 bits, or if the gate was
    /// open in a higher view, or in this view under another leader (U10).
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
    /// [`Error::Role`] if the gate is not frozen. [`Error::Config`] in these cases (U10):
    ///
    /// - `leader` is this member or no member, or `last_op` exceeds 48 bits.
    /// - The gate was open in a higher view, or in this view under another leader.
    /// - `last_op` is below an op that this endpoint has acknowledged to that leader in this view.
    /// - The endpoint has the default incarnation, and `last_op` is not 0 at its first opening or before it has heard `leader` (L20).
    ///
    /// Also fails if waiting for running kernel programs fails.
    pub fn follow(&mut self, view: View, leader: ReplicaId, last_op: OpNumber) -> Result<Epoch> {
        self.open(GateState::Follow, view, leader, last_op)
    }

    /// Like [`Self::follow`], for a caller whose op numbers are not positions in its log.
    pub(crate) fn follow_from(&mut self, view: View, leader: ReplicaId, op: OpNumber) -> Result<Epoch> {
        self.0.gate.acknowledged = None;
        self.follow(view, leader, op)
    }

    /// Returns whether the gate was last opened in `view`.
    pub(crate) fn was_opened_in(&self, view: View) -> bool {
        self.0.gate.epoch != Epoch(0) && self.0.gate.view == view
    }

    /// U10: the view never decreases, and it has one leader.
    pub(crate) fn check_view(&self, view: View, leader: ReplicaId) -> Result<()> {
        let gate = &self.0.gate;
        let reason = if view < gate.view {
            format!("cannot return to view {view} from view {}: views never decrease (duty 13)", gate.view)
        } else if self.was_opened_in(view) && leader != gate.leader {
            format!(
                "member {} leads view {view}, not member {leader}: a view has one leader (duty 13)",
                gate.leader
            )
        } else {
            return Ok(());
        };
        Err(Error::Config(reason))
    }

    fn check_opening(
        &self,
        state: GateState,
        view: View,
        leader: ReplicaId,
        last_op: OpNumber,
    ) -> Result<()> {
        let Endpoint { gate, config, incarnations, .. } = &*self.0;
        // Opening an open gate would lose ops that were acknowledged but not yet drained.
        gate.require(GateState::Frozen, "opening the gate")?;
        let reason = if leader.index() >= config.members.len() {
            format!("leader {leader} is not a member")
        } else if state == GateState::Follow && leader == config.me {
            format!("member {leader} cannot follow itself: call `lead` (duty 13)")
        } else if last_op > OpNumber::MAX {
            format!("op {last_op} must fit in 48 bits")
        } else if incarnations.is_random
            && state == GateState::Follow
            && (gate.epoch == Epoch(0) || incarnations.unheard.contains(leader))
            && last_op > OpNumber(0)
        {
            // L20: this endpoint cannot tell the leader that sent those ops from a later incarnation.
            format!(
                "a member that starts with a log, or has one before it hears its leader, here up to op {last_op}, needs a persistent incarnation: set \
                 `EndpointConfig::incarnation`, and increase it at each start (duty 1)"
            )
        } else if let Some(op) = gate.acknowledged
            && (view, leader) == (gate.view, gate.leader)
            && last_op < op
        {
            format!(
                "the log ends at op {last_op}, but this member has acknowledged op {op} in view {view}: append \
                 every `Event::Logged` (duty 10)"
            )
        } else {
            return self.check_view(view, leader);
        };
        Err(Error::Config(reason))
    }

    fn open(&mut self, state: GateState, view: View, leader: ReplicaId, last_op: OpNumber) -> Result<Epoch> {
        self.check_opening(state, view, leader, last_op)?;
        // U9: reopening in the same view must keep the replay protection state.
        let same_view = self.was_opened_in(view);
        let endpoint = &mut *self.0;
        endpoint.gate.acknowledged =
            Some(endpoint.gate.acknowledged.filter(|_| same_view).unwrap_or_default());
        endpoint.receiver.restart(same_view, leader, last_op);
        (endpoint.gate.state, endpoint.gate.view, endpoint.gate.leader) = (state, view, leader);
        endpoint.leader.restart(endpoint.next_epoch(), same_view, last_op);
        endpoint.adapt_gro();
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
        self.receiver.release_log();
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

    /// Records how far a follower may have acknowledged (U10). The kernel log must be frozen and drained.
    pub(super) fn record_acknowledged(&mut self) {
        if self.gate.state == GateState::Follow {
            let op = self.receiver.follower().durable().unwrap_or(self.last_op());
            self.gate.acknowledged = self.gate.acknowledged.map(|earlier| earlier.max(op));
        }
    }

    /// Freezes without draining, because the caller cannot persist any more entries.
    pub(super) fn force_freeze(&mut self) -> Result<()> {
        self.fast_path.freeze()?;
        self.receiver.release_log();
        self.gate.state = GateState::Frozen;
        Ok(())
    }

    fn next_epoch(&self) -> Epoch {
        let reuse = self.planted_bugs().same_epoch && self.gate.epoch != Epoch(0);
        if reuse { self.gate.epoch } else { self.gate.epoch.next() }
    }
}
