//! Tests of stamps, which keep a late copy of an evicted session's first write from being applied (W6).

use std::time::Instant;

use electrode::internal::abi::HEADER_BYTES;

use super::network::Network;
use super::*;
use crate::RequestKind;
use crate::client::session::{Group, RequestError, Session, Step};
use crate::wire::stamp;

const SESSIONS: usize = 4;

/// A group with a small client table, and the state that the sessions of one client share.
struct Rig {
    network: Network,
    group: Group,
}

fn new_client() -> Group {
    Group::new(&crate::Group::new(1, (1..=3).map(address).collect()))
}

fn datagram(session: &Session) -> Vec<u8> {
    session.packets().next().unwrap()[HEADER_BYTES..].to_vec()
}

impl Rig {
    fn new(plants: PlantedBugs, previous: &[u8]) -> Self {
        let config = |me| ReplicaConfig { plants, client_sessions_max: SESSIONS, ..config(me, 3) };
        let mut network = Network { previous: ids(previous), ..Network::with_config(3, config) };
        network.run(1000);
        Self { network, group: new_client() }
    }

    /// Delivers a datagram to the leader, and returns the reply.
    fn deliver(&mut self, datagram: &[u8]) -> Vec<u8> {
        let (network, now) = (&mut self.network, 0);
        network.history.clear();
        match Packet::parse(datagram).unwrap() {
            Packet::Request(request) => network.leader().on_request(now, address(7), request),
            Packet::Fragment(fragment) => network.leader().on_fragment(now, address(7), fragment),
            other => panic!("{other:?}"),
        }
        network.run(20);
        let reply = network.history.iter().find_map(|(_, action)| match action {
            Action::Reply { bytes, .. } => Some(bytes.to_vec()),
            _ => None,
        });
        reply.unwrap()
    }

    fn begin(&self, session: &mut Session) {
        session.begin_as(&self.group, RequestKind::Write, &set("v"), Instant::now());
    }

    /// Runs a session's request to its end. Returns the outcome and the datagrams that were sent.
    fn finish(&mut self, session: &mut Session) -> (Step, Vec<Vec<u8>>) {
        let mut sent = Vec::new();
        loop {
            sent.push(datagram(session));
            let reply = self.deliver(&datagram(session));
            match session.on_packet(&self.group, &Packet::parse(&reply).unwrap(), Instant::now()) {
                Step::Send => assert!(sent.len() < 5, "the request does not end"),
                step => return (step, sent),
            }
        }
    }

    /// Completes a write, and returns its datagrams.
    fn write(&mut self, session: &mut Session) -> Vec<Vec<u8>> {
        self.begin(session);
        let (step, sent) = self.finish(session);
        assert_eq!(step, Step::Done);
        sent
    }

    /// Fills the client table with the sessions of another client.
    fn evict_all(&mut self) {
        let own = std::mem::replace(&mut self.group, new_client());
        (0..SESSIONS).for_each(|_| drop(self.write(&mut Session::new(0))));
        self.group = own;
    }

    /// Restarts every member from a snapshot, which does not hold the evicted IDs.
    fn restart_all(&mut self) {
        for member in 0..3 {
            self.network.restart(member);
            self.network.run(3000);
        }
    }

    fn is_admitted(&mut self, datagram: &[u8]) -> bool {
        let before = self.network.leader().status().counters.requests_accepted;
        self.deliver(datagram);
        self.network.leader().status().counters.requests_accepted > before
    }

    fn snapshot_format(&mut self) -> u8 {
        let leader = self.network.leader();
        leader.service().snapshot(leader.applied()).encode()[8]
    }
}

#[test]
fn late_copy_is_refused_after_an_eviction_and_a_snapshot() {
    // Planted bug W8: a leader admits a stamped first write behind the horizon.
    for (plants, is_admitted) in
        [(PlantedBugs::NONE, false), (PlantedBug::LateFirstWriteAdmitted.into(), true)]
    {
        let mut rig = Rig::new(plants, &[]);
        let sent = rig.write(&mut Session::new(0));
        rig.evict_all();
        rig.restart_all();
        assert_eq!(sent.iter().any(|copy| rig.is_admitted(copy)), is_admitted);
    }
}

