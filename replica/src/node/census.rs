//! Decides what an empty data directory means, by asking the other members whether the group has ever run (D16).
//!
//! The question is a status request. A member that is itself taking a census has no replica yet, and answers here.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use electrode::types::{OpNumber, ReplicaId, ReplicaSet};
use serde::{Deserialize, Serialize};

use super::{Role, StartMode};
use crate::client::session::{Group, random_id};
use crate::client::socket::ignore_transient;
use crate::core::plant::{Plant, Plants};
use crate::wire::message::{Packet, encode_status_reply};

const RESEND_INTERVAL: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The upper bits of a census's nonce. Other clients expect a complete status, so a member without a replica ignores them.
const NONCE_MARK: u64 = 0xce_45_05;
const RANDOM_BITS: u32 = 40;

/// The fields of a status that a census needs.
#[derive(Serialize, Deserialize)]
struct Report {
    id: ReplicaId,
    role: Role,
    last_op: OpNumber,
}

#[derive(Debug)]
pub(super) struct Census {
    /// Answers at this member's own address.
    server: UdpSocket,
    /// Asks from another port, because replicas encrypt with the members' key what they send to a member's address.
    client: UdpSocket,
    me: ReplicaId,
    /// Proves that a report is younger than this process.
    nonce: u64,
    /// The members that have never been in a view.
    empty: ReplicaSet,
    group_has_run: bool,
    plants: Plants,
}

impl Census {
    pub fn open(mut own: SocketAddr, me: ReplicaId) -> io::Result<Self> {
        let server = UdpSocket::bind(own)?;
        server.set_read_timeout(Some(POLL_INTERVAL))?;
        own.set_port(0);
        let client = UdpSocket::bind(own)?;
        client.set_nonblocking(true)?;
        let nonce = (NONCE_MARK << RANDOM_BITS) | (random_id() >> (u64::BITS - RANDOM_BITS));
        let empty = ReplicaSet::EMPTY.with(me);
        Ok(Self { server, client, me, nonce, empty, group_has_run: false, plants: Plants::NONE })
    }

    /// The members that have not reported.
    pub fn missing(&self, group: &Group) -> ReplicaSet {
        ReplicaSet::all(group.members().len()).difference(self.empty)
    }

    fn decision(&self, group: &Group, may_bootstrap: bool) -> Option<StartMode> {
        let is_new = self.missing(group).is_empty()
            || self.plants.has(Plant::R2) && 2 * self.empty.len() > group.members().len();
        match self.group_has_run {
            true => Some(StartMode::Replace),
            false => (is_new && may_bootstrap).then_some(StartMode::Bootstrap),
        }
    }

