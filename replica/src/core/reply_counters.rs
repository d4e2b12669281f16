//! Counts replies to clients, by request kind and outcome.

use crate::machine::RequestKind;
use crate::wire::message::{ClientReply, READ, ReplyStatus};

const OUTCOMES: usize = 7;

/// How a request ended.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request was executed, now or earlier.
    Done,
    /// Another member leads.
    NotLeader,
    /// The leader is overloaded, or the group has no leader.
    TryAgain,
    /// The request is invalid or too long.
    Bad,
    /// The state has reached its size limit.
    Full,
    /// The session is unknown.
    SessionUnknown,
    /// The session has since sent a later request.
    Stale,
}

impl Outcome {
    /// All outcomes.
    pub const ALL: [Self; OUTCOMES] = [
        Self::Done,
        Self::NotLeader,
        Self::TryAgain,
        Self::Bad,
        Self::Full,
        Self::SessionUnknown,
        Self::Stale,
    ];

    fn of(reply: &ClientReply<'_>) -> Self {
        match reply.status {
            ReplyStatus::Ok | ReplyStatus::Large => Self::Done,
            ReplyStatus::NotLeader => Self::NotLeader,
            ReplyStatus::TryAgain => Self::TryAgain,
            ReplyStatus::BadRequest if reply.is_full() => Self::Full,
            ReplyStatus::BadRequest => Self::Bad,
            ReplyStatus::SessionUnknown => Self::SessionUnknown,
            ReplyStatus::Stale => Self::Stale,
        }
    }
}

/// The number of replies for each request kind and outcome.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplyCounters {
    reads: [u64; OUTCOMES],
    writes: [u64; OUTCOMES],
}

impl ReplyCounters {
    pub(super) fn record(&mut self, reply: &ClientReply<'_>) {
        let counts = if reply.request & READ == 0 { &mut self.writes } else { &mut self.reads };
        counts[Outcome::of(reply) as usize] += 1;
    }

    /// Iterates over all counters.
    pub fn iter(&self) -> impl Iterator<Item = (RequestKind, Outcome, u64)> {
        let entries = |kind, counts: [u64; OUTCOMES]| {
            Outcome::ALL.into_iter().zip(counts).map(move |(outcome, count)| (kind, outcome, count))
        };
        entries(RequestKind::Read, self.reads).chain(entries(RequestKind::Write, self.writes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use electrode::types::{ReplicaId, View};

    #[test]
    fn counts_replies_by_kind_and_outcome() {
        let reply = |request, status, result| ClientReply {
            status,
            leader: ReplicaId(0),
            view: View(0),
            client: 1,
            request,
            attempt: 0,
            result,
        };
        let mut counters = ReplyCounters::default();
        counters.record(&reply(1, ReplyStatus::BadRequest, ClientReply::FULL));
        counters.record(&reply(2, ReplyStatus::BadRequest, b""));
        counters.record(&reply(3 | READ, ReplyStatus::Large, b""));
        counters.record(&reply(4 | READ, ReplyStatus::Ok, b""));
        let recorded: Vec<_> = counters.iter().filter(|(.., count)| *count > 0).collect();
        assert_eq!(
            recorded,
            [
                (RequestKind::Read, Outcome::Done, 2),
                (RequestKind::Write, Outcome::Bad, 1),
                (RequestKind::Write, Outcome::Full, 1)
            ]
        );
        assert!(Outcome::ALL.iter().enumerate().all(|(at, outcome)| *outcome as usize == at));
    }
}
