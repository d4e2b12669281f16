//! The coordinator of the operator's `recover` command, which resumes a group that lacks a quorum of intact
//! logs (D13). Each recovery starts a new timeline, which is a branch of the log's history. The coordinator
//! performs no I/O.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, SystemTime};

use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

use super::VIEW_JUMP_AFTER_LOSS;
use crate::core::{LogReport, LogReports, LogState};
use crate::wire::compat::RECONFIGURABLE;
use crate::wire::history::Timeline;
use crate::wire::identity::{Identity, Phase};
use crate::wire::recovery::{Datagram, RecoveryRequest, RecoveryStatus};

/// What [`Membership::recover`](crate::Membership::recover) did, or in a dry run would do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovery {
    /// Each member's log before the recovery, by index. `None`: the member did not respond.
    pub logs: Vec<Option<LogReport>>,
    /// The member with the best log.
    pub source: ReplicaId,
    /// The group keeps everything up to this op. Later writes are lost, even if they were acknowledged.
    pub last_op: OpNumber,
    /// The leader's timestamp on [`Self::last_op`], or `None` if every log is empty.
    pub last_op_time: Option<SystemTime>,
    /// All writes acknowledged before this time are kept, except those of a conflicting history. `None` if no such time is known.
    ///
    /// It can be earlier than [`Self::last_op_time`]: the last ops of the chosen log may be uncommitted, and
    /// a lost data directory may have held different, acknowledged ops at those positions.
    pub complete_until: Option<SystemTime>,
    /// Members whose data directories the group refuses from now on. Their logs stay unchanged. Each can return as a replacement.
    pub fenced: ReplicaSet,
}

/// Why a group was not recovered.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// No member responded.
    #[error("no replica responds: start the replicas with their data directories first")]
    Unreachable,
    /// These members run a release whose recovery can lose data.
    #[error("replicas {0:?} run an older release: restart them with this one, and repeat the recovery")]
    Outdated(ReplicaSet),
    /// This member does not know all members, so it might not find the best log.
    #[error(
        "replica {0} is being contacted by members that it does not list: give it an up-to-date cluster.toml, reload it, and repeat the recovery"
    )]
    UnlistedMembers(ReplicaId),
    /// All responding members have empty logs. Members that cluster.toml does not list may still have data.
    #[error(
        "the logs of all responding replicas are empty: check their volumes, and that cluster.toml lists every member"
    )]
    AllEmpty,
    /// The caller is not on a member's host, or has a key that the members do not accept.
    #[error(
        "a group can be recovered only from the host of one of its members, and in a group with keys only with their current key file"
    )]
    Unauthorized,
    /// The group keeps no log.
    #[error("durability memory keeps no log to recover from")]
    NoLog,
    /// These members did not respond and may hold newer writes, although the others form a quorum. If a data
    /// directory was lost, learners are included, because the record of their promotion may have been lost
    /// too.
    #[error("replicas {0:?} do not respond, and may hold writes that the others lack")]
    Missing(ReplicaSet),
    /// These voters did not respond, and the others do not form a quorum.
    #[error("voters {0:?} do not respond, and the others do not form a quorum")]
    NoQuorum(ReplicaSet),
    /// This voter has ops that the best log lacks, and the others do not form a quorum.
    #[error(
        "replica {0} has a history that conflicts with the best log, and the others do not form a quorum"
    )]
    Conflict(ReplicaId),
    /// The group did not resume in time. It may still do so.
    #[error(
        "the group has not resumed yet: check that its members reach each other, and repeat the recovery"
    )]
    TimedOut,
    /// The socket failed.
    #[error("socket: {0}")]
    Io(#[from] io::Error),
    /// The members' key file cannot be loaded, for this reason.
    #[error("a recovery needs the members' key: {0}")]
    NoKey(String),
}

/// The state of one recovery. The caller keeps exchanging requests and responses with all members, before and
/// after [`Self::plan`].
#[derive(Debug)]
pub(crate) struct Coordinator {
    /// A random value that responses must echo. It also becomes the ID of the new timeline.
    nonce: u64,
    members: usize,
    latest: BTreeMap<ReplicaId, RecoveryStatus>,
    timeline: Timeline,
    /// The processes that the plan depends on, each identified by the random ID that it chose at startup.
    participants: BTreeMap<ReplicaId, u64>,
}

