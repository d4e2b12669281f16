//! Tracks the members' addresses. They come from cluster.toml, unless the log has newer ones (M7), and from
//! nowhere else (M11).

use std::net::SocketAddr;

use electrode::Endpoint;
use electrode::types::{ReplicaId, ReplicaSet};

use super::events::Events;
use super::{Driver, Remedy};
use crate::client::session;
use crate::core::plant::PlantedBug;
use crate::core::{ChangeProgress, Replica};
use crate::machine::StateMachine;
use crate::node::addresses;

#[derive(Default)]
pub(super) struct Addresses {
    /// The addresses according to cluster.toml.
    configured: Vec<SocketAddr>,
    /// The current addresses as other hosts know them. Those of unresolved members are unspecified.
    advertised: Vec<SocketAddr>,
    /// Whether this member runs with `--join`. If it restarts with an empty directory, it then asks the
    /// members in cluster.toml whether the group already exists (D16), so that file must list all members.
    joins: bool,
    /// The clients in this process, which follow address changes.
    clients: Vec<session::Group>,
    /// The members to which those clients may send requests.
    admitted: Option<ReplicaSet>,
    /// The address at which each member was last heard, and the members that now have another.
    heard_at: Vec<SocketAddr>,
    moved: ReplicaSet,
}

impl Addresses {
    pub(crate) fn new(group: &crate::Group) -> Self {
        Self {
            configured: group.replicas.clone(),
            heard_at: group.replicas.clone(),
            advertised: group.replicas.clone(),
            joins: group.joins,
            ..Self::default()
        }
    }

    pub(crate) fn advertised(&self) -> &[SocketAddr] {
        &self.advertised
    }

    pub(crate) fn set_path_payload_bytes(&self, bytes: usize) {
        self.clients.iter().for_each(|clients| clients.set_path_payload_bytes(bytes));
    }

    /// Spares the clients in this process from asking the leader how to number their sessions (W6).
    pub(crate) fn publish_first_request(&self, replica: &Replica<impl StateMachine>) {
        // Outside a view, the replica may not know the group's protocol version.
        if replica.is_normal() {
            self.clients.iter().for_each(|clients| clients.first_request.advance(replica.first_request()));
        }
    }

    fn update(
        &mut self,
        configured: Vec<SocketAddr>,
        endpoint: &mut Endpoint,
        replica: &mut Replica<impl StateMachine>,
        events: &mut Events,
    ) -> electrode::Result<Vec<String>> {
        let (me, before) = (replica.config().me.index(), self.advertised.clone());
        let mut members = replica.addresses().resolve(&configured);
        let recorded_address = std::mem::replace(&mut members[me], before[me]);
        addresses::drop_reassigned(&mut members, &configured, replica.addresses());
        let bound = endpoint.members()[me];
        let mut targets = addresses::for_endpoint(&members, me, bound);
        // The log keeps the address of a removed member, which DNS may since have assigned to another member.
        for removed in
            replica.addresses().removed().iter().map(ReplicaId::index).filter(|removed| *removed != me)
        {
            if members.iter().filter(|address| Some(*address) == members.get(removed)).count() > 1 {
                targets[removed] = electrode::config::placeholder(bound, removed);
            }
        }
        endpoint.move_members(&targets)?;
        self.advertised.clone_from(&members);
        self.heard_at.extend_from_slice(members.get(self.heard_at.len()..).unwrap_or_default());
        let has_moved = |member: &ReplicaId| members[member.index()] != self.heard_at[member.index()];
        self.moved = ReplicaSet::all(members.len()).iter().filter(has_moved).collect();
        if recorded_address != before[me] {
            events.warn_with_hint(
                Remedy::MoveMember,
                &format!(
                    "the last recorded address of this replica is {recorded_address}. If it finds no leader, start it \
                 there, or move member {me} to {}",
                    before[me]
                ),
            );
        }
        if self.joins && configured.len() < members.len() {
            let text = format!(
                "cluster.toml lists only {} of the {} members. If this replica loses its directory, it cannot rejoin with that file, \
                 and may form a second group while the others are unreachable: update the file",
                configured.len(),
                members.len()
            );
            events.warn_with_hint(Remedy::UpdateConfig, &text);
        }
        self.configured = configured;
        for _ in before.len()..members.len() {
            replica.add_member(endpoint.now_ns());
        }
        // The clients run on other threads, so a new address must be barred before they learn it (M12).
        self.admitted = self.admitted.map(|admitted| admitted.difference(self.moved));
        for clients in &self.clients {
            self.admitted.into_iter().for_each(|admitted| clients.restrict_requests(admitted));
            clients.update_addresses(endpoint.members(), replica.addresses());
        }
        let moved =
            members.iter().enumerate().filter(|(member, current)| before.get(*member) != Some(current));
        let describe = |(member, current): (usize, &SocketAddr)| match current.ip().is_unspecified() {
            true => format!("replica {member} has no address of its own in DNS"),
            false => format!("replica {member} is at {current}"),
        };
        Ok(moved.map(describe).collect())
    }
}

