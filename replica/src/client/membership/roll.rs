//! Where the members are, by their answers: each is where it answers from, and the rest where he says who has applied most.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use electrode::types::{ReplicaId, ReplicaSet};

use super::Member;
use crate::client::session::{Group, random_id};
use crate::wire::message::{ChangePlace, Roster};

pub(super) struct Roll {
    nonce: u64,
    pub heard: BTreeMap<ReplicaId, SocketAddr>,
    applied: u64,
    voters: ReplicaSet,
    addresses: Vec<SocketAddr>,
}

impl Roll {
    pub fn new(group: &Group) -> Self {
        let (voters, addresses) = (ReplicaSet::all(group.voters()), group.members().to_vec());
        Self { nonce: random_id(), heard: BTreeMap::new(), applied: 0, voters, addresses }
    }

    pub fn question(&self) -> Vec<u8> {
        let mut question = Vec::new();
        ChangePlace { nonce: self.nonce, member: ReplicaId(0), to: None, only_tries: true }
            .encode(&mut question);
        question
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
            }
        };
        (0..).map(ReplicaId).zip(&self.addresses).map(member).collect()
    }
}
