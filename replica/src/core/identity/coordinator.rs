//! The operator's side of resuming a group that lacks a quorum of intact logs (D13), without I/O.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, SystemTime};

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use crate::core::{LogReport, Survey};
use crate::wire::recovery::{Datagram, Request, Response, Step};

type Responses = BTreeMap<ReplicaId, Response>;

/// What [`Membership::recover`](crate::Membership::recover) did, or in a dry run would do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovery {
    /// Each member's log before the recovery, by index. `None`: the member did not respond.
    pub logs: Vec<Option<LogReport>>,
    /// The voter with the best log.
    pub source: ReplicaId,
    /// The group keeps everything up to this op. Later writes are lost, even if they were acknowledged.
    pub last_op: OpNumber,
    /// When the leader ordered that op. `None`: every log is empty.
    pub last_op_time: Option<SystemTime>,
    /// Members whose data directories the group refuses from now on. Each can return as a replacement.
    pub fenced: ReplicaSet,
}

/// Why a group was not recovered.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// No member responded.
    #[error(
        "no replica responds: start the replicas with their data directories first (version 0.1.2 or later)"
    )]
    Unreachable,
    /// The caller is not on a member's host.
    #[error("a group can be recovered only from the host of one of its members")]
    Unauthorized,
    /// The group keeps no log.
    #[error("durability memory keeps no log to recover from")]
    NoLog,
    /// These voters did not respond, and the others are a quorum.
    #[error("voters {0:?} do not respond, and may hold writes that the others lack")]
    Missing(ReplicaSet),
    /// These voters did not respond, and the others do not form a quorum.
    #[error("voters {0:?} do not respond, and the others do not form a quorum")]
    NoQuorum(ReplicaSet),
    /// This voter has applied ops that the best log lacks.
    #[error("replica {0} has applied ops that the best log lacks, so the logs cannot be reconciled")]
    Conflict(ReplicaId),
    /// The group did not resume in time. It may still do so.
    #[error(
        "the group has not resumed yet: check that its members reach each other, and repeat the recovery"
    )]
    TimedOut,
    /// The socket failed.
    #[error("socket: {0}")]
    Io(#[from] io::Error),
}

/// The caller keeps exchanging requests and responses with all members, before and after [`Self::plan`].
pub struct Coordinator {
    nonce: u64,
    members: usize,
    latest: Responses,
    plan: Option<(Recovery, Responses)>,
}

impl Coordinator {
    pub fn new(members: usize, random: u64) -> Self {
        Self { nonce: random, members, latest: Responses::new(), plan: None }
    }

    pub fn request(&self, member: ReplicaId) -> Vec<u8> {
        let mut request = Request::new(self.nonce, Step::Inspect);
        if let Some((recovery, seen)) = &self.plan
            && let Some(own) = seen.get(&member)
        {
            let members = recovery.fenced.mask();
            request.seen = (own.incarnation, own.log.map_or(OpNumber(0), |log| log.last_op));
            // Every member knows the fence before any member resumes.
            request.step = match seen.keys().all(|member| self.latest[member].fenced & members == members) {
                true => Step::AcceptLoss { last_op: recovery.last_op },
                false => Step::Fence { members },
            };
        }
        request.encode().into()
    }

    pub fn on_response(&mut self, payload: &[u8]) {
        let is_valid =
            |response: &Response| response.nonce == self.nonce && response.member.index() < self.members;
        if let Some(response) = Response::parse(payload).filter(is_valid) {
            self.latest.insert(response.member, response);
        }
    }

    pub fn responders(&self) -> ReplicaSet {
        self.latest.keys().copied().collect()
    }

    pub fn plan(&mut self, without_missing: bool) -> Result<Option<Recovery>, RecoveryError> {
        let Some(recovery) = plan(&self.latest, self.members, without_missing)? else { return Ok(None) };
        let mut seen = self.latest.clone();
        seen.retain(|member, _| !recovery.fenced.contains(*member));
        self.plan = Some((recovery.clone(), seen));
        Ok(Some(recovery))
    }

