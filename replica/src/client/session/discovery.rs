//! Leader discovery: while a request waits, the client asks every member who leads.
//!
//! Removed members keep their indexes, so most addresses of a long-lived group may be dead, and retrying through them takes too
//! long. The [query](Have::leader_query) does not contain the request, so losing it cannot make a write's
//! outcome unknown. The sessions of a [`Group`] and its clones share one sweep through the members and its
//! result.

use std::time::Instant;

use electrode::types::{ReplicaId, ReplicaSet, View};

use super::{Group, Session, Step};
use crate::wire::message::{ClientReply, FragmentAck, ReplyStatus};

/// Up to this size, ordinary retries reach every member soon enough.
const SMALL_GROUP: usize = 3;
/// Sweeps per retry interval.
const SWEEPS_PER_RETRY: u32 = 2;
/// The first target of a session is a guess. Where members were added, it gets only this fraction of the retry interval.
const FIRST_WAIT_DIVISOR: u32 = 16;

/// The discovery state that the sessions of a group share.
#[derive(Debug, Default)]
pub(super) struct Sweeps {
    next_at: Option<Instant>,
    /// The leader of the highest view that was reported recently.
    hint: Option<Hint>,
}

#[derive(Copy, Clone, Debug)]
struct Hint {
    leader: usize,
    view: View,
    at: Instant,
}

/// The state of discovery for one request.
#[derive(Debug)]
pub(super) struct Discovery {
    /// When the session next sends a query or reads the shared hint.
    pub due: Instant,
    /// When the request was last sent. Older hints are ignored.
    sent_at: Instant,
    /// Members that this session's sweep has yet to query. It starts with the highest ID, because the newest members most likely vote.
    remaining: ReplicaSet,
    /// The recipient and the datagram, if the next thing to send is a query.
    pub query: Option<(usize, Vec<u8>)>,
}

impl Discovery {
    pub fn on_request_sent(&mut self, now: Instant) {
        (self.sent_at, self.query) = (now, None);
    }
}

impl<C> Session<C> {
    /// Enables leader discovery: while a request waits, the session asks every member who leads. This keeps failover fast in a
    /// group that lists removed members.
    ///
    /// [`Self::target`] then changes with each [`Step::Send`], so the caller needs an unconnected socket. It must call
    /// [`Self::on_time`] at [`Self::resend_at`], which every step can change.
    #[must_use]
    pub fn with_discovery(self) -> Self {
        Self { discovers: true, ..self }
    }

    /// Restarts the timer, at the start of a request and whenever its transfer advances.
    pub(super) fn restart_discovery(&mut self, group: &Group, now: Instant) {
        self.discovery = None;
        if !self.discovers || self.download.is_some() || group.members().len() <= SMALL_GROUP {
            return;
        }
        let is_chosen = self.near.is_some() || group.reads_at().is_some() || self.heard;
        let is_guess = self.writes + self.reads == 1 && !is_chosen && group.members().len() > group.voters();
        let wait = if is_guess { group.retry() / FIRST_WAIT_DIVISOR } else { self.retry };
        self.discovery =
            Some(Discovery { due: now + wait, sent_at: now, remaining: ReplicaSet::EMPTY, query: None });
    }

    pub(super) fn query(&self) -> Option<&(usize, Vec<u8>)> {
        self.discovery.as_ref()?.query.as_ref()
    }

    /// Follows a new hint, or sends the next query if one is due.
    pub(super) fn discover(&mut self, group: &Group, now: Instant) -> Step {
        if self.discovery.as_ref().is_some_and(|discovery| now >= discovery.due)
            && self.follow_hint(group, now)
        {
            return Step::Send;
        }
        let Some(discovery) = self.discovery.as_mut().filter(|discovery| now >= discovery.due) else {
            return Step::Wait(self.resend_at());
        };
        let (members, next_at) = (group.members().len(), now + group.retry() / SWEEPS_PER_RETRY);
        if discovery.remaining.is_empty() {
            let mut sweeps = group.sweeps();
            if sweeps.next_at.is_some_and(|at| now < at) {
                discovery.due = next_at;
                return Step::Wait(self.resend_at());
            }
            (sweeps.next_at, discovery.remaining) = (Some(next_at), group.active());
        }
        let member = discovery.remaining.iter().last().unwrap_or(ReplicaId(0));
        discovery.remaining = discovery.remaining.without(member);
        discovery.due = if discovery.remaining.is_empty() { next_at } else { now };
        let mut datagram = Vec::new();
        let is_local = self.near == Some(member.index());
        group.append(&mut datagram, is_local, |out| FragmentAck::leader_query(self.id, members).encode(out));
        discovery.query = Some((member.index(), datagram));
        Step::Send
    }

    /// Handles the response to a query.
    pub(super) fn on_hint(&mut self, group: &Group, reply: &ClientReply<'_>, now: Instant) -> Step {
        match reply.status {
            ReplyStatus::NotLeader => group.merge_addresses(reply.result),
            // The leader itself, if it runs an earlier release.
            ReplyStatus::TryAgain if reply.result == ClientReply::BUSY => {}
            _ => return Step::Wait(self.resend_at()),
        }
        let mut sweeps = group.sweeps();
        // A hint expires, because a group that is bootstrapped again starts at view 0.
        if sweeps.hint.is_none_or(|hint| reply.view >= hint.view || now >= hint.at + group.retry()) {
            sweeps.hint = Some(Hint { leader: reply.leader.index(), view: reply.view, at: now });
        }
        drop(sweeps);
        if self.follow_hint(group, now) { Step::Send } else { Step::Wait(self.resend_at()) }
    }

    /// The leader, if a member has named it since the request was last sent.
    fn hinted_leader(&self, group: &Group) -> Option<usize> {
        let sent_at = self.discovery.as_ref()?.sent_at;
        let hint = group.sweeps().hint?;
        (hint.at >= sent_at && hint.leader < group.members().len()).then_some(hint.leader)
    }

    fn follow_hint(&mut self, group: &Group, now: Instant) -> bool {
        self.hinted_leader(group)
            .is_some_and(|leader| leader != self.asked && self.redirect(group, leader, now))
    }

    /// The member to try when the current target does not serve the request.
    pub(super) fn next_target(&self, group: &Group) -> usize {
        let next = group
            .active()
            .iter()
            .map(ReplicaId::index)
            .min_by_key(|member| (*member <= self.target, *member));
        self.hinted_leader(group).or(next).unwrap_or(0)
    }
}
