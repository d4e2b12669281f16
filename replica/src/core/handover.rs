//! A leader that is about to be stopped gives its view away, so that nobody has to miss it first.
//!
//! ```text
//!  asked to ──> no new requests; what is in flight commits ──> leaves for a view whose leader holds all of it
//!           ──> that view begins ──> whoever asked meanwhile hears who leads
//! ```
//!
//! For the others it is a view change like any other, of which they hear sooner (U3). A leader also does so before it gives its vote
//! back, and into a view of its own in which [voters can change](super::votes).

use std::net::SocketAddr;

use super::electorate::{CHANGEABLE, leader_of};
use super::plant::Plant;
use super::votes::first_changeable;
use super::{Departure, Intent, NEVER, Replica, Role};
use crate::machine::StateMachine;
use crate::wire::message::{ClientRequest, ReplyStatus};
use electrode::abi::MEMBERS_MAX;
use electrode::types::{ReplicaId, View};

/// Requests that came too late for this leader.
#[derive(Debug)]
pub(super) struct Handover {
    /// What is in flight has had its time by then.
    leave_at: u64,
    /// Nobody asks for the next step.
    by_itself: bool,
    /// Who asked: address, session, request and attempt.
    held: Vec<(SocketAddr, u64, u64, u16)>,
}

impl<M: StateMachine> Replica<M> {
    /// Gives the view away, a step at a time: to be called again and again until it says that there is nothing to wait
    /// for. That is so at once if this replica does not lead, or if nobody could take over.
    pub fn hand_over(&mut self, now: u64) -> bool {
        self.advance(now);
        let successor = match self.role {
            Role::Leader(_) => self.successor(None),
            Role::Freezing(_) | Role::ViewChange(_) => return self.handover.is_none(),
            _ => None,
        };
        let Some(view) = successor else {
            self.release_held();
            return true;
        };
        if !self.planted(Plant::V2) {
            // Once the probe commits, only members that acknowledged it qualify as the successor.
            self.probe_if_idle();
        }
        self.begin_handover(false);
        self.leave_if_drained(view);
        false
    }

    /// Transfers leadership to `to`, or to any voter, and holds back requests while it catches up. Call this while this replica leads,
    /// until it returns true: then the successor did not catch up in time, and the transfer is cancelled.
    pub(crate) fn hand_over_to(&mut self, now: u64, to: Option<ReplicaId>) -> bool {
        self.advance(now);
        self.probe_if_idle();
        self.begin_handover(false);
        if let Some(view) = self.successor(to) {
            self.leave_if_drained(view);
        } else if self.handover.as_ref().is_some_and(|handover| self.now >= handover.leave_at) {
            self.release_held();
        }
        self.handover.is_none()
    }

    fn begin_handover(&mut self, by_itself: bool) {
        let leave_at = self.now + self.config.leader_timeout_ns / 2;
        self.handover.get_or_insert(Handover { leave_at, by_itself, held: Vec::new() });
    }

    fn leave_if_drained(&mut self, view: View) {
        let is_over = self.handover.as_ref().is_some_and(|handover| self.now >= handover.leave_at);
        if is_over || self.is_drained() {
            self.freeze_for(Intent::ChangeView { view, why: Departure::Handover });
        }
    }

    /// Gives the view away as soon as nothing is in flight; where voters cannot change yet, to itself.
    pub(super) fn leave_when_drained(&mut self) {
        self.begin_handover(true);
        self.go_on_leaving();
    }

    /// The next step of that.
    pub(super) fn go_on_leaving(&mut self) {
        if !self.is_leading() || !self.handover.as_ref().is_some_and(|handover| handover.by_itself) {
            return;
        }
        let own = (self.view < CHANGEABLE).then(|| first_changeable(self.config.me));
        match own.or_else(|| self.successor(None)) {
            Some(view) => self.leave_if_drained(view),
            None => self.release_held(),
        }
    }

    /// The next view whose leader is there and has everything that is committed.
    fn successor(&self, only: Option<ReplicaId>) -> Option<View> {
        let Role::Leader(leader) = &self.role else { return None };
        let recent = self.now.saturating_sub(self.config.step_down_ns);
        let electorate = self.electorate();
        let turns = if self.view < CHANGEABLE { self.config.members } else { MEMBERS_MAX };
        let mut views = (1..turns as u64).map(|ahead| View(self.view.0 + ahead));
        views.find(|view| {
            let member = leader_of(*view, self.config.members);
            only.is_none_or(|only| only == member)
                && electorate.has(member)
                && leader.resender.holds(member, self.commit)
                && leader.contact.heard_at(member) >= recent
        })
    }

    fn is_drained(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return true };
        let is_answered = leader.reads.is_empty() && leader.reads_at == NEVER;
        is_answered && leader.batcher.queued_ops() == 0 && self.commit == self.log.last_op()
    }

    /// Keeps who asked, if this replica is on its way out: soon it knows who leads.
    pub(super) fn hold(&mut self, from: SocketAddr, request: &ClientRequest<'_>) -> bool {
        let room = self.config.window_ops as usize;
        let Some(handover) = &mut self.handover else { return false };
        if handover.held.len() >= room {
            return false;
        }
        handover.held.push((from, request.client, request.request, request.attempt));
        true
    }

    /// Whoever waits is told who leads now, be it this replica in another view, and asks there at once.
    pub(super) fn release_held(&mut self) {
        let Some(Handover { held, .. }) = self.handover.take() else { return };
        let status = if self.is_led() { ReplyStatus::NotLeader } else { ReplyStatus::TryAgain };
        for (to, client, request, attempt) in held {
            self.answer(to, ClientRequest { client, request, attempt, command: &[] }, status);
        }
    }
}
