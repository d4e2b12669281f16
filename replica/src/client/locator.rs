//! Finds the members of a client's group again after their host names have changed addresses (M15). It is sans-IO.
//!
//! While requests time out, the client works in rounds. A round looks up the names, and asks each address for its
//! cluster ID. An address gets no request before it has responded, because another cluster would apply a
//! retransmitted write a second time.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use super::session::random_id;
use crate::config::lookups::{Lookups, PendingLookups};
use crate::config::{Durability, PAYLOAD_BYTES_MAX_DEFAULT, PAYLOAD_BYTES_MAX_IPV6, hosts};
use crate::core::plant::{PlantedBug, PlantedBugs};
use crate::wire::recovery::{Datagram, RecoveryRequest, RecoveryStatus};

/// The bounds of the time between two rounds, in retry intervals. By default they are 0.4 s and 3.2 s.
const BACKOFF_MIN: u32 = 4;
const BACKOFF_MAX: u32 = 32;
/// How often per retry interval the client checks for the results of lookups.
const POLLS_PER_RETRY: u32 = 4;
/// The cluster ID of a member that has none yet, and of a client that has not learnt one.
const UNKNOWN: u64 = 0;

/// The addresses that the client must use from now on. A member with the unspecified address gets no requests.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Relocation {
    SameCluster(Vec<SocketAddr>),
    /// No earlier request may be sent to these addresses.
    OtherCluster(Vec<SocketAddr>),
}

#[derive(Copy, Clone, Debug, PartialEq, Eq)]
enum Family {
    V4,
    V6,
    /// No name resolved at the start, so the socket reaches both.
    Any,
}

#[derive(Debug)]
struct Member {
    host: Option<String>,
    in_use: SocketAddr,
    /// Where the name led in the last successful lookup.
    resolved: SocketAddr,
    has_only_ipv6: bool,
    /// Identifies the last query to `resolved`, because NAT can rewrite the source of the response.
    nonce: u64,
    /// The response to that query.
    cluster_id: Option<u64>,
}

impl Member {
    fn query(&mut self, send: &mut impl FnMut(SocketAddr, &[u8])) {
        (self.nonce, self.cluster_id) = (random_id(), None);
        send(self.resolved, &RecoveryRequest { nonce: self.nonce, resume: None, proof: 0 }.encode());
    }

    /// Records the result of a lookup, and returns whether it is new. The client's socket may fix the address family.
    fn resolve_to(&mut self, ips: &[IpAddr], family: Family) -> bool {
        let is_usable = |ip: &&IpAddr| family == Family::Any || ip.is_ipv4() == (family == Family::V4);
        let usable = ips.iter().filter(is_usable).map(|ip| (*ip, self.resolved.port()).into());
        let chosen = hosts::choose(&[usable.collect()]).pop();
        chosen.is_some_and(|address| std::mem::replace(&mut self.resolved, address) != address)
    }

    fn give_up_address(&mut self) {
        self.in_use.set_ip(match self.in_use {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        });
    }

    fn has_moved_within(&self, cluster_id: u64) -> bool {
        self.cluster_id == Some(cluster_id) && self.resolved != self.in_use
    }
}

#[derive(Debug)]
pub(crate) struct Locator {
    members: Vec<Member>,
    voters: usize,
    family: Family,
    /// With [`Family::Any`], the configuration's hashes for IPv4 and IPv6, which differ in their default payload size.
    pub(super) wire_hashes: Option<[u64; 2]>,
    /// Without names, the client only learns its cluster ID. It follows the addresses that the group reports.
    has_names: bool,
    /// Whether a write has completed, which proves that the group has an ID.
    has_written: bool,
    retry: Duration,
    /// The cluster at the addresses in use.
    cluster_id: u64,
    lookups: PendingLookups,
    needs_lookups: bool,
    needs_cluster_id: bool,
    /// The earliest start of the next round.
    round_at: Instant,
    backoff: u32,
    /// When to decide whether the names lead to another cluster. Slower members can respond until then.
    verdict_at: Option<Instant>,
    bugs: PlantedBugs,
}

