//! The endpoint's events become the replica's inputs.

use std::collections::VecDeque;
use std::net::SocketAddr;

use electrode::Event;
use electrode::types::OpNumber;

use super::events::{Events, Remedy};
use super::local::Local;
use super::path_mtu::PathMtu;
use super::votes::Wish;
use crate::core::{About, Action, Replica};
use crate::machine::StateMachine;
use crate::wire::codec;
use crate::wire::message::Packet;
use crate::wire::peer::PeerMessage;
use crate::wire::progress::ProgressQuery;
use crate::wire::recovery::{self, Datagram};

/// Status requests answered between two polls; more are dropped, for anybody can ask.
const STATUS_MAX: usize = 4;
/// Warnings of one kind are printed once in so many nanoseconds.
const WARN_EVERY_NS: u64 = 1_000_000_000;
/// The simulator plays the operator, and matches the advice in this text.
const MOVED_AWAY: &str = "members were added or moved without this replica's knowledge. It learns their addresses from any \
     member that it knows; if none of those is running, give it an up-to-date cluster.toml from another host";

/// Sees what the endpoint hands to the replica and what the replica wants done, for checkers.
pub trait Observer: Send {
    /// Is about to be handed to the replica.
    fn event(&mut self, event: &Event<'_>);
    /// Is about to be carried out.
    fn action(&mut self, action: &Action);
}

/// A status request.
#[derive(Copy, Clone, Debug)]
pub(super) struct Asked {
    pub by: SocketAddr,
    pub nonce: u64,
    /// Longest reply: whoever asks in somebody else's name has others send no more than it sends itself.
    pub bytes_max: usize,
}

/// Where the endpoint's events go.
#[derive(Default)]
pub(super) struct Inbox {
    /// Status requests to answer.
    pub asked: VecDeque<Asked>,
    /// What operators ask for, and whose they are.
    pub wishes: VecDeque<(SocketAddr, Wish)>,
    pub path_mtu: PathMtu,
    warned_at: u64,
    pub observer: Option<Box<dyn Observer>>,
    /// What an operator should know.
    pub events: Events,
    /// Requests of this process.
    pub local: Option<Local>,
}

impl Inbox {
    pub fn take<M: StateMachine>(&mut self, replica: &mut Replica<M>, now: u64, event: &Event<'_>) {
        if let Some(observer) = &mut self.observer {
            observer.event(event);
        }
        match *event {
            Event::Logged { view, first, last, payload } => {
                replica.on_logged(now, view, first, last, OpNumber(0), payload);
            }
            Event::Commit { view, commit } => replica.on_commit(view, commit),
            Event::Quorum { last, .. } => replica.on_quorum(now, last),
            Event::Gap { have, missing } => replica.on_gap(now, have, missing),
            Event::Tail { view, sender, number, last } => replica.on_tail_at(now, sender, view, number, last),
            Event::NewerView { view, .. } => replica.on_newer_view(now, view),
            // Nobody can be answered there; those of this process come another way.
            Event::Message { from, .. } if from.port() == 0 => {}
            Event::Message { from, sender, incarnation, fresh, payload } => match Packet::parse(payload) {
                Ok(packet) if self.local.as_mut().is_some_and(|local| local.on_packet(&packet)) => {}
                Ok(Packet::Request(request)) => replica.on_request(now, from, request),
                Ok(Packet::Row(row)) => {
                    row.requests().for_each(|request| replica.on_request(now, from, request))
                }
                Ok(Packet::Part(part)) => replica.on_part(now, from, part),
                Ok(Packet::Have(have)) => replica.on_have(now, from, have),
                Ok(Packet::GetCopy(question)) => replica.on_get_copy(now, from, question),
                Ok(Packet::Peer(bytes)) => match (sender, codec::decode(bytes)) {
                    (Some(sender), Ok(message)) if fresh => {
                        replica.on_member_heard(now, sender, incarnation);
                        replica.on_peer_message(now, sender, incarnation, message);
                    }
                    (Some(sender), Ok(message)) => replica.on_old_message(now, sender, incarnation, message),
                    (None, Ok(message)) => {
                        if fresh && message.is_plausible(replica.view()) {
                            replica.on_unlisted_message(now, &message);
                        }
                        if matches!(message, PeerMessage::Places { sum } if sum > replica.places().sum())
                            && !replica.has_quorum()
                        {
                            self.events.advise(About::default(), Remedy::UpdateConfig, MOVED_AWAY);
                        }
                    }
                    _ => {}
                },
                Ok(Packet::StatusRequest { nonce, bytes }) if self.asked.len() < STATUS_MAX => {
                    if ProgressQuery::of(nonce) == Some(ProgressQuery::Probe) {
                        replica.probe_if_idle();
                    }
                    self.asked.push_back(Asked { by: from, nonce, bytes_max: bytes });
                }
                Ok(Packet::ChangeVote(wish)) if self.wishes.len() < STATUS_MAX => {
                    self.wishes.push_back((from, Wish::Vote(wish)));
                }
                Ok(Packet::ChangePlace(wish)) if self.wishes.len() < STATUS_MAX => {
                    self.wishes.push_back((from, Wish::Place(wish)));
                }
                Ok(Packet::StatusReply { nonce, .. }) => {
                    sender.into_iter().for_each(|sender| self.path_mtu.hear(sender, nonce));
                }
                Ok(Packet::StatusRequest { .. } | Packet::ChangeVote(_) | Packet::ChangePlace(_)) => {}
                Err(_) if replica.on_conditional(now, from, payload) => {}
                Err(_) if self.wishes.len() < STATUS_MAX => {
                    let wish = recovery::Request::parse(payload)
                        .map(Wish::Step)
                        .or_else(|| recovery::RecoveryRequest::parse(payload).map(Wish::Recovery));
                    self.wishes.extend(wish.map(|wish| (from, wish)));
                }
                // Replies are for clients; what is malformed was counted by nobody's wish.
                Ok(
                    Packet::Reply(_)
                    | Packet::RowReply(_)
                    | Packet::Copy(_)
                    | Packet::VoteAnswer(_)
                    | Packet::Roster(_),
                )
                | Err(_) => {}
            },
            Event::Misconfigured { from, config_hash, keys_differ }
                if now.saturating_sub(self.warned_at) >= WARN_EVERY_NS =>
            {
                self.warned_at = now;
                let text = if keys_differ {
                    format!(
                        "ignoring {from}: only one side has a key; give the key to every member or to none"
                    )
                } else {
                    format!(
                        "ignoring {from}: it has a different configuration (hash {config_hash:#018x}); \
                         give every member the same cluster.toml. If the group was re-created, use the new file, and \
                         bootstrap replicas of the old group with an empty directory"
                    )
                };
                self.events.warn(About::default().at(from), &text);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::ReplicaConfig;
    use crate::test_store::Store;
    use crate::wire::peer::PeerMessage;
    use electrode::types::{ReplicaId, View};

    type Replica = crate::core::Replica<Store>;

    const HASH: u64 = 5;

    /// What replica 0 of three does about a message from there.
    fn takes(replica: &mut Replica, sender: Option<u8>, fresh: bool, message: &PeerMessage) -> Vec<Action> {
        let payload = codec::encode(message);
        let from = ([10, 0, 0, 2], 7100).into();
        let sender = sender.map(ReplicaId);
        let event = Event::Message { from, sender, incarnation: 7, fresh, payload: &payload };
        Inbox::default().take(replica, 0, &event);
        std::iter::from_fn(|| replica.next_action())
            .filter(|action| !matches!(action, Action::Say(_)))
            .collect()
    }

    fn replica() -> Replica {
        let config = ReplicaConfig { begins_with_all: false, ..ReplicaConfig::new(ReplicaId(0), 3, 1, HASH) };
        let mut replica = Replica::new(0, config).unwrap();
        while replica.next_action().is_some() {}
        replica
    }

    /// Whoever sends it, from whatever address: no member, no message between members.
    #[test]
    fn messages_between_members_are_members() {
        let hello = PeerMessage::Hello { config_hash: HASH, born: 7 };
        for sender in [None, Some(0), Some(3), Some(255)] {
            assert_eq!(takes(&mut replica(), sender, true, &hello), [], "{sender:?}");
        }
        assert_ne!(takes(&mut replica(), Some(1), true, &hello), []);
    }

    #[test]
    fn a_question_that_was_heard_before_is_not_answered() {
        let mut replica = replica();
        takes(&mut replica, Some(1), true, &PeerMessage::Hello { config_hash: HASH, born: 7 });
        let welcome = PeerMessage::Welcome { config_hash: HASH, incarnation: 1, born: 7 };
        takes(&mut replica, Some(1), true, &welcome);
        replica.on_tick(u64::MAX / 2);
        while replica.next_action().is_some() {}
        assert!(replica.is_leading());
        let question = PeerMessage::AskStartView { view: View(0) };
        assert_eq!(takes(&mut replica, Some(1), false, &question), []);
        assert_eq!(takes(&mut replica, Some(1), true, &question).len(), 1);
    }
}
