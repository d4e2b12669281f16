//! Calls that break a duty are refused, and valid calls that resemble them are accepted (L19, U10).

use std::fmt::Debug;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use electrode::config::{Acks, EndpointConfig};
use electrode::transport::{Config, Transport};
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Event, GateState, Result, Round, WakePolicy};

const VIEW: View = View(5);
const LEADER: ReplicaId = ReplicaId(0);
const DEADLINE: Duration = Duration::from_secs(60);

type Group = [Endpoint; 3];

fn round(first: u64, last: u64) -> Round {
    Round::majority(3, LEADER, OpNumber(first)..=OpNumber(last), OpNumber(0))
}

/// Runs `test` with each backend, on three members in view 5 that all hold op 1.
fn with_group(test: impl Fn(&mut Group)) {
    let run = |mut group: Group| {
        open_gates(&mut group);
        commit(&mut group, round(1, 1));
        test(&mut group);
    };
    run(crate::loopback_group(|_| ()));
    #[cfg(all(feature = "fabric", feature = "ebpf"))]
    if crate::common::has_root() {
        use electrode::config::Backend;
        use electrode::fabric::{Fabric, FabricConfig};
        let fabric = Fabric::new(FabricConfig { hosts: 3, ..FabricConfig::default() }).unwrap();
        run([0, 1, 2].map(|id| crate::common::group::open(&fabric, 3, id, &|c| c.backend = Backend::Ebpf)));
    }
}

fn open_gates([leader, followers @ ..]: &mut Group) {
    leader.gate().lead(VIEW, OpNumber(0)).unwrap();
    for follower in followers {
        follower.gate().follow(VIEW, LEADER, OpNumber(0)).unwrap();
    }
}

fn poll_until(group: &mut Group, is_done: impl Fn(&Group) -> bool) {
    let start = Instant::now();
    while !is_done(group) {
        assert!(start.elapsed() < DEADLINE);
        for endpoint in &mut *group {
            let mut senders = Vec::new();
            let on_event = &mut |event: Event<'_>| {
                if let Event::Message { sender: Some(sender), incarnation, .. } = event {
                    senders.push((sender, incarnation));
                }
            };
            endpoint.elec_poll_message(64, on_event).unwrap();
            senders
                .into_iter()
                .for_each(|(peer, incarnation)| endpoint.expect_incarnation(peer, incarnation));
        }
    }
}

fn commit(group: &mut Group, round: Round) {
    group[0].elec_broadcast(&round, b"op").unwrap();
    poll_until(group, |[leader, followers @ ..]| {
        leader.rounds_in_flight() == 0 && followers.iter().all(|follower| follower.last_op() >= round.last)
    });
}

fn freeze(endpoint: &mut Endpoint) -> OpNumber {
    endpoint.gate().freeze(&mut |_| ()).unwrap()
}

#[track_caller]
fn assert_refused(result: Result<impl Debug>, reason: &str) {
    let error = result.unwrap_err();
    assert!(error.to_string().contains(reason) && !error.is_window_full(), "{error}");
}

#[test]
fn op_number_is_used_once() {
    with_group(|[leader, ..]| {
        for _ in 0..2 {
            for reused in [round(1, 1), round(1, 2), Round { independent: true, tag: 7, ..round(1, 1) }] {
                assert_refused(leader.elec_broadcast(&reused, b"other"), "duty 3");
            }
            assert_eq!(leader.rounds_in_flight(), 0);
            freeze(leader);
            leader.gate().lead(VIEW, OpNumber(0)).unwrap();
        }
    });
}

#[test]
fn independent_rounds_start_in_any_order() {
    with_group(|group| {
        let independent = |op| Round { independent: true, tag: op, ..round(op, op) };
        group[0].elec_broadcast(&independent(3), b"op").unwrap();
        assert_refused(group[0].elec_broadcast(&independent(3), b"other"), "duty 3");
        assert_refused(group[0].resend(&independent(2), ReplicaSet::all(3), b"other"), "duty 4");
        commit(group, independent(2));
    });
}

#[test]
fn dropped_and_inherited_ops_can_be_broadcast() {
    with_group(|group| {
        group[0].elec_broadcast(&round(2, 2), b"op").unwrap();
        let last_op = freeze(&mut group[0]);
        group[0].gate().lead(VIEW, last_op).unwrap();
        commit(group, round(2, 2));

        freeze(&mut group[0]);
        group[0].gate().lead(VIEW, OpNumber(2)).unwrap();
        group[0].resend(&round(2, 2), ReplicaSet::all(3), b"op").unwrap();
        [3, 1, 2].into_iter().for_each(|op| commit(group, round(op, op)));
    });
}