impl Driver {
    /// Applies the addresses from cluster.toml to the endpoint, the replica and the local clients, and
    /// describes the changes. An error changes nothing.
    pub(crate) fn set_addresses(&mut self, configured: Vec<SocketAddr>) -> electrode::Result<Vec<String>> {
        let Self { addresses, endpoint, replica, events, .. } = self;
        let changes = addresses.update(configured, endpoint, replica, events)?;
        self.reachability.set_addresses(self.addresses.advertised());
        self.update_peers();
        Ok(changes)
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn member_addresses(&self) -> &[SocketAddr] {
        self.addresses.advertised()
    }

    /// Returns the members to which this process may forward a client's request. A copy of a member knows the
    /// addresses of the group, but completes no handshake with it (M12).
    pub(super) fn forwarding_targets(&self) -> ReplicaSet {
        match self.replica.config().plants.has(PlantedBug::ForwardBeforeAdmission) {
            true => self.replica.config().others(),
            false => self.replica.admitted().difference(self.addresses.moved),
        }
    }

    /// Returns the members' addresses for a client in another process. An address that this member only remembers
    /// is left out until the member there has admitted it, for the same reason.
    pub(super) fn addresses_for_clients(&self) -> Vec<SocketAddr> {
        let mut addresses = self.addresses.advertised.clone();
        let doubtful = self.reloader.unresolved_members().difference(self.forwarding_targets());
        let withheld = ReplicaSet::all(addresses.len()).iter().filter(|member| {
            let Addresses { configured, advertised, .. } = &self.addresses;
            configured.get(member.index()) != advertised.get(member.index())
                && self.replica.withholds_address(*member)
        });
        for member in doubtful.without(self.replica.config().me).iter().chain(withheld) {
            addresses
                .get_mut(member.index())
                .into_iter()
                .for_each(|at| at.set_ip(addresses::unspecified_like(*at)));
        }
        addresses
    }

    /// Tells the clients in this process where they may send requests.
    pub(super) fn poll_admissions(&mut self) {
        let Addresses { advertised, heard_at, moved, .. } = &mut self.addresses;
        for member in std::mem::take(&mut self.inbox.heard).intersection(*moved).iter() {
            (heard_at[member.index()], *moved) = (advertised[member.index()], moved.without(member));
        }
        let targets = self.forwarding_targets().with(self.replica.config().me);
        if self.addresses.admitted.replace(targets) != Some(targets) {
            self.addresses.clients.iter().for_each(|clients| clients.restrict_requests(targets));
        }
        // Only a planted bug sets `claimed_address`.
        if let Some((member, address)) = self.inbox.claimed_address.take() {
            let mut configured = self.addresses.configured.clone();
            configured.get_mut(member.index()).into_iter().for_each(|at| *at = address);
            _ = self.set_addresses(configured);
        }
    }

    /// See [`Replica::change_address`].
    pub(crate) fn change_address(
        &mut self,
        member: ReplicaId,
        to: SocketAddr,
        dry_run: bool,
    ) -> ChangeProgress {
        self.count_acks();
        let Self { endpoint, replica, addresses, .. } = self;
        // Use the endpoint's placeholder addresses for unresolved members, because older releases cannot
        // handle an unspecified address in the log. Once a name resolves, it overrides the logged
        // placeholder.
        let (now, me, mut members) =
            (endpoint.now_ns(), replica.config().me.index(), endpoint.members().to_vec());
        members[me] = addresses.advertised[me];
        // Members with lower indexes that are only in cluster.toml are logged first, because the list must have no gaps.
        let mut lower =
            (replica.config().members..member.index().min(members.len())).map(|id| ReplicaId(id as u8));
        let unlogged = lower.find(|other| !dry_run && replica.addresses().get(*other).is_none());
        let (member, to) = unlogged.map_or((member, to), |other| (other, members[other.index()]));
        replica.change_address(now, member, members.get(member.index()).copied(), to, dry_run)
    }

    /// Applies the address changes in the log.
    pub(super) fn apply_logged_addresses(&mut self) {
        self.update_peers();
        match self.set_addresses(self.addresses.configured.clone()) {
            Ok(moved) if moved.is_empty() => {}
            Ok(moved) => {
                self.events.info(&format!("member addresses updated from the log: {}", moved.join(", ")))
            }
            Err(error) => self.events.warn_with_hint(
                Remedy::UpdateConfig,
                &format!(
                    "cluster.toml conflicts with the known member addresses: {error}. If members are \
                 unreachable, update the file"
                ),
            ),
        }
    }

    fn update_peers(&mut self) {
        let before = std::mem::replace(&mut self.peers, self.replica.peers());
        self.inbox.path_mtu.schedule_probe(self.peers.difference(before));
        self.inbox.path_mtu.retain(self.peers);
        self.endpoint.set_removed(self.replica.config().others().difference(self.peers));
    }

    /// Keeps the addresses of `clients`, and of its clones, up to date.
    pub(crate) fn register_clients(&mut self, clients: session::Group) {
        clients.update_addresses(self.endpoint.members(), self.replica.addresses());
        self.addresses.clients.push(clients);
        self.addresses.admitted = None;
        self.poll_admissions();
    }
}
