//! Decides whether two data directories are compatible (D18). Both members of a handshake evaluate this, each
//! for itself and for the other.

use crate::core::plant::PlantedBug;
use crate::core::{Context, State};
use crate::wire::identity::{Expectation, Identity};

/// How a member's directory relates to a peer's.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The two belong to different clusters (D8).
    OtherCluster,
    /// The member is an initial voter, and lacks the backup from which the peer started (D14).
    LacksBackup,
    /// The member was bootstrapped as new, but the peer remembers an earlier data directory under the same ID (D6).
    BootstrappedAgain,
    /// The group was recovered without the member (D13).
    Fenced,
    /// The member has missed a recovery, which discarded none of its ops.
    MissedRecovery,
    /// The member has missed a recovery, and the peer cannot tell whether that discarded any of its commits (D13).
    Undecided,
    /// One of the two holds or knows of ops that the other's commit history lacks (D17).
    Conflict,
    Compatible,
}

/// Checks whether `member` is compatible with `peer`. `expectation` is what the peer remembers of the member.
/// The first matching case decides.
pub(crate) fn check_compatibility(
    ctx: &Context,
    member: &Identity,
    peer: &Identity,
    expectation: Option<Expectation>,
) -> Verdict {
    // A recovery from empty logs leads to a new cluster ID. A member that it excluded must be treated as
    // fenced, not as part of another cluster.
    let fences = |fencer: &Identity, other: &Identity| {
        fencer.timeline.cluster_id == 0
            && fencer.timeline.fences(other.member)
            && fencer.timeline.number > other.timeline.number
    };
    let checks_cluster =
        !(fences(member, peer) || fences(peer, member) || ctx.planted(PlantedBug::ForeignClusterIdAccepted));
    let is_same_cluster = member.cluster_id == peer.cluster_id || peer.is_replacement && peer.is_blank();
    let has_run = member.is_replacement || checks_cluster && member.cluster_id != 0 && is_same_cluster;
    let has_other_storage =
        expectation.is_some_and(|expectation| ![0, member.storage_id].contains(&expectation.storage_id));
    if checks_cluster && member.is_foreign_to(peer.cluster_id) {
        Verdict::OtherCluster
    } else if !has_run
        && peer.is_from_backup
        && ctx.config.votes(member.member)
        && !ctx.planted(PlantedBug::AdmitsVoterWithoutBackup)
    {
        Verdict::LacksBackup
    } else if !has_run && has_other_storage && !ctx.planted(PlantedBug::RestartAsNewMember) {
        Verdict::BootstrappedAgain
    } else if member.timeline.id != peer.timeline.id && !ctx.planted(PlantedBug::TimelinesMix) {
        check_timeline(ctx, member, peer)
    } else if member.history.conflicts_with(&peer.history) && !ctx.planted(PlantedBug::HistoriesNotCompared) {
        Verdict::Conflict
    } else {
        Verdict::Compatible
    }
}

/// Compares members on different timelines. Each `recover` by the operator starts a new timeline, which is a
/// branch of the log's history.
fn check_timeline(ctx: &Context, member: &Identity, peer: &Identity) -> Verdict {
    let (timeline, mut history) = (peer.timeline, member.history.clone());
    history.rewind(timeline.start);
    if member.timeline.number > timeline.number {
        // The peer is on the older timeline, so the check in the other direction decides.
        Verdict::Compatible
    } else if member.timeline.number == timeline.number {
        Verdict::Conflict
    } else if member.is_blank() {
        Verdict::MissedRecovery
    } else if !member.is_on(timeline.parent) {
        Verdict::Conflict
    } else if timeline.fences(member.member) {
        Verdict::Fenced
    } else if member.log.position() > timeline.start || history.conflicts_with(&peer.history) {
        Verdict::Conflict
    } else if can_check_commits(member, peer) || ctx.planted(PlantedBug::EntersUncheckedTimeline) {
        Verdict::MissedRecovery
    } else {
        Verdict::Undecided
    }
}

/// Returns whether `peer` knows enough to notice that its timeline lacks a commit of `member`. A peer that has
/// just entered the timeline, or has lost its history, may know nothing but the position at which it starts.
fn can_check_commits(member: &Identity, peer: &Identity) -> bool {
    let (committed, start) = (member.history.committed, peer.timeline.start);
    let needs_no_check = committed.op.0 == 0 || committed.view.max(member.log.view) >= start.view;
    let knows_next_view = peer
        .history
        .views
        .iter()
        .any(|next| next.origin.view <= committed.view && committed.view < next.view);
    // Histories are bounded, so nobody may know that view. The wait then ends at a peer with the chosen log,
    // without which no view starts anyway.
    needs_no_check || knows_next_view || peer.log.position().covers(start)
}

/// Returns whether the peer still runs on a data directory that was fenced (excluded) by the `recover` of an
/// older release, which had no timelines. Returns false for a replacement of that directory.
pub(crate) fn has_legacy_fence(state: &State, peer: &Identity, known_storage_id: u32) -> bool {
    let is_newer = peer.is_blank() || known_storage_id != 0 || peer.log.view >= state.last_normal_view();
    state.meta().fenced().contains(peer.member)
        && !(peer.is_replacement && peer.storage_id != known_storage_id && is_newer)
}

/// Returns the rank that decides between two conflicting groups that both serve clients: the lower one stops.
/// A group that has changed its voters outranks one that its initial voters have bootstrapped again.
pub(crate) fn precedence(identity: &Identity) -> impl Ord + use<> {
    (lasting_rank(identity), identity.history.committed, identity.start_id)
}

/// Returns the part of [`precedence`] that a group cannot raise by electing a leader.
pub(crate) fn lasting_rank(identity: &Identity) -> impl Ord + use<> {
    (identity.timeline.number, identity.log.voters.since)
}
