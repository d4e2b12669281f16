//! Builds the member list from probe responses.
//!
//! A member that responds is listed at its source address. The other addresses come from the member that has
//! applied the most ops.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use electrode::config::placeholder;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};

use super::Member;
use super::address_check::AddressCheck;
use crate::client::session::{Group, random_id};
use crate::wire::message::{MemberList, MemberListRequest};
use crate::wire::recovery::{Request, Response, Step};

#[derive(Default)]
pub(super) struct MemberProbe {
    pub nonce: u64,
    /// The incarnation and commit number of each member.
    member_states: BTreeMap<ReplicaId, (u32, OpNumber)>,
    pub responders: BTreeMap<ReplicaId, SocketAddr>,
    pub removed: ReplicaSet,
    versions: BTreeMap<ReplicaId, u8>,
    applied: u64,
    pub check: Option<AddressCheck>,
    voters: ReplicaSet,
    addresses: Vec<SocketAddr>,
}

impl MemberProbe {
    pub(crate) fn new(group: &Group) -> Self {
        let (voters, addresses) = (ReplicaSet::all(group.voters()), group.members().to_vec());
        Self { nonce: random_id(), voters, addresses, ..Self::default() }
    }

    pub(crate) fn list_request(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        MemberListRequest { nonce: self.nonce }.encode(&mut payload);
        payload
    }

    /// Returns a request for the fields that the member list's wire format lacks.
    pub(crate) fn inspect_request(&self) -> Request {
        Request::new(self.nonce, Step::Inspect)
    }

    /// Returns the request for a change, once the member has been inspected.
    pub(crate) fn request(&mut self, to: ReplicaId, step: Step) -> Option<Request> {
        let step = self.check.as_mut().map_or(Some(step), |check| check.step_for(to, step))?;
        // `seen` echoes the member's incarnation and commit number, so that the request cannot be replayed later.
        self.member_states.get(&to).map(|seen| Request { seen: *seen, ..Request::new(self.nonce, step) })
    }

    pub(crate) fn on_inspected(&mut self, response: &Response) {
        if response.nonce == self.nonce {
            self.member_states.insert(response.member, (response.incarnation, response.commit));
            self.versions.insert(response.member, response.protocol_version);
            self.removed = ReplicaSet::from_mask(self.removed.mask() | response.removed);
        }
    }

    pub(crate) fn on_member_list(&mut self, list: &MemberList<'_>, from: SocketAddr) {
        if list.nonce != self.nonce {
            return;
        }
        self.responders.insert(list.from, from);
        self.check.iter_mut().for_each(|check| check.on_member_list(list));
        if list.applied < self.applied {
            return;
        }
        (self.applied, self.voters) = (list.applied, list.voters);
        for (index, mut reported) in list.members().into_iter().enumerate() {
            // The log has a placeholder for a member whose host name did not resolve when it was added.
            if reported == placeholder(reported, index)
                && self.addresses.get(index).map(SocketAddr::port) != Some(reported.port())
            {
                reported.set_ip(if reported.is_ipv4() {
                    Ipv4Addr::UNSPECIFIED.into()
                } else {
                    Ipv6Addr::UNSPECIFIED.into()
                });
            }
            match self.addresses.get_mut(index) {
                Some(_) if reported.ip().is_unspecified() => {}
                // Update in place, to keep the scope ID of a link-local address, which is specific to this host.
                Some(known) => {
                    known.set_ip(reported.ip());
                    known.set_port(reported.port());
                }
                None => self.addresses.push(reported),
            }
        }
    }

    /// Returns why the member at `address` must not make the change.
    pub(super) fn objection_of(&self, address: SocketAddr) -> Option<String> {
        let (member, _) = self.responders.iter().find(|(_, from)| **from == address)?;
        self.check.as_ref()?.objection_of(*member)
    }

    pub(crate) fn members(&self) -> Vec<Member> {
        let member = |(id, reported): (ReplicaId, &SocketAddr)| {
            let from = self.responders.get(&id);
            Member {
                address: *from.unwrap_or(reported),
                votes: self.voters.contains(id),
                // Whether the member responded.
                answers: from.is_some(),
                removed: self.removed.contains(id),
                protocol_version: self.versions.get(&id).copied(),
            }
        };
        (0..).map(ReplicaId).zip(&self.addresses).map(member).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placeholder_is_no_address() {
        let host = |number| SocketAddr::from(([10, 0, 0, number], 7100));
        let mut probe = MemberProbe::new(&Group::new(&crate::config::Group::new(1, vec![host(1), host(2)])));
        let packed = MemberList::pack(&[host(1), placeholder(host(1), 1), placeholder(host(1), 2)]);
        let list = MemberList {
            nonce: probe.nonce,
            from: ReplicaId(0),
            applied: 1,
            voters: ReplicaSet::all(2),
            packed: &packed,
        };
        probe.on_member_list(&list, host(1));
        let members = probe.members();
        assert_eq!((members[1].address, members[2].address.ip().is_unspecified()), (host(2), true));
    }
}
