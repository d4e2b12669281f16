//! Dispatches the endpoint's events to the replica.

use std::collections::VecDeque;
use std::net::SocketAddr;

use electrode::internal::diagnostics::{PathProber, Probe};
use electrode::types::{OpNumber, ReplicaId, ReplicaSet};
use electrode::{Event, MEMBERS_MAX};

use super::events::{Events, Remedy};
use super::local::Local;
use super::membership::AdminRequest;
use crate::core::plant::PlantedBug;
use crate::core::{Action, EventFields, Replica};
use crate::machine::StateMachine;
use crate::wire::beacon::Beacon;
use crate::wire::codec;
use crate::wire::message::{ClientRequest, Packet, Write};
use crate::wire::peer::PeerMessage;
use crate::wire::progress::ProgressQuery;

/// The limit on status requests, and on admin requests, per poll. Further ones are dropped, because any host can send them.
const PENDING_REQUESTS_MAX: usize = 4;
/// The minimum time between two warnings about a configuration mismatch.
const WARN_EVERY_NS: u64 = 1_000_000_000;
/// The warning about outdated member addresses. The simulator's operator model matches on this text.
const STALE_ADDRESSES: &str = "members were added or moved without this replica's knowledge. It learns their addresses from any \
     member that it knows; if none of those is running, give it an up-to-date cluster.toml from another host";

/// Observes a replica's events and actions, for invariant checkers.
pub(crate) trait Observer: Send {
    /// Called before the replica gets an event.
    fn event(&mut self, event: &Event<'_>);
    /// Called before an action is executed.
    fn action(&mut self, action: &Action);
}

#[derive(Copy, Clone, Debug)]
pub(super) struct StatusRequest {
    pub from: SocketAddr,
    pub nonce: u64,
    /// The size of the request. The reply must not be larger, which prevents amplification attacks.
    pub bytes_max: usize,
}

/// Receives the endpoint's events, and queues the requests that the driver serves.
#[derive(Default)]
pub(super) struct Inbox {
    pub status_requests: VecDeque<StatusRequest>,
    /// Operators' requests, with their source addresses.
    pub admin_requests: VecDeque<(SocketAddr, AdminRequest)>,
    /// A beacon has no sender if it came from an address that no member has.
    pub beacons: Vec<(Option<ReplicaId>, Beacon)>,
    /// The member that a message from an unknown address claimed to be from. Only planted bug O11 sets it.
    pub claimed_address: Option<(ReplicaId, SocketAddr)>,
    /// The members from which a message has arrived.
    pub heard: ReplicaSet,
    /// The clients that have retried a request, for the endpoint's client path.
    pub retries: Vec<SocketAddr>,
    pub path_mtu: PathProber,
    warned_at: u64,
    /// This member's values of the settings on which all must agree.
    hashed_settings: String,
    pub observer: Option<Box<dyn Observer>>,
}

impl Inbox {
    pub(crate) fn new(group: &crate::Group, peers: ReplicaSet) -> Self {
        let mut inbox = Self {
            hashed_settings: group.hashed_settings().collect::<Vec<_>>().join(", "),
            ..Self::default()
        };
        inbox.path_mtu.schedule_probe(peers);
        inbox
    }

    fn queue_admin_request(&mut self, from: SocketAddr, request: AdminRequest) {
        // Clients ask for the cluster ID during an outage, and must not displace the commands that end it.
        let is_query = |request: &AdminRequest| matches!(request, AdminRequest::Recovery(query) if query.resume.is_none());
        let alike = self.admin_requests.iter().filter(|(_, other)| is_query(other) == is_query(&request));
        if alike.count() < PENDING_REQUESTS_MAX {
            self.admin_requests.push_back((from, request));
        }
    }

    fn record_attempt(&mut self, from: SocketAddr, request: &ClientRequest<'_>) {
        if request.attempt > 1 {
            self.retries.push(from);
        }
    }

