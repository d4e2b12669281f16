//! Which founding of the group a directory is of (D8).
//!
//! A group may be founded again under the same names: some directories are new, and one of an earlier founding comes back.
//! Its log and its votes are of another history, and to its replica the new ones look as if they had lost their memory (D6).
//! So each founding has a number. It is made of the first op that the group committed: whoever applies that has the same one, and
//! who got a snapshot in place of it asks its leader. Whoever meets a member that it never met, or whose memory is another one, asks
//! for its number first.
//!
//! As long as either has none, only D6 tells: before the first op there is nothing to lose.

use super::electorate::CHANGEABLE;
use super::{Action, Fatal, Replica, Role, Warning};
use crate::core::plant::Plant;
use crate::digest::Chain;
use crate::machine::StateMachine;
use crate::wire::batch::BatchEntry;
use crate::wire::peer::PeerMessage;
use electrode::types::{ReplicaId, ReplicaSet};

/// Questions to one life that may stay without an answer: members of the first release do not hear them.
const QUESTIONS_MAX: u8 = 8;

/// What one life of a member said.
#[derive(Copy, Clone, Debug, Default)]
struct Said {
    life: u32,
    number: Option<u64>,
    asked: u8,
}

/// What is known of the foundings of others.
#[derive(Debug)]
pub(super) struct Foundings {
    said: Vec<Said>,
    /// Members of another founding, as they said themselves.
    others: ReplicaSet,
}

impl Foundings {
    pub(super) fn new(members: usize) -> Self {
        Self { said: vec![Said::default(); members], others: ReplicaSet::EMPTY }
    }

    pub(super) fn add_member(&mut self) {
        self.said.push(Said::default());
    }

    fn of(&mut self, member: ReplicaId, life: u32) -> &mut Said {
        let said = &mut self.said[member.index()];
        if said.life != life {
            *said = Said { life, ..Said::default() };
        }
        said
    }
}

impl<M: StateMachine> Replica<M> {
    /// Whether a member may be of this replica's founding. If that is open, it is asked, and has to introduce itself again.
    pub(super) fn is_of_this_founding(&mut self, peer: ReplicaId, life: u32, answers: bool) -> bool {
        let own = self.pasts.own.founding();
        if own == 0 || self.planted(Plant::P16) {
            return true;
        }
        let may_be_silent = self.may_run_first_release(peer, life);
        let said = self.foundings.of(peer, life);
        match said.number {
            Some(number) if differ(number, own) => {
                self.is_foreign(peer);
                false
            }
            None if said.asked < QUESTIONS_MAX || !may_be_silent => {
                // Otherwise it may not have heard the question.
                said.asked = said.asked.saturating_add(answers.into());
                self.ask_founding(peer);
                self.say_hello(peer);
                false
            }
            _ => {
                // It may have come back with another directory.
                self.foundings.others = self.foundings.others.without(peer);
                true
            }
        }
    }

    fn ask_founding(&mut self, of: ReplicaId) {
        let number = self.pasts.own.founding();
        self.outbox.send(of, PeerMessage::Founding { number, answers: 0, asks: true });
    }

    /// This replica applied the first op of all.
    pub(super) fn name_founding(&mut self, time_ms: u64, first: BatchEntry<'_>) {
        let chain =
            Chain::default().word(time_ms).word(first.client).word(first.request).bytes(first.command);
        self.keep_founding(chain.value().max(1));
    }

    /// This replica follows. If it does not know the first op, its leader may.
    pub(super) fn learn_founding(&mut self) {
        if self.pasts.own.founding() == 0 {
            self.ask_founding(self.leader());
        }
    }

    /// A member says of which founding it is.
    pub(super) fn on_founding(&mut self, from: ReplicaId, life: u32, number: u64, answers: u32, asks: bool) {
        let is_answer = answers == self.config.incarnation;
        let said = self.foundings.of(from, life);
        // What it has once it keeps. That it has none may have been said long ago.
        if number != 0 || is_answer && said.number.is_none() {
            said.number = Some(number);
        }
        let follows = from == self.leader() && matches!(self.role, Role::Follower(_));
        if follows && number != 0 && self.formation.incarnation(from) == Some(life) {
            self.keep_founding(number);
        }
        self.leave_others();
        if asks {
            let number = self.pasts.own.founding();
            self.outbox.send(from, PeerMessage::Founding { number, answers: life, asks: false });
        }
    }

    /// Whether a member said in this life that it is of another founding.
    pub(super) fn is_of_another_founding(&self, peer: ReplicaId, life: u32) -> bool {
        let said = &self.foundings.said[peer.index()];
        said.life == life && said.number.is_some_and(|number| differ(number, self.pasts.own.founding()))
    }

    fn keep_founding(&mut self, number: u64) {
        if self.pasts.own.founding() == 0 {
            self.pasts.own.be_of(number);
            self.save_past();
            self.send_to_others(&PeerMessage::Founding { number, answers: 0, asks: false });
            self.leave_others();
        }
    }

    /// As long as one of two has no number they deal with each other.
    fn leave_others(&mut self) {
        for peer in self.config.others().iter() {
            let life = self.formation.incarnation(peer);
            if life.is_some_and(|life| self.is_of_another_founding(peer, life)) {
                self.part_from(peer);
                self.heard_electorate = None;
                self.is_foreign(peer);
            }
        }
    }

    /// A member is of another founding. Who is left alone by that has the wrong directory.
    fn is_foreign(&mut self, peer: ReplicaId) {
        if self.foundings.others.contains(peer) {
            return;
        }
        let others = self.foundings.others.with(peer);
        self.foundings.others = others;
        // Who votes by an older log may have no say any more: then it takes most of all members.
        let alone = if self.view < CHANGEABLE {
            let electorate = self.electorate();
            electorate.size() - electorate.count(others.iter()) < electorate.quorum()
        } else {
            2 * others.len() > self.config.everybody()
        };
        // What is in memory alone may be the last that there is of the other founding.
        let keeps = self.config.durable || matches!(self.role, Role::Forming(_) | Role::Recovering(_));
        if alone && keeps {
            self.stop(Fatal::OtherFounding { members: others });
        } else {
            self.outbox.push(Action::Warn(Warning::OtherFounding { member: peer }));
        }
    }
}

/// Two that have a number each, and not the same.
fn differ(one: u64, other: u64) -> bool {
    one != 0 && other != 0 && one != other
}