#[test]
fn high_commit_and_skipped_op_are_accepted() {
    with_group(|group| {
        commit(group, Round { commit: OpNumber(100), ..round(2, 2) });
        group[0].elec_broadcast(&round(4, 4), b"op").unwrap();
        group[0].resend(&round(3, 3), ReplicaSet::all(3), b"op").unwrap();
        poll_until(group, |[leader, ..]| leader.rounds_in_flight() == 0);
    });
}

#[test]
fn threshold_must_fit_the_voters() {
    with_group(|group| {
        for (threshold, mask) in [(0, 0b110), (3, 0b110), (3, 0b111), (3, u32::MAX), (1, 0)] {
            let round = Round { threshold, voters: ReplicaSet::from_mask(mask), ..round(2, 2) };
            assert_refused(group[0].elec_broadcast(&round, b"op"), "threshold");
        }
        commit(group, Round { threshold: 0, voters: ReplicaSet::EMPTY, ..round(2, 2) });
    });
}

/// L21
#[test]
fn unsynced_leader_counts_only_after_its_sync() {
    with_group(|group| {
        let only_one = Round { targets: ReplicaSet::from_mask(0b010), ..round(2, 2) };
        group[0].confirm_sync(OpNumber(9));
        group[0].broadcast_unsynced(&only_one, b"op").unwrap();
        poll_until(group, |[leader, ..]| leader.acked(ReplicaId(1)) == OpNumber(2));
        assert!(
            !group[0].has_quorum() && group[0].rounds_in_flight() == 1,
            "a sync before the broadcast has counted"
        );
        group[0].confirm_sync(OpNumber(2));
        assert!(group[0].has_quorum());

        group[0].resend(&only_one, ReplicaSet::all(3), b"op").unwrap();
        group[0].broadcast_unsynced(&round(3, 3), b"op").unwrap();
        poll_until(group, |[leader, ..]| leader.rounds_in_flight() == 0);
        let independent = Round { independent: true, ..round(4, 4) };
        assert_refused(group[0].broadcast_unsynced(&independent, b"op"), "cumulative");
    });
}

#[test]
fn unsent_op_cannot_be_resent() {
    with_group(|[leader, ..]| {
        for unsent in [round(2, 2), round(1, 2)] {
            assert_refused(leader.resend(&unsent, unsent.targets, b"op"), "duty 4");
        }
    });
}

#[test]
fn view_never_decreases() {
    with_group(|[_, member, _]| {
        let last_op = freeze(member);
        member.gate().lead(View(7), last_op).unwrap();
        freeze(member);
        assert_refused(member.gate().follow(VIEW, LEADER, last_op), "duty 13");
        assert_refused(member.gate().lead(View(6), last_op), "duty 13");
        assert_eq!(member.gate().state(), GateState::Frozen);
    });
}

#[test]
fn view_keeps_its_leader_and_acknowledged_ops() {
    with_group(|[_, member, _]| {
        let last_op = freeze(member);
        assert_refused(member.gate().follow(View(6), ReplicaId(1), last_op), "itself");
        assert_refused(member.gate().follow(VIEW, ReplicaId(2), last_op), "one leader");
        assert_refused(member.gate().lead(VIEW, last_op), "one leader");
        assert_refused(member.gate().follow(VIEW, LEADER, OpNumber(0)), "acknowledged");
        member.gate().follow(VIEW, LEADER, last_op).unwrap();
        freeze(member);
        member.gate().follow(View(6), LEADER, OpNumber(0)).unwrap();
    });
}

#[test]
fn follower_may_discard_only_unacknowledged_ops() {
    with_group(|group| {
        group[1].set_acks(Acks::ByCaller, &mut |_| ()).unwrap();
        commit(group, round(2, 2));
        assert_eq!(freeze(&mut group[1]), OpNumber(2));
        assert_refused(group[1].gate().follow(VIEW, LEADER, OpNumber(0)), "acknowledged");
        group[1].gate().follow(VIEW, LEADER, OpNumber(1)).unwrap();
    });
}

#[test]
fn restored_leader_may_have_a_shorter_log() {
    with_group(|[_, member, _]| {
        member.expect_incarnation(LEADER, 2);
        freeze(member);
        member.gate().follow(VIEW, LEADER, OpNumber(0)).unwrap();
    });
}

#[test]
fn full_window_is_backpressure() {
    let mut group: Group = crate::loopback_group(|config| config.quorum_window = 2);
    open_gates(&mut group);
    group[0].elec_broadcast(&round(1, 2), b"op").unwrap();
    let error = group[0].elec_broadcast(&round(3, 3), b"op").unwrap_err();
    assert!(error.is_window_full() && matches!(error, electrode::Error::Round { .. }), "{error}");
    assert_refused(group[0].elec_broadcast(&round(2, 3), b"op"), "duty 3");
    poll_until(&mut group, |[leader, ..]| leader.rounds_in_flight() == 0);
    commit(&mut group, round(3, 3));
}

