//! What another member says goes to whom it concerns, if it counts.

use super::fetch::Chunk;
use super::log::LogEntry;
use super::{CHANGEABLE, Replica, Role};
use crate::machine::StateMachine;
use crate::wire::peer::PeerMessage;
use electrode::types::ReplicaId;

impl<M: StateMachine> Replica<M> {
    /// A member said something that it had not said before: it can be heard now. An old message that arrives once
    /// more, or late, is none of that.
    pub fn on_member_heard(&mut self, now: u64, from: ReplicaId, incarnation: u32) {
        self.advance(now);
        self.is_heard(from);
        if let Role::Leader(leader) = &mut self.role
            && self.formation.incarnation(from) == Some(incarnation)
        {
            leader.contact.hear(self.now, from);
        }
    }

    /// A message arrived that is not its sender's newest: doubled, overtaken, or sent again by somebody who kept it
    /// (U9). What is of its moment does not count.
    pub fn on_old_message(&mut self, now: u64, from: ReplicaId, incarnation: u32, message: PeerMessage) {
        if message.is_of_its_moment() {
            self.counters.ignored += 1;
        } else {
            self.on_peer_message(now, from, incarnation, message);
        }
    }

    /// A message of another member arrived; `from` and `incarnation` are those of the packet's header.
    pub fn on_peer_message(&mut self, now: u64, from: ReplicaId, incarnation: u32, message: PeerMessage) {
        self.advance(now);
        let stranger = from.index() >= self.config.everybody() || from == self.config.me || incarnation == 0;
        if stranger
            || self.is_vain(from, &message)
            || matches!(self.role, Role::Stopped)
            || !message.is_plausible(self.view)
        {
            self.counters.ignored += 1;
            return;
        }
        match message {
            PeerMessage::Hello { config_hash, born } => {
                self.on_hello(from, incarnation, config_hash, born);
            }
            PeerMessage::Welcome { config_hash, incarnation: mine, born } => {
                self.on_welcome(from, incarnation, config_hash, mine, born);
            }
            PeerMessage::Refused { incarnation: mine, reason } => {
                self.on_refused(from, incarnation, mine, reason);
            }
            PeerMessage::Met { incarnation: mine, life, in_view, held }
                if mine == self.config.incarnation =>
            {
                self.on_met(from, life, in_view, held);
            }
            PeerMessage::Founding { number, answers, asks } => {
                self.on_founding(from, incarnation, number, answers, asks);
            }
            PeerMessage::Remembers { life } => self.on_remembers(from, incarnation, life),
            // Said when they meet, which each of the two learns at its own time.
            PeerMessage::Host { unix_ms, state_bytes }
                if self.formation.incarnation(from).is_none_or(|known| known == incarnation) =>
            {
                self.on_host(from, unix_ms, state_bytes);
            }
            PeerMessage::Reach { payload_bytes }
                if self.formation.incarnation(from).is_none_or(|known| known == incarnation) =>
            {
                self.on_reach(from, payload_bytes);
            }
            PeerMessage::Vow { ns } => self.vows.set(from, incarnation, ns),
            PeerMessage::Trains => self.trains.set(from, incarnation, ()),
            PeerMessage::Voters { who, members } => self.on_voters(from, incarnation, who, members),
            // What follows is only for those who introduced themselves: a late message of an earlier life
            // says nothing about this one.
            _ if self.formation.incarnation(from) != Some(incarnation) => self.counters.ignored += 1,
            message => {
                // Nobody says any of this before there is a group, but for the question whether there is one.
                self.formation.begun |= !matches!(message, PeerMessage::AskStartView { .. });
                self.formation.late |= message.view().is_some_and(|view| view >= CHANGEABLE);
                self.on_group_message(now, from, message);
            }
        }
    }

    /// What members say to each other who have met.
    fn on_group_message(&mut self, now: u64, from: ReplicaId, message: PeerMessage) {
        match message {
            PeerMessage::NeedPrepares { view, have, upto } => self.on_need_prepares(from, view, have, upto),
            PeerMessage::Stable { view, op } => self.on_stable(from, view, op),
            PeerMessage::Suspect { view } => self.on_suspect(from, view),
            PeerMessage::StartViewChange { view } => self.on_start_view_change(from, view),
            PeerMessage::DoViewChange { view, vote } => self.on_do_view_change(from, view, vote, None),
            PeerMessage::DoViewChangeAmong { view, vote, who } => {
                self.on_do_view_change(from, view, vote, Some(who));
            }
            PeerMessage::Fetching { view } => self.on_fetching(from, view),
            PeerMessage::StartView { view, start } => self.on_start_view(from, view, start),
            PeerMessage::AskStartView { view } if view <= self.view => self.tell_start(from),
            PeerMessage::AskStartView { view } => self.on_newer_view(now, view),
            PeerMessage::Recovery { nonce, view } => self.on_recovery(from, nonce, view),
            PeerMessage::RecoveryResponse { nonce, view, start } => {
                self.on_recovery_response(from, nonce, view, start);
            }
            PeerMessage::NotNormal { nonce, recovering } => self.on_not_normal(from, nonce, recovering),
            PeerMessage::LogReport { nonce, log } => self.on_log_report(from, nonce, log),
            PeerMessage::GetState { view, after, upto } => self.on_get_state(from, view, after, upto),
            PeerMessage::NewState { view, ordered_in, first, last, payload } => {
                // A copy: the datagram's buffer is larger than the batch.
                let payload = self.payloads.copy(&payload);
                self.on_new_state(from, view, LogEntry { view: ordered_in, first, last, payload });
            }
            PeerMessage::StateGone { view, oldest } => self.on_state_gone(from, view, oldest),
            PeerMessage::GetSnapshot { op, offset } => self.on_get_snapshot(from, op, offset),
            PeerMessage::SnapshotChunk { view, op, total_bytes, offset, bytes } => {
                self.on_snapshot_chunk(from, Chunk { view, op, total_bytes, offset, bytes });
            }
            PeerMessage::Fingerprint { op, fingerprint, oldest } => {
                self.on_fingerprint(from, op, fingerprint, oldest);
            }
            PeerMessage::Places { sum } => self.on_places(from, sum),
            PeerMessage::Place(place) => self.on_place(&place),
            PeerMessage::AskFingerprint { op } => self.on_ask_fingerprint(from, op),
            PeerMessage::Hello { .. }
            | PeerMessage::Welcome { .. }
            | PeerMessage::Refused { .. }
            | PeerMessage::Met { .. }
            | PeerMessage::Remembers { .. }
            | PeerMessage::Host { .. }
            | PeerMessage::Reach { .. }
            | PeerMessage::Vow { .. }
            | PeerMessage::Trains
            | PeerMessage::Voters { .. }
            | PeerMessage::Founding { .. } => self.counters.ignored += 1,
        }
    }
}