#[test]
fn retry_of_an_evicted_first_write_has_an_unknown_outcome() {
    // Without a restart, even the refusal of the only attempt proves nothing: the network has duplicated it.
    for restarts in [false, true] {
        let (mut rig, mut session) = (Rig::new(PlantedBugs::NONE, &[]), Session::new(0));
        rig.write(&mut Session::new(0));
        rig.begin(&mut session);
        assert!(rig.is_admitted(&datagram(&session)));
        rig.evict_all();
        if restarts {
            rig.restart_all();
            assert_eq!(session.on_time(&rig.group, session.resend_at()), Step::Send);
        }
        assert_eq!(rig.finish(&mut session).0, Step::Failed(RequestError::SessionLost));
    }
}

#[test]
fn cancelled_first_write_stays_refused_after_the_eviction_of_its_cancellation() {
    let (mut rig, mut session) = (Rig::new(PlantedBugs::NONE, &[]), Session::new(0));
    rig.write(&mut Session::new(0));
    rig.network.leader().set_state_bytes_max(1);
    rig.begin(&mut session);
    let (step, sent) = rig.finish(&mut session);
    assert_eq!(step, Step::Failed(RequestError::Full));
    rig.network.leader().set_state_bytes_max(u64::MAX);
    rig.evict_all();
    rig.restart_all();
    assert!(!rig.is_admitted(&sent[0]));
}

#[test]
fn only_the_first_session_of_a_client_takes_a_further_round_trip() {
    for previous in [&[][..], &[2]] {
        let mut rig = Rig::new(PlantedBugs::NONE, previous);
        assert_eq!(rig.write(&mut Session::new(0)).len(), 2);
        assert!((0..5 * SESSIONS).all(|_| rig.write(&mut Session::new(0)).len() == 1));
    }
}

#[test]
fn client_with_an_outdated_or_foreign_stamp_still_writes() {
    for time in [0, 1 << 40, (1 << 59) - 2] {
        let mut rig = Rig::new(PlantedBugs::NONE, &[]);
        (0..2).for_each(|_| rig.evict_all());
        rig.group.first_request.advance(stamp::first_after(time).unwrap());
        rig.write(&mut Session::new(0));
        // So do the others, even if that client has used up the stamps.
        (0..2).for_each(|_| rig.evict_all());
        rig.write(&mut Session::new(0));
    }
}

#[test]
fn stamps_and_the_horizon_begin_with_protocol_version_5() {
    let mut rig = Rig::new(PlantedBugs::NONE, &[2]);
    let format = rig.snapshot_format();
    (0..2).for_each(|_| rig.evict_all());
    assert_eq!(rig.snapshot_format(), format, "release 0.2.0 can read the snapshot");
    rig.write(&mut Session::new(0));

    rig.network.previous = ReplicaSet::EMPTY;
    rig.restart_all();
    let now = rig.network.now;
    rig.network.leader().upgrade_protocol(now, false);
    rig.network.run(1000);
    // The reply to this write tells the client about the upgrade.
    rig.write(&mut Session::new(0));
    let mut session = Session::new(0);
    rig.write(&mut session);
    assert!(stamp::is_first(session.request()));
    rig.evict_all();
    assert_eq!(rig.snapshot_format(), format + 32);

    // A client of release 0.2.0 numbers its writes from 1.
    for request in [1, 2] {
        let mut datagram = Vec::new();
        ClientRequest { client: 7, request, attempt: 1, command: &set("v") }.encode(&mut datagram).unwrap();
        assert!(rig.is_admitted(&datagram));
    }
}

#[test]
fn no_datagram_is_admitted_twice() {
    for seed in 0..10 {
        let (mut rig, mut rng) = (Rig::new(PlantedBugs::NONE, &[]), fastrand::Rng::with_seed(seed));
        let mut sessions: Vec<_> = (0..2 * SESSIONS).map(|_| Session::new(0)).collect();
        let mut sent = rig.write(&mut sessions[0]);
        for _ in 0..100 {
            let index = rng.usize(..sessions.len());
            match rng.u8(..20) {
                0 => rig.restart_all(),
                1 => rig.group = new_client(),
                2..5 => sessions[index] = Session::new(0),
                5..12 => sent.extend(rig.write(&mut sessions[index])),
                _ => assert!(!rig.is_admitted(&sent[rng.usize(..sent.len())]), "seed {seed}"),
            }
        }
    }
}