#[test]
fn invalid_numbers_are_named() {
    with_group(|[leader, ..]| {
        let huge = OpNumber(1 << 48);
        assert_refused(leader.elec_broadcast(&round(3, 2), b""), "first op is after the last");
        assert_refused(leader.elec_broadcast(&Round { commit: huge, ..round(2, 2) }, b""), "48 bits");
        assert_refused(leader.send_commit(huge, ReplicaSet::all(3)), "48 bits");
        freeze(leader);
        assert_refused(leader.gate().lead(View(6), huge), "48 bits");
    });
}

#[test]
fn extreme_arguments_do_not_panic() {
    with_group(|group| {
        for endpoint in &mut *group {
            for stranger in [3, 31, 40, 255].map(ReplicaId) {
                assert_eq!(endpoint.acked(stranger), OpNumber(0));
                endpoint.expect_incarnation(stranger, u32::MAX);
            }
            endpoint.wait(Duration::ZERO, WakePolicy::Batch(u64::MAX)).unwrap();
            (0..2).for_each(|_| endpoint.count_events(usize::MAX));
            endpoint.take_missed(OpNumber(u64::MAX));
        }
        let all = ReplicaSet::from_mask(u32::MAX);
        commit(group, Round { targets: all, voters: all, tag: u64::MAX, ..round(2, (1 << 48) - 1) });
    });
}

/// Duty 2.
#[test]
fn a_message_introduces_a_new_incarnation() {
    let mut group: Group = crate::loopback_group(|config| config.incarnation = 2);
    open_gates(&mut group);
    for endpoint in &mut group {
        endpoint.broadcast_message(ReplicaSet::all(3), b"hello").unwrap();
    }
    poll_until(&mut group, |group| group.iter().all(|member| member.stats().unwrap().heard.messages == 2));
    commit(&mut group, round(1, 1));
}

fn with_transports(test: impl FnOnce([Transport; 2])) {
    let dir = tempfile::tempdir().unwrap();
    let members = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap()).map(|s| s.local_addr().unwrap());
    test([0, 1].map(|id| {
        let endpoint = EndpointConfig::new(members.into(), ReplicaId(id));
        let mut config = Config::new(endpoint, dir.path().join(id.to_string()));
        config.peer_timeout = DEADLINE;
        Transport::open(config).unwrap()
    }));
}

fn run_until(pair: &mut [Transport; 2], is_done: impl Fn(&mut Transport) -> bool) {
    let start = Instant::now();
    while !is_done(&mut pair[1]) {
        assert!(start.elapsed() < DEADLINE);
        for transport in &mut *pair {
            transport.poll(&mut |_, _| ()).and_then(|_| transport.flush()).unwrap();
        }
    }
}

#[test]
fn transport_refuses_lower_index_and_reused_view() {
    with_transports(|[mut leader, _]| {
        for (view, index) in [(View(1), 0), (View(2), 9)] {
            leader.lead(view, 10).unwrap();
            leader.broadcast(10, b"no entries".into());
            leader.flush().unwrap();
            leader.broadcast(index, b"other".into());
            assert_refused(leader.flush(), "duty 1");
            assert_refused(leader.poll(&mut |_, _| ()), "duty 1");
            assert_eq!(leader.leading(), Some((view, 10)));
            leader.leave().unwrap();
            assert_refused(leader.lead(view, 10), "only once");
        }
    });
}

#[test]
fn transport_discards_a_stale_invitation() {
    with_transports(|mut pair| {
        pair[0].lead(VIEW, 0).unwrap();
        pair[1].lead(View(7), 0).unwrap();
        pair[0].invite(ReplicaId(1));
        run_until(&mut pair, |member| member.invitation().is_some());
        assert!(!pair[1].join().unwrap());
        assert_eq!((pair[1].invitation(), pair[1].leading()), (None, Some((View(7), 0))));
    });
}

#[test]
fn transport_broadcasts_with_any_voters() {
    with_transports(|mut pair| {
        pair[0].lead(VIEW, 0).unwrap();
        pair[0].invite(ReplicaId(1));
        run_until(&mut pair, |follower| follower.join().unwrap());
        for (index, mask) in (1..).zip([0, 0b1, 0b10, 0b1100, u32::MAX]) {
            pair[0].set_voters(ReplicaSet::from_mask(mask));
            pair[0].broadcast(index, b"entry".into());
            run_until(&mut pair, |follower| follower.next_record().is_some());
        }
    });
}
