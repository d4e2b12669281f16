//! A member comes, or moves, by an op of the log (M7).
//!
//! Who missed that op may not hear the leader any more, from whom alone it could have it. So all members compare now and then what they
//! know, and tell each other the rest.

use std::net::SocketAddr;

use electrode::abi::MEMBERS_MAX;
use electrode::types::{OpNumber, ReplicaId, View};

use super::probe::{Probed, Purpose};
use super::{Action, NEVER, Obstacle, Replica, VoteChange, Waits};
use crate::machine::StateMachine;
use crate::wire::message::{ClientReply, Have, ReplyStatus};
use crate::wire::peer::PeerMessage;
use crate::wire::place::{Place, Places};

/// Member addresses in the response to a leader query. They keep it within three times the size of the query.
const ADDRESSES_PER_QUERY: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Placing {
    /// The last such op that this replica ordered.
    ordered: (View, OpNumber),
    compare_at: u64,
}

impl<M: StateMachine> Replica<M> {
    /// Where the log has put members, as far as this replica applied it, in any life, or was told.
    pub fn places(&self) -> &Places {
        &self.pasts.own.places
    }

    /// Puts a member that is at `from`, or the next one, at `to`, as far as that can be done now. With `only_tries` nothing is changed.
    pub fn change_place(
        &mut self,
        now: u64,
        member: ReplicaId,
        from: Option<SocketAddr>,
        to: SocketAddr,
        only_tries: bool,
    ) -> VoteChange {
        self.advance(now);
        if !self.is_leading() {
            return VoteChange::NotLeader;
        }
        let next = self.config.everybody();
        if member.index() > next || member.index() >= MEMBERS_MAX {
            return VoteChange::Refused(Obstacle::NotNext { member, next });
        }
        if self.placing.ordered > (self.view, self.commit) {
            return VoteChange::UnderWay(Waits::Commit);
        }
        let is_there = match self.places().get(member) {
            Some(place) => place.address == to && from.is_none_or(|from| place.overrules(from)),
            None => member.index() < self.config.members && from == Some(to),
        };
        if is_there {
            return VoteChange::Done;
        }
        let runs = from.is_some_and(|from| from != to) && self.answers_now(member);
        if runs && let Err(status) = self.check_spare(member) {
            return status;
        }
        if let Some(waits) = self.waits_for_releases() {
            return VoteChange::UnderWay(waits);
        }
        if only_tries {
            self.close_probe(Purpose::Move(member));
            return VoteChange::Possible;
        }
        let waits =
            if runs { Some(Waits::Stop(member)) } else { self.waits_for_view().or(self.waits_for_parts()) };
        if waits.is_none() {
            let op = self.log.last_op().next();
            self.placing.ordered = (self.view, op);
            self.order_own(&self.places().next(member, op, from, to).bytes());
        }
        VoteChange::UnderWay(waits.unwrap_or(Waits::Commit))
    }

    /// Succeeds once a quorum without `member` has acknowledged a probe.
    fn check_spare(&mut self, member: ReplicaId) -> Result<(), VoteChange> {
        let (others, quorum) = (self.electorate().voters().without(member), self.electorate().quorum());
        let refused = VoteChange::Refused(Obstacle::Needed(member));
        if others.iter().filter(|other| self.answers_now(*other)).count() < quorum {
            return Err(refused);
        }
        let Probed { confirmed, timed_out } = self.poll_probe(Purpose::Move(member));
        if others.intersection(confirmed).len() < quorum {
            return Err(if timed_out { refused } else { VoteChange::UnderWay(Waits::RollCall) });
        }
        self.extend_probe(Purpose::Move(member));
        Ok(())
    }

    /// Tells a client who leads. The client knows the first `known` members, and learns the addresses of the next ones.
    pub(super) fn on_leader_query(&mut self, from: SocketAddr, client: u64, known: usize) {
        if !self.is_led() {
            return;
        }
        let (status, leader, view) = (ReplyStatus::NotLeader, self.leader(), self.view);
        let wanted =
            self.places().iter().filter(|place| place.member == leader || place.member.index() >= known);
        let result: Vec<u8> = wanted.take(ADDRESSES_PER_QUERY).flat_map(Place::bytes).collect();
        let reply = ClientReply {
            status,
            leader,
            view,
            client,
            request: Have::LEADER_QUERY,
            attempt: 0,
            result: &result,
        };
        self.outbox.message(from, reply.encoded_bytes(), |out| reply.encode(out));
    }

    /// Takes over what was applied.
    pub(super) fn note_places(&mut self) {
        if self.pasts.own.places.learn(self.service.places().iter()) {
            self.follow_places();
        }
    }

    fn follow_places(&mut self) {
        self.save_past();
        self.outbox.push(Action::FollowPlaces);
    }

    pub(super) fn places_deadline(&self) -> u64 {
        if self.places().is_empty() { NEVER } else { self.placing.compare_at }
    }

    pub(super) fn places_tick(&mut self) {
        if self.now >= self.places_deadline() {
            self.placing.compare_at = self.now + self.config.hello_max_ns;
            self.send_to_others(&PeerMessage::Places { sum: self.places().sum() });
        }
    }

    /// A member says how much it knows.
    pub(super) fn on_places(&mut self, from: ReplicaId, theirs: u64) {
        let sum = self.places().sum();
        if theirs != sum {
            self.pasts.own.places.iter().for_each(|place| self.outbox.send(from, PeerMessage::Place(*place)));
        }
        if theirs > sum {
            self.outbox.send(from, PeerMessage::Places { sum });
        }
    }

    pub(super) fn on_place(&mut self, place: &Place) {
        if self.pasts.own.places.learn([place]) {
            self.follow_places();
        }
    }
}
