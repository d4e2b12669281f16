//! Where the members are: as cluster.toml says, and the log where that knows better (M7).

use std::net::SocketAddr;

use electrode::types::ReplicaId;

use super::{Driver, Remedy};
use crate::core::{About, VoteChange};
use crate::machine::StateMachine;
use crate::node::addresses;

impl<M: StateMachine> Driver<M> {
    /// Sets the configured addresses, from which those of the endpoint were derived.
    pub(in crate::node) fn advertise(&mut self, members: Vec<SocketAddr>) {
        (self.listed, self.advertised) = (members.clone(), members);
    }

    /// [`Replica::change_place`](crate::core::Replica::change_place).
    pub fn change_place(&mut self, member: ReplicaId, to: SocketAddr, only_tries: bool) -> VoteChange {
        self.count_acks();
        let Self { endpoint, replica, advertised, .. } = self;
        // Older releases cannot follow an unspecified address in the log, so placeholders stay. A resolved name overrides them.
        let (now, me, mut members) =
            (endpoint.now_ns(), replica.config().me.index(), endpoint.members().to_vec());
        members[me] = advertised[me];
        // Those before it that came by a file get into the log first: a list of members has no holes.
        let mut before =
            (replica.config().members..member.index().min(members.len())).map(|id| ReplicaId(id as u8));
        let unplaced = before.find(|other| !only_tries && replica.places().get(*other).is_none());
        let (member, to) = unplaced.map_or((member, to), |other| (other, members[other.index()]));
        replica.change_place(now, member, members.get(member.index()).copied(), to, only_tries)
    }

    /// The log has news.
    pub(super) fn follow_places(&mut self) {
        self.follow_peers();
        match self.locate(self.listed.clone()) {
            Ok(moved) if moved.is_empty() => {}
            Ok(moved) => self.inbox.events.say(
                About::default(),
                &format!("member addresses updated from the log: {}", moved.join(", ")),
            ),
            Err(error) => self.inbox.events.advise(
                About::default(),
                Remedy::UpdateConfig,
                &format!(
                    "cluster.toml conflicts with the known member addresses: {error}. If members are \
                 unreachable, update the file"
                ),
            ),
        }
    }

    /// Has endpoint, replica and the clients of this process go by a file that says `listed`, or changes nothing. Says who has moved.
    pub fn locate(&mut self, listed: Vec<SocketAddr>) -> electrode::Result<Vec<String>> {
        let (me, before) = (self.replica.config().me.index(), self.advertised.clone());
        let mut members = self.replica.places().locate(&listed);
        let own = std::mem::replace(&mut members[me], before[me]);
        addresses::drop_reassigned(&mut members, &listed, self.replica.places());
        let bound = self.endpoint.members()[me];
        let mut targets = addresses::for_endpoint(&members, me, bound);
        // The log keeps the address of a removed member, which DNS may since have given to another.
        for removed in
            self.replica.places().removed().iter().map(ReplicaId::index).filter(|removed| *removed != me)
        {
            if members.iter().filter(|address| Some(*address) == members.get(removed)).count() > 1 {
                targets[removed] = electrode::config::placeholder(bound, removed);
            }
        }
        self.endpoint.move_members(&targets)?;
        self.advertised.clone_from(&members);
        if own != before[me] {
            self.inbox.events.advise(
                About::default(),
                Remedy::MoveMember,
                &format!(
                    "the last recorded address of this replica is {own}. If it finds no leader, start it \
                 there, or move member {me} to {}",
                    before[me]
                ),
            );
        }
        if self.joins && listed.len() < members.len() {
            let text = format!(
                "cluster.toml lists only {} of the {} members. If this replica loses its directory, it cannot rejoin with that file, \
                 and may form a second group while the others are unreachable: update the file",
                listed.len(),
                members.len()
            );
            self.inbox.events.advise(About::default(), Remedy::UpdateConfig, &text);
        }
        self.listed = listed;
        for _ in before.len()..members.len() {
            self.replica.add_member(self.endpoint.now_ns());
        }
        self.follow_peers();
        self.clients
            .iter()
            .for_each(|clients| clients.follow(self.endpoint.members(), self.replica.places()));
        let moved = members.iter().enumerate().filter(|(member, now)| before.get(*member) != Some(now));
        let describe = |(member, now): (usize, &SocketAddr)| match now.ip().is_unspecified() {
            true => format!("replica {member} has no address of its own in DNS"),
            false => format!("replica {member} is at {now}"),
        };
        Ok(moved.map(describe).collect())
    }

    fn follow_peers(&mut self) {
        let before = std::mem::replace(&mut self.peers, self.replica.peers());
        self.inbox.path_mtu.doubt(self.peers.difference(before));
        self.inbox.path_mtu.retain(self.peers);
        self.endpoint.set_removed(self.replica.config().others().difference(self.peers));
    }

    /// Clients in this process with this group, or a clone of it, follow the members.
    pub fn guide(&mut self, clients: crate::client::session::Group) {
        clients.follow(self.endpoint.members(), self.replica.places());
        self.clients.push(clients);
    }
}
