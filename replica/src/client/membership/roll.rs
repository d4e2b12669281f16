//! Where the members are, by their answers: each is where it answers from, and the rest where he says who has applied most.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::Member;
use crate::client::session::{Group, random_id};
use crate::wire::compat::QUERIES_MAX;
use crate::wire::message::{ChangePlace, ChangeVote, Packet, Roster};
use crate::wire::recovery::{Datagram, Request, Response, Step};

#[derive(Default)]
pub(super) struct Roll {
    pub nonce: u64,
    /// The incarnation and commit number of each member.
    seen: BTreeMap<ReplicaId, (u32, OpNumber)>,
    /// How often each member has sent its list since it last responded to a change.
    skipped: BTreeMap<ReplicaId, u8>,
    pub heard: BTreeMap<ReplicaId, SocketAddr>,
    pub removed: ReplicaSet,
    versions: BTreeMap<ReplicaId, u8>,
    applied: u64,
    voters: ReplicaSet,
    addresses: Vec<SocketAddr>,
}

impl Roll {
    pub fn new(group: &Group) -> Self {
        let (voters, addresses) = (ReplicaSet::all(group.voters()), group.members().to_vec());
        Self { nonce: random_id(), voters, addresses, ..Self::default() }
    }

    pub fn question(&self) -> Vec<u8> {
        let mut question = Vec::new();
        ChangePlace { nonce: self.nonce, member: ReplicaId(0), to: None, only_tries: true }
            .encode(&mut question);
        question
    }

    /// Asks for what the released member list has no room for.
    pub fn inspection(&self) -> Request {
        Request::new(self.nonce, Step::Inspect)
    }

    /// The payloads that ask a member for a change. One that keeps ignoring them runs an older release, and also gets its format.
    pub fn requests(&self, to: ReplicaId, step: Step) -> Vec<Vec<u8>> {
        let (nonce, mut legacy) = (self.nonce, Vec::new());
        match step {
            _ if self.skipped.get(&to) < Some(&QUERIES_MAX) => {}
            Step::Vote { member, votes, dry_run } => {
                ChangeVote { nonce, member, votes, only_tries: dry_run }.encode(&mut legacy)
            }
            Step::Move { member, to, dry_run } => {
                ChangePlace { nonce, member, to: Some(to), only_tries: dry_run }.encode(&mut legacy)
            }
            _ => {}
        }
        let current = self.seen.get(&to).map(|seen| Request { nonce, seen: *seen, step }.encode());
        current.into_iter().chain((!legacy.is_empty()).then_some(legacy)).collect()
    }

    pub fn on_packet(&mut self, packet: &Packet<'_>, from: SocketAddr) {
        if matches!(packet, Packet::VoteAnswer(answer) if answer.nonce == self.nonce) {
            self.skipped.retain(|member, skipped| self.heard[member] != from || *skipped >= QUERIES_MAX);
        }
    }

    pub fn on_inspected(&mut self, response: &Response) {
        if response.nonce == self.nonce {
            self.seen.insert(response.member, (response.incarnation, response.commit));
            self.versions.insert(response.member, response.protocol_version);
            self.removed = ReplicaSet::from_mask(self.removed.mask() | response.removed);
        }
    }

    pub fn hear(&mut self, roster: &Roster<'_>, from: SocketAddr) {
        if roster.nonce != self.nonce {
            return;
        }
        self.heard.insert(roster.from, from);
        let skipped = self.skipped.entry(roster.from).or_default();
        *skipped = skipped.saturating_add(1);
        if roster.applied < self.applied {
            return;
        }
        (self.applied, self.voters) = (roster.applied, roster.voters);
        for (index, said) in roster.members().into_iter().enumerate() {
            match self.addresses.get_mut(index) {
                Some(_) if said.ip().is_unspecified() => {}
                // The interface of a link-local address is this host's to know, and stays.
                Some(known) => {
                    known.set_ip(said.ip());
                    known.set_port(said.port());
                }
                None => self.addresses.push(said),
            }
        }
    }

    pub fn members(&self) -> Vec<Member> {
        let member = |(id, said): (ReplicaId, &SocketAddr)| {
            let from = self.heard.get(&id);
            Member {
                address: *from.unwrap_or(said),
                votes: self.voters.contains(id),
                answers: from.is_some(),
                removed: self.removed.contains(id),
                protocol_version: self.versions.get(&id).copied(),
            }
        };
        (0..).map(ReplicaId).zip(&self.addresses).map(member).collect()
    }
}