    pub fn is_done(&self) -> bool {
        self.plan.as_ref().is_some_and(|(recovery, seen)| {
            seen.keys()
                .map(|member| &self.latest[member])
                .all(|now| now.has_quorum && now.commit > recovery.last_op)
        })
    }
}

/// Chooses the log to resume from and the members to fence. `None`: the group needs no recovery.
fn plan(
    responses: &Responses,
    members: usize,
    without_missing: bool,
) -> Result<Option<Recovery>, RecoveryError> {
    if responses.is_empty() {
        return Err(RecoveryError::Unreachable);
    }
    if responses.values().any(|response| !response.authorized) {
        return Err(RecoveryError::Unauthorized);
    }
    let mut survey = Survey::default();
    for (member, response) in responses {
        survey.add(*member, response.log.ok_or(RecoveryError::NoLog)?);
    }
    if survey.is_quorum(survey.intact()) {
        return Ok(None);
    }
    let (voters, reported) = (survey.voters(), survey.reported());
    let missing = voters.difference(reported);
    let best = survey.best(voters).filter(|_| survey.is_quorum(reported));
    let (source, LogReport { last_op, .. }) = best.ok_or(RecoveryError::NoQuorum(missing))?;
    if !missing.is_empty() && !without_missing {
        return Err(RecoveryError::Missing(missing));
    }
    let ahead: ReplicaSet = reported.iter().filter(|member| responses[member].commit > last_op).collect();
    if let Some(voter) = ahead.intersection(voters).iter().next() {
        return Err(RecoveryError::Conflict(voter));
    }
    let (all, time_ms) = (ReplicaSet::all(members), responses[&source].last_op_time_ms);
    Ok(Some(Recovery {
        logs: all.iter().map(|member| responses.get(&member)?.log).collect(),
        source,
        last_op,
        last_op_time: (time_ms > 0).then(|| SystemTime::UNIX_EPOCH + Duration::from_millis(time_ms)),
        fenced: all
            .difference(reported)
            .difference(ReplicaSet::from_mask(responses[&source].removed))
            .iter()
            .chain(missing.iter())
            .chain(ahead.iter())
            .collect(),
    }))
}

#[cfg(test)]
mod tests {
    use electrode::types::View;

    use super::*;
    use crate::core::{Electorate, LogState};

    /// Responses of a group of three voters and a learner: ID, state, last op and commit.
    fn responses(logs: &[(u8, LogState, u64, u64)]) -> Responses {
        let response = |&(member, state, last_op, commit): &(u8, LogState, u64, u64)| Response {
            nonce: 0,
            member: ReplicaId(member),
            incarnation: 1,
            authorized: true,
            has_quorum: false,
            log: Some(LogReport {
                state,
                view: View(1),
                last_op: OpNumber(last_op),
                voters: Electorate::founders(3),
            }),
            commit: OpNumber(commit),
            last_op_time_ms: 0,
            fenced: 0,
            removed: 0,
            protocol_version: 3,
        };
        logs.iter().map(response).map(|response| (response.member, response)).collect()
    }

    #[test]
    fn a_learner_is_fenced_if_it_is_absent_or_applied_a_lost_op() {
        let voters =
            [(0, 5), (1, 9), (2, 7)].map(|(member, last_op)| (member, LogState::Incomplete, last_op, 0));
        for (commit, fenced) in [(Some(9), 0), (Some(10), 0b1000), (None, 0b1000)] {
            let learner = commit.map(|commit| (3, LogState::Intact, 12, commit));
            let logs: Vec<_> = voters.into_iter().chain(learner).collect();
            let recovery = plan(&responses(&logs), 4, false).unwrap().unwrap();
            assert_eq!((recovery.source.0, recovery.last_op.0, recovery.fenced.mask()), (1, 9, fenced));
        }
    }

    #[test]
    fn recovery_needs_a_quorum_and_the_host_of_a_member() {
        let mut one = responses(&[(0, LogState::Intact, 5, 5)]);
        assert!(
            matches!(plan(&one, 3, true), Err(RecoveryError::NoQuorum(missing)) if missing.mask() == 0b110)
        );
        one.values_mut().for_each(|response| response.authorized = false);
        assert!(matches!(plan(&one, 3, true), Err(RecoveryError::Unauthorized)));
    }
}