    /// Asks and answers until there is a decision or `deadline` has passed.
    pub fn run(
        &mut self,
        group: &Group,
        may_bootstrap: bool,
        deadline: Instant,
    ) -> io::Result<Option<StartMode>> {
        let (mut request, mut buffer, mut send_at) = (Vec::new(), [0; 2048], Instant::now());
        while self.decision(group, may_bootstrap).is_none() {
            if Instant::now() >= send_at {
                group.encode_short_status_request(self.nonce, &mut request);
                for (member, address) in group.members().iter().enumerate() {
                    if member != self.me.index() && !address.ip().is_unspecified() {
                        ignore_transient(self.client.send_to(&request, address))?;
                    }
                }
                send_at = Instant::now() + RESEND_INTERVAL;
            }
            let received = self.client.recv_from(&mut buffer).or_else(|_| self.server.recv_from(&mut buffer));
            if let Some((length, from)) = ignore_transient(received)? {
                self.on_datagram(group, group.decrypt_any(&mut buffer[..length]), from)?;
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        Ok(self.decision(group, may_bootstrap))
    }

    fn on_datagram(&mut self, group: &Group, datagram: &[u8], from: SocketAddr) -> io::Result<()> {
        match group.parse(datagram) {
            Some(Packet::StatusRequest { nonce, .. }) if nonce >> RANDOM_BITS == NONCE_MARK => {
                let json =
                    serde_json::to_vec(&Report { id: self.me, role: Role::Forming, last_op: OpNumber(0) })?;
                let mut reply = Vec::new();
                group.encode(&mut reply, |out| encode_status_reply(nonce, &json, out));
                if reply.len() <= datagram.len() {
                    ignore_transient(self.server.send_to(&reply, from))?;
                }
            }
            Some(Packet::StatusReply { nonce, json }) if nonce == self.nonce => {
                match serde_json::from_slice(json) {
                    Ok(Report { id, .. }) if id.index() >= group.members().len() => {}
                    Ok(Report { role: Role::Stopped, .. }) | Err(_) => {}
                    Ok(Report { id, role: Role::Forming, last_op: OpNumber(0) }) => {
                        self.empty = self.empty.with(id)
                    }
                    Ok(_) => self.group_has_run = true,
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::ClusterConfig;

    /// Member 0 of three voters and a learner, which may have been promoted.
    fn census() -> (Census, Group) {
        let mut config =
            ClusterConfig::new(7, (1..=4).map(|host| ([127, 0, 0, host], 7100).into()).collect());
        config.observers = 1;
        (Census::open(([127, 0, 0, 1], 0).into(), ReplicaId(0)).unwrap(), Group::new(&config))
    }

    fn report(census: &mut Census, group: &Group, nonce: u64, id: u8, (role, op): (Role, u64)) {
        let json = serde_json::to_vec(&Report { id: ReplicaId(id), role, last_op: OpNumber(op) }).unwrap();
        let mut datagram = Vec::new();
        group.encode(&mut datagram, |out| encode_status_reply(nonce, &json, out));
        census.on_datagram(group, &datagram, group.members()[1]).unwrap();
    }

    const EMPTY: (Role, u64) = (Role::Forming, 0);

    /// Tries every combination of surviving and reachable peers.
    fn bootstraps_despite_a_survivor(plants: Plants) -> bool {
        let states = [
            (Role::Leader, 0),
            (Role::Follower, 9),
            (Role::ViewChange, 9),
            (Role::Recovering, 0),
            (Role::Forming, 9),
        ];
        let sets = || (0..8).map(|mask| ReplicaSet::from_mask(mask << 1));
        let mut is_violated = false;
        for state in states {
            for (survivors, reachable) in sets().flat_map(|one| sets().map(move |other| (one, other))) {
                let (mut census, group) = census();
                let nonce = census.nonce;
                census.plants = plants;
                for peer in reachable.iter() {
                    report(
                        &mut census,
                        &group,
                        nonce,
                        peer.0,
                        if survivors.contains(peer) { state } else { EMPTY },
                    );
                }
                let decision = census.decision(&group, true);
                assert_eq!(
                    decision == Some(StartMode::Replace),
                    !survivors.intersection(reachable).is_empty()
                );
                assert!(decision.is_some() || reachable.len() < 3);
                assert_ne!(census.decision(&group, false), Some(StartMode::Bootstrap));
                is_violated |= decision == Some(StartMode::Bootstrap) && !survivors.is_empty();
            }
        }
        is_violated
    }

    #[test]
    fn no_member_bootstraps_while_another_has_state() {
        assert!(!bootstraps_despite_a_survivor(Plants::NONE));
        assert!(bootstraps_despite_a_survivor(Plant::R2.into()));
    }

    #[test]
    fn replayed_repeated_and_invalid_reports_do_not_count() {
        let (mut census, group) = census();
        let nonce = census.nonce;
        for (nonce, id) in [(nonce, 1), (nonce, 2), (nonce, 2), (nonce, 200), (!nonce, 3)] {
            report(&mut census, &group, nonce, id, EMPTY);
        }
        assert_eq!(census.decision(&group, true), None);
        report(&mut census, &group, nonce, 3, EMPTY);
        assert_eq!(census.decision(&group, true), Some(StartMode::Bootstrap));
    }
}
