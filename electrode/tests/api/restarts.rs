//! An endpoint that restarts without a configured incarnation gets no false quorum (L20).

use std::net::UdpSocket;
use std::time::Duration;

use electrode::config::EndpointConfig;
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Event};
use electrode_testkit::wait_for;

const DEADLINE: Duration = Duration::from_secs(60);
const LEADER: ReplicaId = ReplicaId(0);

/// Runs `test` with each backend. Its argument opens a member of a group of two, with the default incarnations.
fn with_each_backend(test: impl Fn(&dyn Fn(u8) -> Endpoint)) {
    // No other test uses this address, so the ports stay free while a member restarts.
    let sockets = [(); 2].map(|()| UdpSocket::bind("127.83.20.1:0").unwrap());
    let members = sockets.map(|socket| socket.local_addr().unwrap());
    test(&|id| Endpoint::open(EndpointConfig::new(members.to_vec(), ReplicaId(id))).unwrap());
    #[cfg(all(feature = "fabric", feature = "ebpf"))]
    if crate::common::has_root() {
        use electrode::fabric::{Fabric, FabricConfig};
        let fabric = Fabric::new(FabricConfig { hosts: 2, ..FabricConfig::default() }).unwrap();
        test(&|id| {
            crate::common::group::open(&fabric, 2, id.into(), &|config| {
                (config.backend, config.incarnation) = (electrode::config::Backend::Ebpf, 0);
            })
        });
    }
}

fn following(mut endpoint: Endpoint) -> Endpoint {
    endpoint.gate().follow(View(0), LEADER, OpNumber(0)).unwrap();
    endpoint
}

/// Leads view 0 with an empty log, and broadcasts op 1.
fn leading(mut endpoint: Endpoint, payload: &[u8]) -> Endpoint {
    endpoint.gate().lead(View(0), OpNumber(0)).unwrap();
    endpoint.elec_broadcast(&crate::round(1, 1), payload).unwrap();
    endpoint.flush().unwrap();
    endpoint
}

/// Polls both members until `is_done` holds. Returns what the follower has logged, and the number of quorums.
fn poll_until(
    leader: &mut Endpoint,
    follower: &mut Endpoint,
    is_done: impl Fn(&Endpoint, &Endpoint) -> bool,
) -> (Vec<Vec<u8>>, usize) {
    let (mut logged, mut quorums) = (Vec::new(), 0);
    wait_for("the packets", DEADLINE, || {
        for member in [&mut *follower, &mut *leader] {
            let on_event = &mut |event: Event<'_>| match event {
                Event::Logged { payload, .. } => logged.push(payload.to_vec()),
                Event::Quorum { .. } => quorums += 1,
                _ => {}
            };
            member.elec_poll_message(64, on_event).unwrap();
        }
        is_done(leader, follower).then_some(())
    });
    (logged, quorums)
}

/// Returns how many packets the kernel and user space have given this verdict.
fn count(endpoint: &Endpoint, verdict: electrode::Verdict) -> u64 {
    let stats = endpoint.stats().unwrap();
    stats
        .kernel
        .iter()
        .chain(&stats.refused)
        .filter(|(other, _)| *other == verdict)
        .map(|(_, count)| count)
        .sum()
}

#[test]
fn follower_does_not_acknowledge_the_op_of_a_restarted_leader_as_a_duplicate() {
    with_each_backend(|open| {
        let mut follower = following(open(1));
        let mut leader = leading(open(0), b"first");
        let outcome = poll_until(&mut leader, &mut follower, |leader, _| leader.rounds_in_flight() == 0);
        assert_eq!(outcome, (vec![b"first".to_vec()], 1));

        // The kernel programs handle the packets after the first.
        leader.elec_broadcast(&crate::round(2, 2), b"next").unwrap();
        poll_until(&mut leader, &mut follower, |leader, follower| {
            leader.rounds_in_flight() == 0 && follower.last_op() == OpNumber(2)
        });
        assert_eq!(follower.stats().unwrap().logged_by_user, if follower.logs_in_kernel() { 1 } else { 2 });

        drop(leader);
        let mut leader = leading(open(0), b"second");
        let outcome = poll_until(&mut leader, &mut follower, |leader, follower| {
            leader.rounds_in_flight() == 0 || count(follower, electrode::Verdict::DropSource) > 0
        });
        assert_eq!(outcome, (vec![], 0));
    });
}

#[test]
fn restarted_leader_ignores_the_ack_for_its_predecessor() {
    with_each_backend(|open| {
        let mut follower = following(open(1));
        drop(leading(open(0), b"first"));
        let mut leader = leading(open(0), b"second");
        let outcome = poll_until(&mut leader, &mut follower, |leader, _| {
            leader.rounds_in_flight() == 0 || count(leader, electrode::Verdict::DropVoteStranger) > 0
        });
        assert_eq!(outcome, (vec![b"first".to_vec()], 0));
    });
}

/// It would take a restarted leader for the one that has sent its ops.
#[test]
fn follower_that_starts_with_a_log_needs_an_incarnation() {
    with_each_backend(|open| {
        let error = open(1).gate().follow(View(0), LEADER, OpNumber(1)).unwrap_err().to_string();
        assert!(error.contains("set `EndpointConfig::incarnation`"), "{error}");

        // Nor can it take its log from elsewhere before it has heard the leader.
        let mut follower = following(open(1));
        follower.gate().freeze(&mut |_: Event<'_>| {}).unwrap();
        let error = follower.gate().follow(View(0), LEADER, OpNumber(1)).unwrap_err().to_string();
        assert!(error.contains("set `EndpointConfig::incarnation`"), "{error}");
    });
}