impl Coordinator {
    pub(crate) fn new(members: usize, random: u64) -> Self {
        let (latest, timeline, participants) = Default::default();
        Self { nonce: random, members, latest, timeline, participants }
    }

    pub(crate) fn request(&self, member: ReplicaId) -> Vec<u8> {
        let resume = self.participants.get(&member).map(|start_id| (*start_id, self.timeline));
        RecoveryRequest { nonce: self.nonce, resume, proof: 0 }.encode()
    }

    pub(crate) fn on_response(&mut self, payload: &[u8]) {
        if let Some(status) = RecoveryStatus::parse(payload)
            && status.nonce == self.nonce
            && status.identity.member.index() < self.members
            && status.identity.is_plausible(View(u64::MAX / 2))
        {
            self.latest.insert(status.identity.member, status);
        }
    }

    pub(crate) fn responders(&self) -> ReplicaSet {
        self.latest.keys().copied().collect()
    }

    /// Whether the planned recovery is complete.
    pub(crate) fn is_done(&self) -> bool {
        self.participant_statuses().all(|status| {
            status.identity.timeline == self.timeline
                && (status.identity.phase == Phase::Serving || self.has_caught_up_by_snapshot(status))
        })
    }

    fn participant_statuses(&self) -> impl Iterator<Item = &RecoveryStatus> {
        self.participants.keys().map(|member| &self.latest[member])
    }

    /// A snapshot does not tell a member which view its ops are from. The member therefore reports that it serves only
    /// after the next commit, which never comes in an idle group.
    fn has_caught_up_by_snapshot(&self, status: &RecoveryStatus) -> bool {
        let Identity { phase, view, history, .. } = &status.identity;
        *phase == Phase::Normal
            && history.committed.view < *view
            && self.participant_statuses().any(|RecoveryStatus { identity: other, .. }| {
                other.phase == Phase::Serving
                    && other.view == *view
                    && other.history.committed.op <= status.commit
            })
    }

    /// Like [`Self::plan`], but only if all voters take part and no histories conflict. Absent learners are not
    /// fenced: each can rejoin unless it holds an op that was given up.
    pub(crate) fn plan_unattended(&mut self) -> Option<Recovery> {
        let recovery = self.plan(true).ok()??;
        let voters = recovery.logs[recovery.source.index()]?.voters;
        self.timeline.fenced = 0;
        recovery
            .fenced
            .iter()
            .all(|member| !voters.has(member) && !self.responders().contains(member))
            .then_some(recovery)
    }

