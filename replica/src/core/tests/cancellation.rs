//! Tests of write cancellation, which ensures that a delayed duplicate of a rejected write is never applied (W3).

use std::time::Instant;

use electrode::internal::abi::HEADER_BYTES;

use super::network::Network;
use super::*;
use crate::RequestKind;
use crate::client::session::{Group, RequestError, Session, Step};
use crate::wire::cancellation::Cancellation;

/// A session whose first write was refused because the state was full. The state now has room.
struct RejectedWrite {
    network: Network,
    group: Group,
    session: Session,
}

impl RejectedWrite {
    fn new() -> Self {
        let group = Group::new(&crate::Group::new(1, (1..=3).map(address).collect()));
        group.first_request.advance(crate::wire::stamp::UNSTAMPED);
        let mut this = Self { network: Network::new(3, 0), group, session: Session::with_id(7, 0) };
        this.network.run(1000);
        this.network.leader().set_state_bytes_max(1);
        this.session.begin_as(&this.group, RequestKind::Write, &set("v"), Instant::now());
        assert_eq!(this.exchange(), Step::Send);
        this.network.leader().set_state_bytes_max(u64::MAX);
        this
    }

    fn exchange(&mut self) -> Step {
        let Self { network, group, session } = self;
        network.history.clear();
        match Packet::parse(&session.packets().next().unwrap()[HEADER_BYTES..]).unwrap() {
            Packet::Request(request) => network.leader().on_request(0, address(7), request),
            Packet::Fragment(fragment) => network.leader().on_fragment(0, address(7), fragment),
            other => panic!("{other:?}"),
        }
        network.run(20);
        let reply = network.history.iter().find_map(|(_, action)| match action {
            Action::Reply { bytes, .. } => Packet::parse(bytes).ok(),
            _ => None,
        });
        session.on_packet(group, &reply.unwrap(), Instant::now())
    }

    /// Delivers a delayed duplicate of the write, and returns whether it is applied.
    fn deliver_duplicate(&mut self) -> bool {
        submit(self.network.leader(), 0, 7, 1, &set("v"));
        self.network.run(20);
        self.network.leader().service().keys() > 0
    }
}

#[test]
fn refusal_survives_snapshots_and_view_changes() {
    let mut refused = RejectedWrite::new();
    assert_eq!(refused.exchange(), Step::Failed(RequestError::Full));
    for member in 0..3 {
        assert!(!refused.deliver_duplicate());
        refused.network.restart(member);
        refused.network.run(3000);
    }
    assert!(!refused.deliver_duplicate());
    refused.session.begin_as(&refused.group, RequestKind::Write, &set("w"), Instant::now());
    assert_eq!((refused.exchange(), refused.session.id()), (Step::Done, 7), "the session stays usable");
}

#[test]
fn duplicate_before_cancellation_succeeds() {
    let mut refused = RejectedWrite::new();
    assert!(refused.deliver_duplicate());
    assert_eq!(refused.exchange(), Step::Done);
}

#[test]
fn unconfirmed_cancellation_has_unknown_outcome() {
    let RejectedWrite { group, mut session, .. } = RejectedWrite::new();
    assert!(matches!(
        session.on_time(&group, session.deadline(&group)),
        Step::Failed(RequestError::Unknown { .. })
    ));
}

#[test]
fn new_leader_respects_unapplied_cancellations() {
    // Planted bug W5: a new leader overlooks the cancellations that it has not applied.
    for (planted_bugs, accepted) in
        [(PlantedBugs::NONE, 0), (PlantedBug::UnappliedCancellationsOverlooked.into(), 1)]
    {
        let (mut replica, mut bytes) = (follower(1, 3), payload(&[]).to_vec());
        replica.ctx.config.plants = planted_bugs;
        Cancellation::entry(&Cancellation { client: 7, request: 1, is_evicted: false }.encode())
            .encode(&mut bytes);
        replica.on_logged(0, View(0), op(1), op(1), op(0), &bytes);
        leave_view(&mut replica, 2, 1);
        deliver(&mut replica, 0, 2, do_view_change(1, vote(0, 0, 0)));
        submit(&mut replica, 0, 7, 1, &set("v"));
        assert_eq!(replica.status().counters.requests_accepted, accepted);
    }
}

#[test]
fn retry_of_an_inherited_write_is_not_applied_again_after_an_eviction() {
    // Planted bug W7: a new leader logs a retry so late that its session is evicted in between.
    for (plants, sessions, accepted) in [
        (PlantedBugs::NONE, 2, 0),
        (PlantedBugs::NONE, 4, 1),
        (PlantedBug::RetryLoggedAfterEviction.into(), 2, 1),
    ] {
        let mut replica = connected(ReplicaConfig { plants, client_sessions_max: sessions, ..config(1, 3) });
        for (at, (client, request)) in (1..).zip([(7, 1), (7, 2), (8, 1), (9, 1)]) {
            replica.on_logged(0, View(0), op(at), op(at), op(1), &payload(&[(client, request, &set("v"))]));
        }
        leave_view(&mut replica, 2, 1);
        deliver(&mut replica, 0, 2, do_view_change(1, vote(0, 0, 0)));
        let ahead = replica.log().last_op().0 - replica.status().applied.0;
        submit(&mut replica, 0, 7, 2, &set("v"));
        assert_eq!(replica.status().counters.requests_accepted, accepted, "{ahead} ops, {sessions} sessions");
    }
}
