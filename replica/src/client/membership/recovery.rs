//! The operator's side of resuming a group that lacks a quorum of intact logs (D13).

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant, SystemTime};

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::{Membership, PATIENCE, STEP, response};
use crate::client::session::random_id;
use crate::client::socket::{ignore_transient, receive};
use crate::core::{LogReport, Survey};
use crate::wire::recovery::{Datagram, Request, Response, Step};

type Responses = BTreeMap<ReplicaId, Response>;

/// What [`Membership::recover`] did, or in a dry run would do.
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

impl Membership {
    /// Resumes a `process` or `disk` group from its best log, after a majority has lost log entries or whole data directories.
    /// **Acknowledged writes that no running voter holds are lost.** The members must be running. Returns `None`, and changes nothing,
    /// if a quorum of voters has intact logs.
    ///
    /// With `without_missing`, a quorum of voters is enough. Members that do not respond are [fenced](Recovery::fenced).
    ///
    /// # Errors
    /// Nothing has changed, except after [`RecoveryError::TimedOut`] and [`RecoveryError::Io`]. The call can be repeated.
    #[doc(alias = "disaster recovery")]
    pub fn recover(&mut self, without_missing: bool) -> Result<Option<Recovery>, RecoveryError> {
        let members = self.list()?.len();
        let (mut seen, start) = (Responses::new(), Instant::now());
        let nonce = random_id();
        while seen.len() < self.group.active().len() && start.elapsed() < PATIENCE {
            self.exchange(nonce, Step::Inspect, &Responses::new(), &mut seen)?;
        }
        let Some(recovery) = plan(&seen, members, without_missing)? else { return Ok(None) };
        if !self.only_tries {
            seen.retain(|member, _| !recovery.fenced.contains(*member));
            // Every member knows the fence before any member resumes.
            let members = recovery.fenced.mask();
            self.repeat(Step::Fence { members }, &seen, |response| response.fenced & members == members)?;
            let serves = |response: &Response| response.has_quorum && response.commit > recovery.last_op;
            self.repeat(Step::AcceptLoss { last_op: recovery.last_op }, &seen, serves)?;
        }
        Ok(Some(recovery))
    }

    /// Repeats a step until it is done at all members that were `seen`.
    fn repeat(
        &self,
        step: Step,
        seen: &Responses,
        is_done: impl Fn(&Response) -> bool,
    ) -> Result<(), RecoveryError> {
        let (nonce, start, mut latest) = (random_id(), Instant::now(), Responses::new());
        while !seen.keys().all(|member| latest.get(member).is_some_and(&is_done)) {
            if start.elapsed() >= self.timeout {
                return Err(RecoveryError::TimedOut);
            }
            self.exchange(nonce, step, seen, &mut latest)?;
        }
        Ok(())
    }

    /// Sends one request to each member and collects responses for a moment. Only members that were `seen` take the step.
    fn exchange(&self, nonce: u64, step: Step, seen: &Responses, latest: &mut Responses) -> io::Result<()> {
        let (mut packet, mut buffer) = (Vec::new(), [0; 2048]);
        let addresses = self.group.members();
        for (member, address) in self.group.active().iter().map(|member| (member, addresses[member.index()]))
        {
            let seen = seen.get(&member).and_then(|seen| Some((seen.incarnation, seen.log?.last_op)));
            self.group.encode_payload(
                &Request { nonce, seen: seen.unwrap_or_default(), step }.encode(),
                &mut packet,
            );
            ignore_transient(self.socket.send_to(&packet, address))?;
        }
        let end = Instant::now() + STEP;
        while Instant::now() < end {
            let Some(length) = receive(&self.socket, &mut buffer, end)? else { continue };
            if let Some(response) = response(self.group.decrypt(&mut buffer[..length]))
                .filter(|r| r.nonce == nonce && r.member.index() < addresses.len())
            {
                latest.insert(response.member, response);
            }
        }
        Ok(())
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
