//! Writes that members of the first release do not know.
//!
//! Such a member would answer one with an error, go on, and differ from the others. So they are ops of views in which voters can
//! change, and of no earlier ones: the first release believes in no such view, and refuses a data directory that has seen one. The group
//! goes there with the first of these writes, once all its members have said that they know that view, also those that are away now.
//!
//! A member that the leader has never met is not waited for, or a group that began without it could never take these writes. If it
//! turns out to run the first release, it cannot join until it is upgraded.

use std::net::SocketAddr;

use super::Replica;
use crate::machine::StateMachine;
use crate::wire::message::{ClientRequest, ReplyStatus};
use electrode::types::ReplicaSet;

impl<M: StateMachine> Replica<M> {
    /// Whether such a write can be an op of this view. If not, whoever asks is answered, or will be.
    pub(super) fn takes_recent(&mut self, from: SocketAddr, request: ClientRequest<'_>) -> bool {
        let others = self.config.others().iter().filter(|other| self.formation.memory_of(*other) != 0);
        let unheard: ReplicaSet = others.filter(|other| !self.knows_of_changes(*other)).collect();
        if !unheard.is_empty() {
            // Their word may have been lost: they say it again.
            unheard.iter().for_each(|member| self.say_hello(member));
            self.counters.requests_bad += 1;
            self.answer(from, request, ReplyStatus::BadRequest);
        } else {
            self.leave_when_drained();
            if !self.hold(from, &request) {
                self.answer(from, request, ReplyStatus::TryAgain);
            }
        }
        false
    }
}