impl Locator {
    /// Returns `None` if no member has a host name, and no sync needs the cluster ID.
    pub(crate) fn new(config: &crate::config::Group, bugs: PlantedBugs, now: Instant) -> Option<Self> {
        let names = &config.host_names.addresses;
        let member = |(index, address): (usize, &SocketAddr)| Member {
            host: names.get(&index).map(|name| hosts::split(name).0.to_owned()),
            in_use: *address,
            resolved: *address,
            has_only_ipv6: false,
            nonce: random_id(),
            cluster_id: None,
        };
        let known = config.replicas.iter().find(|address| !address.ip().is_unspecified());
        (!names.is_empty() || config.durability == Durability::Process).then(|| Self {
            family: known.map_or(Family::Any, |known| if known.is_ipv4() { Family::V4 } else { Family::V6 }),
            wire_hashes: known.is_none().then(|| {
                let mut ipv6 = config.clone();
                if ipv6.payload_bytes_max == PAYLOAD_BYTES_MAX_DEFAULT {
                    ipv6.payload_bytes_max = PAYLOAD_BYTES_MAX_IPV6;
                }
                [config.wire_hash(), ipv6.wire_hash()]
            }),
            has_names: !names.is_empty(),
            has_written: false,
            members: config.replicas.iter().enumerate().map(member).collect(),
            voters: config.voters(),
            retry: config.timeouts.client_retry(),
            cluster_id: UNKNOWN,
            lookups: PendingLookups::default(),
            needs_lookups: false,
            needs_cluster_id: true,
            round_at: now,
            backoff: BACKOFF_MIN,
            verdict_at: None,
            bugs,
        })
    }

    pub(super) fn on_timeout(&mut self) {
        self.needs_lookups = self.has_names;
    }

