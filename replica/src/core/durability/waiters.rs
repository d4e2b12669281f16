//! Serves the clients that wait for durability (D21).
//!
//! A request waits for the next op. A quorum for that op shows that this replica
//! was still the leader, so the op follows every write that the client has seen acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use electrode::types::{OpNumber, ReplicaSet};

use crate::core::Replica;
use crate::core::plant::PlantedBug;
use crate::core::sessions::Caller;
use crate::machine::StateMachine;
use crate::wire::history::Position;
use crate::wire::message::ReplyStatus;
use crate::wire::sync::{SyncRequest, SyncResponse, TimelineTag};

const WAITERS_MAX: usize = 1 << 16;

#[derive(Debug, Default)]
pub(crate) struct Waiters {
    /// The callers that wait for a commit and for a sync, by op and request, and whether each wants the cluster ID.
    queues: [BTreeMap<(OpNumber, RequestId), (Caller, bool)>; 2],
    requests: BTreeSet<RequestId>,
}

type RequestId = (u64, u64);

impl Waiters {
    fn last_op(&self, needs_sync: bool) -> OpNumber {
        self.queues[usize::from(needs_sync)].last_key_value().map_or(OpNumber(0), |((op, _), _)| *op)
    }

    fn pop(&mut self, needs_sync: bool, upto: OpNumber) -> Option<(OpNumber, (Caller, bool))> {
        let first =
            self.queues[usize::from(needs_sync)].first_entry().filter(|first| first.key().0 <= upto)?;
        let ((op, id), caller) = first.remove_entry();
        self.requests.remove(&id);
        Some((op, caller))
    }
}

impl<M: StateMachine> Replica<M> {
    /// Handles a sync request at the leader.
    pub(in crate::core) fn on_sync_request(&mut self, caller: Caller, command: &[u8]) {
        let Self { ctx, state, syncs, .. } = self;
        let Some(request) =
            SyncRequest::parse(command).filter(|request| ctx.config.durable || !request.needs_sync)
        else {
            return self.reply_bad_request(caller);
        };
        if syncs.waiters.requests.len() >= WAITERS_MAX {
            return self.reply_try_again(caller);
        }
        let earlier = request
            .position
            .filter(|position| position.view == state.view() && position.op <= state.commit());
        if earlier.is_some() && request.needs_sync && state.syncs_in_background() {
            // The leader's own retries end with the quorum, but this client waits for further members.
            syncs.poll_at.get_or_insert(ctx.now + ctx.config.resend_ns);
        }
        if syncs.waiters.requests.insert(caller.id()) {
            let op = earlier.map_or(state.last_op().next(), |position| position.op);
            let waiter = (caller, request == SyncRequest::SYNCED_WITH_CLUSTER_ID);
            syncs.waiters.queues[usize::from(request.needs_sync)].insert((op, caller.id()), waiter);
        }
    }

    pub(in crate::core) fn has_sync_requests(&self) -> bool {
        !self.syncs.waiters.requests.is_empty()
    }

    /// Whether a sync request waits for an op that does not exist yet.
    pub(in crate::core) fn sync_needs_op(&self) -> bool {
        let waiters = &self.syncs.waiters;
        self.has_sync_requests() && waiters.last_op(true).max(waiters.last_op(false)) > self.state.last_op()
    }

    /// Starts the syncs that clients or a membership change wait for, and responds to the clients whose wait is over.
    pub(in crate::core) fn serve_sync_requests(&mut self) {
        let Self { ctx, state, peers, syncs, .. } = self;
        if self.membership.commits_after_sync(ctx, state) {
            syncs.request(ctx, state, peers, state.last_op());
        }
        if syncs.waiters.requests.is_empty() {
            return;
        }
        syncs.request(ctx, state, peers, syncs.waiters.last_op(true).min(state.last_op()));
        for needs_sync in [false, true] {
            // In `disk` mode, a commit implies the syncs of a quorum, but not that of the leader.
            let awaits_reports =
                needs_sync && state.syncs_in_background() && !ctx.planted(PlantedBug::SyncCompletesAtCommit);
            let upto = state.commit().min(match needs_sync {
                true if awaits_reports => peers.quorum_synced(state),
                true => state.stored_op(),
                false => state.last_op(),
            });
            // A new group has its ID once it has applied an op.
            let cluster_id = state.meta().cluster_id();
            let upto = if cluster_id == 0 { upto.min(state.applied()) } else { upto };
            while let Some((op, (caller, wants_cluster_id))) = syncs.waiters.pop(needs_sync, upto) {
                let reached = |member| {
                    if needs_sync { peers.synced(state, member) } else { peers.confirmed(state, member) }
                };
                let members: ReplicaSet =
                    peers.iter().map(|(member, _)| member).filter(|member| reached(*member) >= op).collect();
                let response = SyncResponse {
                    timeline: if ctx.planted(PlantedBug::SyncHidesRecovery) {
                        TimelineTag::default()
                    } else {
                        TimelineTag::new(&state.meta().timeline)
                    },
                    leader: ctx.config.me,
                    members: members.mask(),
                    position: Position { view: state.view(), op },
                };
                let result =
                    match wants_cluster_id && cluster_id != 0 && !ctx.planted(PlantedBug::SyncOmitsClusterId)
                    {
                        true => response.encode_with_cluster_id(cluster_id),
                        false => response.encode(),
                    };
                caller.reply(ctx, state, ReplyStatus::Ok, &result);
            }
        }
    }
}
