//! Leader discovery: while a request waits, the client asks every member who leads.
//!
//! Removed members keep their indexes, so most addresses of a long-lived group may be dead, and retrying through them takes too
//! long. The [query](FragmentAck::leader_query) does not contain the request, so losing it cannot make a write's
//! outcome unknown. A sweep queries each member once. All sessions of a [`Group`] and its clones share the
//! sweeps and their results.

use std::time::{Duration, Instant};

use electrode::types::{ReplicaId, ReplicaSet, View};

use super::Group;
use crate::wire::message::{ClientReply, FragmentAck, ReplyStatus};

/// In groups up to this size, ordinary retries reach every member soon enough.
const SMALL_GROUP: usize = 3;
/// Sweeps per retry interval.
const SWEEPS_PER_RETRY: u32 = 2;
/// Shortens the wait before a new session's first query in a group that has added members, where its initial
/// target is likely to be wrong. The retry interval is divided by this.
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
    due: Instant,
    /// When the request was last sent. Older hints are ignored.
    sent_at: Instant,
    /// Members that this session's sweep has yet to query. It starts with the highest ID, because the newest
    /// members are the most likely to be voters.
    remaining: ReplicaSet,
    /// The recipient and the datagram, if the next thing to send is a query.
    query: Option<(usize, Vec<u8>)>,
}

impl Discovery {
    /// Schedules the first query. Returns `None` if the group is too small to need discovery.
    pub(crate) fn start(group: &Group, target_is_guess: bool, retry: Duration, now: Instant) -> Option<Self> {
        let members = group.members().len();
        (members > SMALL_GROUP).then(|| {
            let has_grown = members > group.voters();
            let wait = if target_is_guess && has_grown { group.retry() / FIRST_WAIT_DIVISOR } else { retry };
            Self { due: now + wait, sent_at: now, remaining: ReplicaSet::EMPTY, query: None }
        })
    }

    pub(crate) fn due(&self) -> Instant {
        self.due
    }

    pub(crate) fn query(&self) -> Option<(usize, &[u8])> {
        self.query.as_ref().map(|(member, datagram)| (*member, &datagram[..]))
    }

    pub(crate) fn on_request_sent(&mut self, now: Instant) {
        (self.sent_at, self.query) = (now, None);
    }

    /// Encodes the next query. Returns `false` if another sweep has started too recently.
    pub(crate) fn write_query(&mut self, group: &Group, session: u64, now: Instant) -> bool {
        let (members, next_at) = (group.members().len(), now + group.retry() / SWEEPS_PER_RETRY);
        if self.remaining.is_empty() {
            let mut sweeps = group.sweeps();
            if sweeps.next_at.is_some_and(|at| now < at) {
                self.due = next_at;
                return false;
            }
            (sweeps.next_at, self.remaining) = (Some(next_at), group.active());
        }
        let member = self.remaining.iter().last().unwrap_or(ReplicaId(0));
        self.remaining = self.remaining.without(member);
        self.due = if self.remaining.is_empty() { next_at } else { now };
        let mut datagram = Vec::new();
        group.append(&mut datagram, |out| FragmentAck::leader_query(session, members).encode(out));
        self.query = Some((member.index(), datagram));
        true
    }

    /// Returns the leader, if a member has named it since the request was last sent.
    pub(crate) fn hinted_leader(&self, group: &Group) -> Option<usize> {
        let hint = group.sweeps().hint?;
        (hint.at >= self.sent_at && hint.leader < group.members().len()).then_some(hint.leader)
    }
}

/// Shares the response to a query with the group's sessions. Returns whether it names a leader.
pub(super) fn record_hint(group: &Group, reply: &ClientReply<'_>, now: Instant) -> bool {
    match reply.status {
        ReplyStatus::NotLeader => group.merge_addresses(reply.result),
        // The leader itself responds like this if it runs an earlier release.
        ReplyStatus::TryAgain if reply.result == ClientReply::BUSY => {}
        _ => return false,
    }
    let mut sweeps = group.sweeps();
    // A hint expires, because a group that is bootstrapped again starts at view 0.
    if sweeps.hint.is_none_or(|hint| reply.view >= hint.view || now >= hint.at + group.retry()) {
        sweeps.hint = Some(Hint { leader: reply.leader.index(), view: reply.view, at: now });
    }
    true
}