    /// Discards the event, unless it is a status request. A member's message still shows that the member is alive.
    pub(super) fn discard(&mut self, replica: &mut Replica<impl StateMachine>, now: u64, event: &Event<'_>) {
        let Event::Message { from, sender, incarnation, fresh, payload } = *event else { return };
        match (Packet::parse(payload), sender) {
            (Ok(Packet::StatusRequest { nonce, bytes }), _)
                if self.status_requests.len() < PENDING_REQUESTS_MAX && from.port() != 0 =>
            {
                self.status_requests.push_back(StatusRequest { from, nonce, bytes_max: bytes });
            }
            (Ok(Packet::Peer(_)), Some(sender)) if fresh => replica.on_member_heard(now, sender, incarnation),
            _ => {}
        }
    }

    pub(crate) fn dispatch(
        &mut self,
        replica: &mut Replica<impl StateMachine>,
        events: &mut Events,
        mut local: Option<&mut Local>,
        now: u64,
        event: &Event<'_>,
    ) {
        if let Some(observer) = &mut self.observer {
            observer.event(event);
        }
        if let Event::Message { sender: Some(sender), .. } = *event
            && sender.index() < MEMBERS_MAX
        {
            self.heard = self.heard.with(sender);
        }
        match *event {
            Event::Logged { view, first, last, payload } => {
                replica.on_logged(now, view, first, last, OpNumber(0), payload);
            }
            Event::Commit { view, commit } => replica.on_commit(view, commit),
            Event::Quorum { last, .. } => replica.on_quorum(now, last),
            Event::Gap { have: received, missing } => replica.on_gap(now, received, missing),
            // A member confirms the view and reports its last op, for a read.
            Event::Tail { view, sender, number, last } => replica.on_tail_at(now, sender, view, number, last),
            Event::NewerView { view, .. } => replica.on_newer_view(now, view),
            // Port 0 is reserved for local clients, and cannot receive a reply.
            Event::Message { from, .. } if from.port() == 0 => {}
            Event::Misaddressed { from, sender, .. }
                if replica.config().plants.has(PlantedBug::PeerMovedToSenderAddress) =>
            {
                self.claimed_address = Some((sender, from));
            }
            // `fresh` is false if the message may be a replay.
            Event::Message { from, sender, incarnation, fresh, payload } => match Packet::parse(payload) {
                Ok(packet) if local.as_mut().is_some_and(|local| local.on_packet(&packet)) => {}
                Ok(Packet::Request(request)) => {
                    self.record_attempt(from, &request);
                    replica.on_request(now, from, request)
                }
                Ok(Packet::ReadBatch(batch)) => batch.requests().for_each(|request| {
                    self.record_attempt(from, &request);
                    replica.on_request(now, from, request)
                }),
                Ok(Packet::Fragment(fragment)) => replica.on_fragment(now, from, fragment),
                Ok(Packet::FragmentAck(ack)) => replica.on_fragment_ack(now, from, ack),
                Ok(Packet::SnapshotRequest(request)) => replica.on_backup_request(now, from, request),
                Ok(Packet::Peer(bytes)) => match (sender, codec::decode(bytes)) {
                    (Some(sender), Ok(message)) if fresh => {
                        replica.on_member_heard(now, sender, incarnation);
                        replica.on_peer_message(now, sender, incarnation, message);
                    }
                    (Some(sender), Ok(message)) => replica.on_old_message(now, sender, incarnation, message),
                    (None, Ok(message)) => {
                        if fresh && message.is_plausible(replica.view()) {
                            replica.on_unlisted_message(now, &message);
                        }
                        // A higher `sum` means that the sender knows of more member address changes than this replica.
                        if matches!(message, PeerMessage::AddressDigest { sum } if sum > replica.addresses().sum())
                            && !replica.has_quorum()
                        {
                            events.warn_with_hint(Remedy::UpdateConfig, STALE_ADDRESSES);
                        }
                    }
                    _ => {}
                },
                Ok(Packet::StatusRequest { nonce, bytes })
                    if self.status_requests.len() < PENDING_REQUESTS_MAX =>
                {
                    if ProgressQuery::from_nonce(nonce) == Some(ProgressQuery::Probe) {
                        replica.probe_if_idle();
                    }
                    self.status_requests.push_back(StatusRequest { from, nonce, bytes_max: bytes });
                }
                Ok(Packet::MemberListRequest(request)) => {
                    self.queue_admin_request(from, AdminRequest::List(request.nonce))
                }
                Ok(Packet::AdminRequest(request)) => {
                    self.queue_admin_request(from, AdminRequest::Step(request))
                }
                Ok(Packet::RecoveryRequest(request)) => {
                    self.queue_admin_request(from, AdminRequest::Recovery(*request))
                }
                Ok(Packet::StatusReply { nonce, .. }) => {
                    if let Some((sender, probe)) = sender.zip(Probe::from_wire(nonce)) {
                        self.path_mtu.on_response(sender, probe);
                    }
                }
                Ok(Packet::Conditional(conditions, write)) => {
                    if let Write::Request(request) = &write {
                        self.record_attempt(from, request);
                    }
                    replica.on_conditional(now, from, &conditions, write);
                }
                // A restarted member's incarnation may be lower, so `fresh` cannot be required. The echo proves freshness.
                Ok(Packet::Beacon(beacon)) if self.beacons.len() < 2 * MEMBERS_MAX => {
                    self.beacons.push((sender, *beacon))
                }
                // Ignore malformed packets, responses that are meant for clients, and requests beyond the limits.
                _ => {}
            },
            Event::Misconfigured { from, config_hash, keys_differ }
                if now.saturating_sub(self.warned_at) >= WARN_EVERY_NS =>
            {
                self.warned_at = now;
                let text = if keys_differ {
                    format!(
                        "ignoring {from}: only one side has a key; give the key to every member or to none"
                    )
                } else {
                    format!(
                        "ignoring {from}: it has a different configuration (hash {config_hash:#018x}); \
                         give every member the same cluster.toml. The hash covers these settings, which here are: {}. \
                         If the group was re-created, use the new file, and \
                         bootstrap replicas of the old group with an empty directory",
                        self.hashed_settings
                    )
                };
                events.warn_about(EventFields::default().at(from), &text);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::ReplicaConfig;
    use crate::test_store::Store;
    use crate::wire::peer::PeerMessage;
    use electrode::types::View;

    type Replica = crate::core::Replica<Store>;

    const HASH: u64 = 5;

    /// Delivers a peer message, and returns the resulting actions.
    fn deliver(replica: &mut Replica, sender: Option<u8>, fresh: bool, message: &PeerMessage) -> Vec<Action> {
        let payload = codec::encode(message);
        let from = ([10, 0, 0, 2], 7100).into();
        let sender = sender.map(ReplicaId);
        let event = Event::Message { from, sender, incarnation: 7, fresh, payload: &payload };
        Inbox::default().dispatch(replica, &mut Events::default(), None, 0, &event);
        std::iter::from_fn(|| replica.next_action())
            // Ignore log messages.
            .filter(|action| !matches!(action, Action::Report(_)))
            .collect()
    }

    fn replica() -> Replica {
        // Bootstrap without waiting for all members.
        let config = ReplicaConfig { waits_for_all: false, ..ReplicaConfig::new(ReplicaId(0), 3, 1, HASH) };
        let mut replica = Replica::new(0, config).unwrap();
        while replica.next_action().is_some() {}
        replica
    }

    #[test]
    fn peer_messages_from_non_members_are_ignored() {
        let challenge = PeerMessage::Challenge { nonce: 1 };
        for sender in [None, Some(0), Some(3), Some(255)] {
            assert_eq!(deliver(&mut replica(), sender, true, &challenge), [], "{sender:?}");
        }
        assert_ne!(deliver(&mut replica(), Some(1), true, &challenge), []);
    }

    #[test]
    fn replayed_request_gets_no_response() {
        let mut replica = replica();
        replica.introduce(0, ReplicaId(1), 7, 7);
        replica.on_tick(u64::MAX / 2);
        while replica.next_action().is_some() {}
        assert!(replica.is_leading());
        let request = PeerMessage::AskStartView { view: View(0) };
        assert_eq!(deliver(&mut replica, Some(1), false, &request), []);
        assert_eq!(deliver(&mut replica, Some(1), true, &request).len(), 2, "an identity and a StartView");
    }
}
