//! Where the members are, by their answers: each is where it answers from, and the rest where he says who has applied most.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use electrode::types::{ReplicaId, ReplicaSet};

use super::Member;
use crate::client::session::{Group, random_id};
use crate::wire::message::{ChangePlace, Roster};
use crate::wire::recovery::{Request, Response, Step};

#[derive(Default)]
pub(super) struct Roll {
    nonce: u64,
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

    pub fn on_inspected(&mut self, response: &Response) {
        if response.nonce == self.nonce {
            self.versions.insert(response.member, response.protocol_version);
            self.removed = ReplicaSet::from_mask(self.removed.mask() | response.removed);
        }
    }

    pub fn hear(&mut self, roster: &Roster<'_>, from: SocketAddr) {
        if roster.nonce != self.nonce {
            return;
        }
        self.heard.insert(roster.from, from);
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
