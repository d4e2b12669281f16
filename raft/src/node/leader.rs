//! The leader's side of a node: switches each follower between raft-rs's unicast replication and the transport's broadcasts.
//!
//! raft-rs replicates to a follower until the follower has joined the broadcasts. The follower's window of
//! `MsgAppend`s is then set to zero, and its acks reach raft-rs as `MsgAppendResponse`s. raft-rs alone
//! decides what is committed (X6).

use electrode::transport::{PeerState, Transport};
use electrode::types::{ReplicaId, View};
use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_INDEX, ProgressState, Raft, RawNode, StateRole, Storage};

use super::planted_bug::{PlantedBug, planted};
use crate::members::Members;
use crate::{Result, codec, record};

#[derive(Default)]
pub(super) struct Leader {
    /// The IDs of the followers that receive broadcasts. Their in-flight window in raft-rs is zero.
    joined: Vec<u64>,
    /// Whether the current set of voters has been passed to the transport.
    are_voters_set: bool,
}

impl Leader {
    pub(crate) fn on_membership_changed(&mut self) {
        self.are_voters_set = false;
    }

    /// Synchronises the role and follower progress between raft-rs and the transport. It changes no entries,
    /// so it may run between `ready` and `advance`.
    pub(crate) fn reconcile<T: Storage>(
        &mut self,
        raw: &mut RawNode<T>,
        transport: &mut Transport,
        members: &Members,
    ) -> Result<()> {
        let raft = &mut raw.raft;
        let view = (raft.state == StateRole::Leader).then_some(View(raft.term));
        if transport.leading().map(|(view, _)| view) != view {
            transport.leave()?;
            for id in std::mem::take(self).joined {
                raft.adjust_max_inflight_msgs(id, raft.max_inflight);
            }
            // Broadcasts start after the last index. raft-rs has already appended an entry of the new term.
            view.map_or(Ok(()), |view| transport.lead(view, raft.raft_log.last_index()))?;
        }
        let Some((_, last_broadcast)) = transport.leading() else { return Ok(()) };
        if !std::mem::replace(&mut self.are_voters_set, true) {
            let voters = raft.prs().conf().to_conf_state().voters;
            transport.set_voters(members.positions(&voters));
        }
        transport.count_acks();
        for (peer, id) in members.iter().filter(|(peer, _)| *peer != members.me()) {
            self.reconcile_peer(raft, transport, (peer, id), last_broadcast)?;
        }
        // A deliberate bug for tests: commit on a majority of all members, whether or not they are voters.
        if planted(PlantedBug::CommitByThreshold)
            && raft.prs().iter().filter(|(_, progress)| progress.matched >= last_broadcast).count()
                > raft.prs().iter().len() / 2
        {
            raft.raft_log.commit_to(last_broadcast);
        }
        transport.set_commit(raft.raft_log.committed);
        Ok(())
    }

    fn reconcile_peer<T: Storage>(
        &mut self,
        raft: &mut Raft<T>,
        transport: &mut Transport,
        (peer, id): (ReplicaId, u64),
        last_broadcast: u64,
    ) -> Result<()> {
        let (window, had_joined) = (raft.max_inflight, self.joined.contains(&id));
        // raft-rs panics if a leader commits after it has removed itself.
        let can_commit = raft.prs().get(raft.id).is_some();
        let Some(progress) = raft.mut_prs().get_mut(id) else {
            self.joined.retain(|joined| *joined != id);
            transport.exclude(peer);
            return Ok(());
        };
        let is_replicating = progress.state == ProgressState::Replicate;
        let needs_snapshot =
            progress.state == ProgressState::Snapshot || progress.pending_request_snapshot != INVALID_INDEX;
        if needs_snapshot || (had_joined && !is_replicating) {
            transport.exclude(peer);
        }
        match transport.peer_state(peer) {
            PeerState::Joined { matched } => {
                if !had_joined {
                    self.joined.push(id);
                    progress.become_replicate();
                }
                progress.ins.set_cap(0);
                if matched > progress.matched && can_commit {
                    // X7: the ack may be the kernel's, so it does not show that the follower's process runs.
                    let was_active = progress.recent_active || planted(PlantedBug::AckCountsAsActivity);
                    let response = codec::message(MessageType::MsgAppendResponse, id, raft.id, raft.term);
                    raft.step(Message { index: matched, ..response })?;
                    raft.mut_prs().get_mut(id).expect("a response removes no member").recent_active =
                        was_active;
                }
            }
            _ if had_joined => {
                self.joined.retain(|joined| *joined != id);
                progress.ins.set_cap(window);
                if is_replicating {
                    progress.become_probe();
                }
                raft.send_append(id);
            }
            PeerState::Excluded
                if !needs_snapshot && (is_replicating || progress.matched >= last_broadcast) =>
            {
                transport.invite(peer)
            }
            _ => {}
        }
        Ok(())
    }
}

/// Broadcasts the new entries of the next `Ready`, and returns their number.
pub(super) fn broadcast<T: Storage>(raft: &Raft<T>, transport: &mut Transport) -> Result<u64> {
    let Some((_, sent)) = transport.leading() else { return Ok(0) };
    let unstable = raft.raft_log.unstable_entries();
    let mut entries = &unstable[unstable.partition_point(|entry| entry.index <= sent)..];
    let Some(count) = entries.last().map(|last| last.index - sent) else { return Ok(0) };
    assert_eq!(count, entries.len() as u64, "every entry passes through `Node::ready`");
    while let Some((index, record)) = record::encode(&mut entries) {
        transport.broadcast(index, record);
    }
    // Send now, so that the followers persist the entries in parallel with the leader.
    transport.flush()?;
    Ok(count)
}

/// Resets a restarted follower's progress and probes its log. The follower may have lost acknowledged entries
/// (X5), and raft-rs never lowers `matched` itself.
pub(super) fn probe_again<T: Storage>(raft: &mut Raft<T>, id: u64) {
    let (next, is_leader) = (raft.raft_log.last_index() + 1, raft.state == StateRole::Leader);
    if let Some(progress) = raft.mut_prs().get_mut(id).filter(|_| is_leader) {
        progress.become_probe();
        (progress.matched, progress.next_idx, progress.pending_request_snapshot) = (0, next, INVALID_INDEX);
        raft.send_append(id);
    }
}
