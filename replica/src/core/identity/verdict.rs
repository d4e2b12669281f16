//! Decides whether two data directories are compatible (D18). Both members of a handshake evaluate this, each
//! for itself and for the other.

use electrode::types::View;

use super::FORGOTTEN_VIEWS;
use crate::core::plant::Plant;
use crate::core::{Context, State};
use crate::wire::identity::{Expectation, Identity};

/// How a member's directory relates to a peer's.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// They belong to different clusters (D8).
    Foreign,
    /// The member is an initial voter, and lacks the backup from which the peer started (D14).
    LacksBackup,
    /// The member claims to be new, but the peer knows an earlier directory of it (D6).
    BootstrappedAgain,
    /// The group was recovered without the member (D13).
    Fenced,
    /// The member has missed a recovery, which discarded none of its ops.
    MissedRecovery,
    /// One holds or knows of ops that the other's history lacks (D17).
    Conflict,
    Compatible,
}

/// Judges a member against a peer that `expects` something of it. The first case that applies counts.
pub fn judge(ctx: &Context, member: &Identity, peer: &Identity, expects: Option<Expectation>) -> Verdict {
    // A recovery from empty logs starts a new cluster ID, and its fence still holds.
    let fences = |fencer: &Identity, other: &Identity| {
        fencer.timeline.cluster_id == 0
            && fencer.timeline.fences(other.member)
            && fencer.timeline.number > other.timeline.number
    };
    let checks_cluster = !(fences(member, peer) || fences(peer, member) || ctx.planted(Plant::P16));
    let is_same_cluster = member.cluster_id == peer.cluster_id || peer.is_replacement && peer.is_blank();
    let has_run = member.is_replacement || checks_cluster && member.cluster_id != 0 && is_same_cluster;
    let has_other_storage =
        expects.is_some_and(|expects| ![0, member.storage_id].contains(&expects.storage_id));
    if checks_cluster && member.is_foreign_to(peer.cluster_id) {
        Verdict::Foreign
    } else if !has_run && peer.is_from_backup && ctx.config.votes(member.member) && !ctx.planted(Plant::R1) {
        Verdict::LacksBackup
    } else if !has_run && has_other_storage && !ctx.planted(Plant::A17) {
        Verdict::BootstrappedAgain
    } else if member.timeline.id != peer.timeline.id && !ctx.planted(Plant::O3) {
        judge_timeline(member, peer)
    } else if member.history.conflicts_with(&peer.history) && !ctx.planted(Plant::O2) {
        Verdict::Conflict
    } else {
        Verdict::Compatible
    }
}

fn judge_timeline(member: &Identity, peer: &Identity) -> Verdict {
    let (timeline, mut history) = (peer.timeline, member.history.clone());
    history.rewind(timeline.start);
    if member.timeline.number > timeline.number {
        // The peer's own verdict decides.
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
    } else {
        Verdict::MissedRecovery
    }
}

/// Whether a peer is the directory that a release without timelines has fenced, and not its replacement.
pub fn has_legacy_fence(state: &State, peer: &Identity, known_storage_id: u32) -> bool {
    let is_newer = peer.is_blank() || known_storage_id != 0 || peer.log.view >= state.last_normal_view();
    state.meta().fenced().contains(peer.member)
        && !(peer.is_replacement && peer.storage_id != known_storage_id && is_newer)
}

/// Of two groups that both serve, the one with the lower value stops. A group that has changed its voters is in a higher view than
/// one that its initial voters have bootstrapped again.
pub fn precedence(identity: &Identity) -> impl Ord + use<> {
    (identity.timeline.number, identity.log.voters.since, identity.history.committed, identity.start_id)
}

/// If this replica's directory lacks what a peer expects, returns the view in which it has to recover (D7, D9).
/// `was_incomplete` says that this incarnation has known of missing ops before.
pub fn rollback_view(
    ctx: &Context,
    state: &State,
    expects: Expectation,
    was_incomplete: bool,
) -> Option<View> {
    let (meta, start) = (state.meta(), expects.start);
    let knows_start = match meta.starts.contains(start.id) {
        _ if start.id != 0 && start.view < meta.starts.recovered_view.max(meta.timeline.view) => true,
        Some(true) if start.id == meta.starts.current() => return None,
        Some(is_known) => is_known && start.view <= state.view(),
        // Every peer tells a replacement its view, even one that never met the lost directory.
        None if start.incarnation == 0
            && !(meta.needs_recovery() && crate::core::is_replacement(ctx.config.born)) =>
        {
            return None;
        }
        None => meta.has_incarnation(start.incarnation),
    };
    // A later view may have discarded ops.
    let must_hold = ctx.config.durable && !was_incomplete && state.last_normal_view() <= expects.view;
    // The peer that reported the rollback first may have been far behind.
    let recovery_view = meta.recovery_view(View(0));
    let is_outdated = recovery_view > View(0) && expects.view > recovery_view;
    (!knows_start || must_hold && state.last_op() < expects.held || is_outdated)
        .then(|| View(state.view().max(expects.view).max(start.view).0 + FORGOTTEN_VIEWS))
}