    /// Chooses the log to resume from and the members to fence, that is, to exclude. Returns `None` if the
    /// group needs no recovery.
    pub(crate) fn plan(&mut self, allow_missing: bool) -> Result<Option<Recovery>, RecoveryError> {
        let statuses = || self.latest.values();
        if statuses().any(|status| !status.authorized) {
            return Err(RecoveryError::Unauthorized);
        }
        if statuses().any(|status| !status.is_durable) {
            return Err(RecoveryError::NoLog);
        }
        let mut candidates = select_history(statuses().collect());
        let best = candidates.iter().max_by_key(|status| {
            let Identity { log, member, .. } = status.identity;
            (log.position(), log.voters.has(member), member)
        });
        let source = *best.ok_or(RecoveryError::Unreachable)?;
        let LogReport { last_op, voters, .. } = source.identity.log;
        let parent = candidates[0].identity.committed_timeline();
        let members =
            ReplicaSet::all(self.members).iter().chain(voters.voters().iter()).collect::<ReplicaSet>();
        let members = members.difference(ReplicaSet::from_mask(source.removed));
        candidates.retain(|status| status.commit <= last_op && members.contains(status.identity.member));
        if can_elect(&candidates) {
            return Ok(None);
        }

        if let Some(status) = candidates.iter().find(|status| status.lacks_members) {
            return Err(RecoveryError::UnlistedMembers(status.identity.member));
        }
        let participants: ReplicaSet = candidates.iter().map(|status| status.identity.member).collect();
        let (fenced, absent) = (members.difference(participants), members.difference(self.responders()));
        if !voters.is_quorum(self.responders()) {
            return Err(RecoveryError::NoQuorum(absent.intersection(voters.voters())));
        }
        let conflicting = fenced.difference(absent).intersection(voters.voters());
        if let Some(voter) = conflicting.iter().next().filter(|_| !voters.is_quorum(participants)) {
            return Err(RecoveryError::Conflict(voter));
        }
        // If a data directory was lost or rolled back, an absent learner may have been promoted without any responder knowing.
        let knows_voters =
            !candidates.iter().any(|status| status.was_rolled_back || status.identity.is_blank());
        let missing = if knows_voters { absent.intersection(voters.voters()) } else { absent };
        if !missing.is_empty() && !allow_missing {
            return Err(RecoveryError::Missing(missing));
        }
        if last_op == OpNumber(0) && !allow_missing {
            return Err(RecoveryError::AllEmpty);
        }

        let view = statuses()
            .map(|status| status.identity.view.max(status.identity.timeline.view))
            .fold(RECONFIGURABLE, View::max);
        self.timeline = Timeline {
            id: self.nonce,
            number: 1 + statuses().map(|status| status.identity.timeline.number).fold(0, u32::max),
            parent,
            // The view is at least `RECONFIGURABLE`, because only in such views does a learner's log count in an election (M4).
            view: View(view.0 + VIEW_JUMP_AFTER_LOSS),
            start: source.identity.log.position(),
            fenced: fenced.mask(),
            cluster_id: candidates
                .iter()
                .map(|status| status.identity.cluster_id)
                .find(|id| *id != 0)
                .unwrap_or(0),
        };
        self.participants =
            candidates.iter().map(|status| (status.identity.member, status.identity.start_id)).collect();
        let time = |ms| (ms > 0).then(|| SystemTime::UNIX_EPOCH + Duration::from_millis(ms));
        let has_all_logs = knows_voters && fenced.intersection(voters.voters()).is_empty();
        Ok(Some(Recovery {
            logs: ReplicaSet::all(self.members)
                .iter()
                .map(|member| Some(self.latest.get(&member)?.identity.log))
                .collect(),
            source: source.identity.member,
            last_op,
            last_op_time: time(source.last_op_time_ms),
            complete_until: time(if has_all_logs {
                source.last_op_time_ms
            } else {
                source.committed_time_ms
            }),
            fenced,
        }))
    }
}

/// Moves the member with the latest commit to the front, and drops those whose logs belong to another history.
fn select_history(mut statuses: Vec<&RecoveryStatus>) -> Vec<&RecoveryStatus> {
    statuses.sort_by_key(|RecoveryStatus { identity, .. }| {
        let log = identity.log.position();
        let timeline =
            (identity.committed_timeline() == identity.timeline.id).then_some(identity.timeline.number);
        Reverse((log.op > OpNumber(0), timeline.unwrap_or(0), identity.history.committed.min(log), log))
    });
    let Some(first) = statuses.first().map(|status| &status.identity) else { return statuses };
    let mut history = first.history.clone();
    statuses.retain(|RecoveryStatus { identity, .. }| {
        let is_compatible = identity.is_on(first.committed_timeline())
            && !identity.is_foreign_to(first.cluster_id)
            && !identity.history.conflicts_with(&history);
        if is_compatible {
            history.merge(&identity.history);
        }
        is_compatible || identity.member == first.member || identity.log.last_op == OpNumber(0)
    });
    statuses
}

/// Whether the intact members of the newest timeline are a quorum, and hold every op that is known to be committed.
fn can_elect(statuses: &[&RecoveryStatus]) -> bool {
    let all = statuses.iter().map(|status| &status.identity);
    let Some(newest) =
        all.clone().max_by_key(|identity| (identity.timeline.number, identity.history.committed))
    else {
        return false;
    };
    let voting = all.filter(|Identity { timeline, log, member, view, .. }| {
        *timeline == newest.timeline
            && log.state == LogState::Intact
            && (log.voters.has(*member) || *view >= RECONFIGURABLE)
    });
    let mut logs = LogReports::default();
    voting.for_each(|identity| logs.add(identity.member, identity.log));
    logs.can_elect(logs.reported(), newest.history.committed)
}