    /// Asks for an unknown ID at once after the first write, because a sync can vouch for that write only with the ID.
    pub(super) fn on_write(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.has_written, true) && self.cluster_id == UNKNOWN {
            (self.needs_cluster_id, self.round_at) = (true, now);
        }
    }

    pub(super) fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// Records the ID in the response to a sync request, for which a quorum at the addresses in use has vouched.
    /// Returns the addresses that replace those which an earlier cluster has reported.
    pub(super) fn set_cluster_id(&mut self, cluster_id: u64) -> Option<Vec<SocketAddr>> {
        let former = std::mem::replace(&mut self.cluster_id, cluster_id);
        self.members.iter_mut().for_each(|member| (member.nonce, member.cluster_id) = (random_id(), None));
        (former != UNKNOWN && self.has_names).then(|| self.addresses())
    }

    /// Handles the payload of any datagram from the group.
    pub(super) fn on_payload(&mut self, payload: &[u8], now: Instant) {
        match RecoveryStatus::parse(payload) {
            Some(RecoveryStatus { nonce, identity, .. }) => {
                self.on_cluster_id(identity.member.index(), nonce, identity.cluster_id, now)
            }
            // The ID must be known before the members move, because nobody can tell it afterwards.
            None => self.needs_cluster_id = self.cluster_id == UNKNOWN,
        }
    }

    fn on_cluster_id(&mut self, member: usize, nonce: u64, cluster_id: u64, now: Instant) {
        let Some(member) = self.members.get_mut(member).filter(|member| member.nonce == nonce) else {
            return;
        };
        if self.cluster_id == UNKNOWN && cluster_id != UNKNOWN && member.resolved == member.in_use {
            (self.cluster_id, self.needs_cluster_id) = (cluster_id, false);
        }
        if !self.has_names {
            return;
        }
        member.cluster_id = Some(if self.bugs.has(PlantedBug::NewAddressOfAnyCluster) {
            self.cluster_id
        } else {
            cluster_id
        });
        self.verdict_at.get_or_insert(now + self.retry);
    }

    /// Returns when to call [`Self::poll`].
    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        let results_at = (!self.lookups.is_empty()).then(|| now + self.retry / POLLS_PER_RETRY);
        [results_at, self.verdict_at, self.next_round()].into_iter().flatten().min()
    }

    fn next_round(&self) -> Option<Instant> {
        ((self.needs_lookups || self.needs_cluster_id) && self.verdict_at.is_none()).then_some(self.round_at)
    }

    /// Starts the lookups and sends the queries that are due, and evaluates the responses.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        look_up: impl FnOnce(Vec<String>, &Lookups),
        mut send: impl FnMut(SocketAddr, &[u8]),
    ) -> Option<Relocation> {
        if self.next_round().is_some_and(|at| now >= at) {
            self.back_off(now);
            if self.needs_lookups {
                self.lookups.start(self.members.iter().filter_map(|member| member.host.as_deref()), look_up);
            }
            (self.needs_lookups, self.needs_cluster_id) = (false, false);
            self.members.iter_mut().for_each(|member| member.query(&mut send));
        }
        for (host, result) in self.lookups.take_results() {
            // A name that stops resolving keeps its address.
            let ips = result.unwrap_or_default();
            let is_named = |member: &&mut Member| member.host.as_ref() == Some(&host) && !ips.is_empty();
            for member in self.members.iter_mut().filter(is_named) {
                member.has_only_ipv6 = ips.iter().all(IpAddr::is_ipv6);
            }
            // As the members do, use IPv6 for all of them if one has no IPv4 address.
            let needs_ipv6 =
                self.family == Family::Any && self.members.iter().any(|member| member.has_only_ipv6);
            let family = if needs_ipv6 && ips.iter().any(IpAddr::is_ipv6) { Family::V6 } else { self.family };
            for member in self.members.iter_mut().filter(is_named) {
                if member.resolve_to(&ips, family) {
                    member.query(&mut send);
                }
            }
        }
        if now >= self.verdict_at? {
            self.verdict_at = None;
            if let Some(cluster_id) = self.other_cluster() {
                return Some(self.change_cluster(cluster_id));
            }
        }
        self.follow_moves()
    }

    fn back_off(&mut self, now: Instant) {
        if now > self.round_at + self.retry * BACKOFF_MAX {
            self.backoff = BACKOFF_MIN;
        }
        self.round_at = now + self.retry * self.backoff;
        self.backoff = (2 * self.backoff).min(BACKOFF_MAX);
    }

    fn follow_moves(&mut self) -> Option<Relocation> {
        let (own, mut has_changed) = (self.cluster_id, false);
        for member in self.members.iter_mut().filter(|_| own != UNKNOWN) {
            let before = member.in_use;
            match member.cluster_id {
                Some(id) if id == own => member.in_use = member.resolved,
                Some(id) if id != UNKNOWN && member.in_use == member.resolved => member.give_up_address(),
                _ => {}
            }
            has_changed |= member.in_use != before;
        }
        has_changed.then(|| Relocation::SameCluster(self.addresses()))
    }

    /// Returns the cluster to which most names lead, unless it is known to be the one in use.
    fn other_cluster(&self) -> Option<u64> {
        let ids = || self.members.iter().filter_map(|member| member.cluster_id);
        let count = |id| ids().filter(|other| *other == id).count();
        match ids().max_by_key(|id| (*id != UNKNOWN, count(*id), *id == self.cluster_id))? {
            // A new group may get its ID only with this client's first write. A single member without one is
            // more likely a replacement.
            UNKNOWN => {
                let has_moved = self.members.iter().any(|member| member.has_moved_within(UNKNOWN));
                (has_moved && count(UNKNOWN) > self.voters / 2).then_some(UNKNOWN)
            }
            // A minority may be left over from an earlier cluster, while the real members are too busy to respond.
            id => (id != self.cluster_id && count(id) > self.voters / 2).then_some(id),
        }
    }

    /// Also gives up the addresses that have not confirmed the new ID, so that no later write reaches both clusters.
    fn change_cluster(&mut self, cluster_id: u64) -> Relocation {
        // A client that has never had an address has sent nothing, so its calls can go on.
        let is_first = self.cluster_id == UNKNOWN
            && !self.has_written
            && self.members.iter().all(|member| member.in_use.ip().is_unspecified());
        self.cluster_id = cluster_id;
        for member in &mut self.members {
            member.in_use = member.resolved;
            if member.cluster_id != Some(cluster_id) {
                member.give_up_address();
            }
        }
        if is_first {
            Relocation::SameCluster(self.addresses())
        } else {
            Relocation::OtherCluster(self.addresses())
        }
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.in_use).collect()
    }
}

#[cfg(test)]
mod tests;
