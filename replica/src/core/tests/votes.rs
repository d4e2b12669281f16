//! A member gets a vote, or gives it back.

use super::*;
use crate::core::{Electorate, Obstacle, VoteChange, Waits};
use crate::wire::peer::Vote;

const NEWCOMER: u8 = 3;

fn with_newcomer(me: u8) -> ReplicaConfig {
    ReplicaConfig { observers: 1, ..config(me, 3) }
}

fn voters(members: &[u8]) -> ReplicaSet {
    members.iter().copied().map(id).collect()
}

fn founders() -> Electorate {
    Electorate::founders(3)
}

fn knows(replica: &mut Replica, peer: u8) {
    // These groups exist already. A new one would move to version 2 by itself.
    replica.peers.awaits_first_commit = false;
    from(replica, 0, peer, PeerMessage::Voters { who: founders(), members: 4 });
}

/// Replica 0 leads three, and one without a vote; all know what is asked of them.
fn leader() -> Replica {
    let mut replica = Replica::new(0, with_newcomer(0)).unwrap();
    for peer in 1..=NEWCOMER {
        introduce(&mut replica, 0, peer);
        knows(&mut replica, peer);
    }
    drain(&mut replica);
    assert!(replica.is_leading());
    replica
}

/// The vote of a member that has the log of view 0 up to `last`.
fn vote(last: u64) -> PeerMessage {
    let vote = Vote { last_normal_view: View(0), last_op: op(last), commit: op(0) };
    PeerMessage::DoViewChangeAmong { view: CHANGEABLE, vote, who: founders() }
}

/// The same leader in the first view in which voters can change, its barrier committed.
fn changeable_leader() -> Replica {
    let mut replica = leader();
    let waits = replica.change_vote(0, id(NEWCOMER), true, false);
    assert_eq!(waits, VoteChange::UnderWay(Waits::View));
    assert_eq!(drain(&mut replica), [Action::Freeze]);
    replica.on_frozen(0, 0);
    let actions = drain(&mut replica);
    assert_eq!(sent(&actions, 1), [&PeerMessage::StartViewChange { view: CHANGEABLE }; 2]);
    from(&mut replica, 0, 1, vote(0));
    assert!(replica.is_leading() && replica.view() == CHANGEABLE);
    // Whoever had no vote may have begun again since it was met.
    assert_eq!(
        replica.change_vote(0, id(NEWCOMER), true, false),
        VoteChange::UnderWay(Waits::Answer(id(NEWCOMER)))
    );
    introduce(&mut replica, 0, NEWCOMER);
    replica.on_quorum(0, op(1));
    (1..=NEWCOMER).for_each(|peer| replica.on_acked(id(peer), op(1)));
    drain(&mut replica);
    replica
}

/// Sends what is queued, and commits it with the acknowledgements of `peers`.
fn acknowledge(replica: &mut Replica, peers: &[u8]) {
    drain(replica);
    let last = replica.log().last_op();
    peers.iter().for_each(|peer| replica.on_acked(id(*peer), last));
    replica.on_quorum(0, last);
    drain(replica);
}

/// What a change comes to once all have acknowledged the probe.
fn with_all(replica: &mut Replica, member: u8, votes: bool, only_tries: bool) -> VoteChange {
    let now = replica.ctx.now;
    assert_eq!(
        replica.change_vote(now, id(member), votes, only_tries),
        VoteChange::UnderWay(Waits::RollCall)
    );
    acknowledge(replica, &[1, 2, NEWCOMER]);
    replica.change_vote(now + 1, id(member), votes, only_tries)
}

/// What the one Prepare among some actions says of who votes.
fn ordered(actions: &[Action]) -> Option<ReplicaSet> {
    actions.iter().find_map(|action| match action {
        Action::Prepare { payload, .. } => batch::voters(payload),
        _ => None,
    })
}

#[test]
fn a_member_gets_a_vote_by_the_log_and_counts_from_there_on() {
    let mut replica = changeable_leader();
    assert_eq!(with_all(&mut replica, NEWCOMER, true, true), VoteChange::Possible);
    assert_eq!(replica.electorate(), founders());
    assert_eq!(with_all(&mut replica, NEWCOMER, true, false), VoteChange::UnderWay(Waits::Commit));
    assert_eq!(ordered(&drain(&mut replica)), Some(voters(&[0, 1, 2, 3])));
    assert_eq!(replica.electorate_at(op(3)).quorum(), 2);
    assert_eq!((replica.electorate_at(op(4)).quorum(), replica.electorate().since), (3, op(4)));
    // One at a time.
    assert_eq!(replica.change_vote(0, id(2), false, false), VoteChange::UnderWay(Waits::Other));
    assert_eq!(ordered(&drain(&mut replica)), None);
    replica.on_quorum(0, op(4));
    assert_eq!(replica.change_vote(0, id(NEWCOMER), true, false), VoteChange::Done);
    assert_eq!(with_all(&mut replica, 2, false, false), VoteChange::UnderWay(Waits::Commit));
    assert_eq!(ordered(&drain(&mut replica)), Some(voters(&[0, 1, 3])));
    assert_eq!(replica.status().voters, Some(vec![id(0), id(1), id(3)]));
}

#[test]
fn who_lacks_ops_gets_its_vote_once_it_has_them() {
    let mut replica = changeable_leader();
    let window = replica.config().window_ops;
    for request in 1..=window {
        ask(&mut replica, 0, 7, request, &set("v"));
        drain(&mut replica);
        let last = replica.log().last_op();
        (1..3).for_each(|peer| replica.on_acked(id(peer), last));
        replica.on_quorum(0, last);
    }
    drain(&mut replica);
    let lacks = VoteChange::UnderWay(Waits::Log { member: id(NEWCOMER), ops: window / 2 });
    assert_eq!(replica.change_vote(0, id(NEWCOMER), true, false), lacks);
    let has_an_op = drain(&mut replica).iter().any(|action| matches!(action, Action::Prepare { .. }));
    assert!(has_an_op, "in an idle group it would have nothing to acknowledge");
    acknowledge(&mut replica, &[1, 2, NEWCOMER]);
    assert_eq!(with_all(&mut replica, NEWCOMER, true, false), VoteChange::UnderWay(Waits::Commit));
}

#[test]
fn a_change_that_would_end_the_group_is_refused() {
    let mut replica = changeable_leader();
    let refused = |replica: &mut Replica, now, member, votes| match replica.change_vote(
        now,
        id(member),
        votes,
        false,
    ) {
        VoteChange::Refused(obstacle) => obstacle,
        other => panic!("{other:?}"),
    };
    assert_eq!(refused(&mut replica, 0, 4, true), Obstacle::Unknown(id(4)));
    assert_eq!(refused(&mut replica, 0, 200, true), Obstacle::Unknown(id(200)));
    let late = 10_000 * MS;
    let silent = VoteChange::UnderWay(Waits::Answer(id(NEWCOMER)));
    assert_eq!(replica.change_vote(late, id(NEWCOMER), true, false), silent, "it may answer now");
    let quorum = Obstacle::Quorum { there: 1, size: 2, quorum: 2 };
    assert_eq!(refused(&mut replica, late, 2, false), quorum, "nobody was heard lately");
    assert_eq!(ordered(&drain(&mut replica)), None);

    let mut alone = leading_with(config(0, 1));
    assert_eq!(refused(&mut alone, 0, 0, false), Obstacle::Last(id(0)));
    assert_eq!(following(3).change_vote(0, id(1), false, false), VoteChange::NotLeader);
}

/// The two that would be left need each other, and one of them has died since it was heard.
#[test]
fn who_was_heard_a_moment_ago_does_not_count() {
    for only_tries in [true, false] {
        let mut replica = changeable_leader();
        assert_eq!(with_all(&mut replica, 1, false, true), VoteChange::Possible);
        let step_down = replica.config().step_down_ns;
        let asked = [MS, 2 * MS, step_down + MS].map(|now| {
            replica.on_member_heard(now, id(1), life(1));
            replica.change_vote(now, id(1), false, only_tries)
        });
        let (waits, obstacle) =
            (VoteChange::UnderWay(Waits::RollCall), Obstacle::Quorum { there: 1, size: 2, quorum: 2 });
        assert_eq!(asked, [waits.clone(), waits, VoteChange::Refused(obstacle)]);
        let actions = drain(&mut replica);
        assert!(prepares(&actions).len() == 1 && ordered(&actions).is_none());
    }
}

#[test]
fn nothing_changes_before_every_member_that_is_there_knows_of_changes() {
    let mut replica = Replica::new(0, with_newcomer(0)).unwrap();
    (1..=NEWCOMER).for_each(|peer| introduce(&mut replica, 0, peer));
    for old in [1, 2, NEWCOMER] {
        let waits = VoteChange::UnderWay(Waits::Release(id(old)));
        assert_eq!(replica.change_vote(0, id(NEWCOMER), true, false), waits);
        knows(&mut replica, old);
    }
    assert_eq!(with_all(&mut replica, NEWCOMER, true, true), VoteChange::Possible);
}

#[test]
fn one_that_is_gone_need_not_know_who_replaces_it() {
    let mut replica = changeable_leader();
    from(&mut replica, 0, 2, PeerMessage::Voters { who: founders(), members: 3 });
    assert_eq!(replica.change_vote(0, id(NEWCOMER), true, false), VoteChange::UnderWay(Waits::Others));
    let later = replica.config().step_down_ns + 1;
    let asked = [later, later + 1].map(|now| {
        [1, NEWCOMER].into_iter().for_each(|peer| replica.on_member_heard(now, id(peer), life(peer)));
        acknowledge(&mut replica, &[1, NEWCOMER]);
        replica.change_vote(now, id(NEWCOMER), true, true)
    });
    assert_eq!(asked, [VoteChange::UnderWay(Waits::RollCall), VoteChange::Possible]);
}

#[test]
fn nobody_gets_a_vote_whom_another_member_does_not_know() {
    let mut replica = leader();
    from(&mut replica, 0, 2, PeerMessage::Voters { who: founders(), members: 3 });
    let obstacle = Obstacle::Stranger { member: id(NEWCOMER), to: id(2) };
    assert_eq!(replica.change_vote(0, id(NEWCOMER), true, false), VoteChange::Refused(obstacle));
    // One that was away learns it from the log, and goes on.
    let mut away = Replica::new(0, config(1, 3)).unwrap();
    introduce(&mut away, 0, 0);
    let mut payload = bytes::BytesMut::new();
    batch::encode_header(0, &mut payload);
    BatchEntry::whole(0, 0, &15_u32.to_le_bytes()).encode(&mut payload);
    away.on_logged(0, View(0), op(1), op(1), op(1), &payload);
    assert!(drain(&mut away).contains(&Action::Warn(Warning::UnknownVoter(id(NEWCOMER)))));
}

/// Of two one is gone: the other cannot go on without it, whoever is to vote then.
#[test]
fn those_that_vote_now_have_to_agree() {
    let mut replica = leading(2);
    knows(&mut replica, 1);
    let late = 10_000 * MS;
    let obstacle = Obstacle::Quorum { there: 1, size: 2, quorum: 2 };
    assert_eq!(replica.change_vote(late, id(1), false, false), VoteChange::Refused(obstacle));
}

/// Acks of those that follow a new leader may not be counted yet.
#[test]
fn a_new_leader_looks_who_is_there_before_it_refuses() {
    let mut replica = leader();
    replica.change_vote(0, id(NEWCOMER), true, false);
    drain(&mut replica);
    replica.on_frozen(0, 0);
    drain(&mut replica);
    from(&mut replica, 0, 1, vote(0));
    replica.on_quorum(0, op(1));
    assert_eq!(replica.change_vote(0, id(2), false, false), VoteChange::UnderWay(Waits::Others));
    replica.on_acked(id(1), op(1));
    assert_eq!(with_all(&mut replica, 2, false, false), VoteChange::UnderWay(Waits::Commit));
}

#[test]
fn a_leader_that_gives_its_vote_back_leaves_first() {
    let mut replica = changeable_leader();
    let waits = VoteChange::UnderWay(Waits::Successor(id(0)));
    assert_eq!(with_all(&mut replica, 0, false, false), waits);
    assert_eq!(drain(&mut replica), [Action::Freeze]);
    replica.on_frozen(0, 0);
    let view = View(CHANGEABLE.0 + 1);
    assert_eq!(sent(&drain(&mut replica), 2), [&PeerMessage::StartViewChange { view }; 2]);
}

/// Four vote by the best log: two votes beside its own are enough for the next leader, one is not, though it knows of three.
#[test]
fn a_view_begins_by_the_voters_of_the_best_log() {
    let mut replica = Replica::new(0, with_newcomer(1)).unwrap();
    [0, 2, NEWCOMER].into_iter().for_each(|peer| introduce(&mut replica, 0, peer));
    let view = View(CHANGEABLE.0 + 1);
    from(&mut replica, 0, 0, PeerMessage::StartViewChange { view });
    replica.on_frozen(0, 0);
    introduce(&mut replica, 0, NEWCOMER);
    drain(&mut replica);
    let among = |last: u64, since: u64, members: &[u8]| {
        let vote = Vote { last_normal_view: View(0), last_op: op(last), commit: op(0) };
        PeerMessage::DoViewChangeAmong { view, vote, who: Electorate::new(op(since), voters(members)) }
    };
    let asks = |actions: &[Action], of| {
        sent(actions, of).iter().any(|message| matches!(message, PeerMessage::GetState { .. }))
    };
    let actions = from(&mut replica, 0, 2, among(2, 2, &[0, 1, 2, 3]));
    assert!(!asks(&actions, 2), "two of four");
    let actions = from(&mut replica, 0, NEWCOMER, among(1, 0, &[0, 1, 2]));
    assert!(asks(&actions, 2), "three of four: {actions:?}");
}

/// A log that loses the op has the voters that it had before; a snapshot brings its own.
#[test]
fn voters_come_and_go_with_the_log() {
    let mut replica = changeable_leader();
    with_all(&mut replica, NEWCOMER, true, false);
    drain(&mut replica);
    replica.state.unchecked().truncate(op(2)).unwrap();
    assert_eq!(replica.electorate(), founders());
    assert_eq!(with_all(&mut replica, 2, false, false), VoteChange::UnderWay(Waits::Commit));
    replica.on_quorum(0, op(4));
    drain(&mut replica);
    let bytes = replica.service().snapshot(op(4)).encode();
    let (restored, _) = crate::core::service::Service::<Store>::restore(&bytes, 8).unwrap();
    assert_eq!(restored.electorate(), Some(Electorate::new(op(4), voters(&[0, 1]))));
    replica.state.compact(op(4), 0);
    assert_eq!(replica.electorate().voters(), voters(&[0, 1]));
}

#[test]
fn who_recovers_hears_with_each_answer_whose_answers_count() {
    let mut replica = changeable_leader();
    replica.on_peer_message(0, id(2), life(2), PeerMessage::Recovery { nonce: 5, view: CHANGEABLE });
    let actions: Vec<_> = std::iter::from_fn(|| replica.next_action()).collect();
    let said = sent(&actions, 2);
    assert!(
        matches!(
            said[..],
            [PeerMessage::Voters { .. }, PeerMessage::Info(_), PeerMessage::RecoveryResponse { .. }]
        ),
        "{said:?}"
    );
}

/// M7.
#[test]
fn a_newcomer_is_looked_for_once_its_op_is_committed() {
    let mut replica = changeable_leader();
    let place = |replica: &mut Replica, member| replica.change_place(0, id(member), None, address(9), false);
    assert_eq!(place(&mut replica, 5), VoteChange::Refused(Obstacle::NotNext { member: id(5), next: 4 }));
    assert_eq!([(); 2].map(|()| place(&mut replica, 4)), [const { VoteChange::UnderWay(Waits::Commit) }; 2]);
    assert_eq!(prepares(&drain(&mut replica)), [(2, 2)], "one op, however often it is asked for");
    assert!(replica.places().is_empty());
    replica.on_quorum(0, op(2));
    assert!(matches!(
        [replica.next_action(), replica.next_action()],
        [Some(Action::SavePast(_)), Some(Action::FollowPlaces)]
    ));
    assert_eq!(place(&mut replica, 4), VoteChange::Done);

    let bytes = replica.service().snapshot(op(2)).encode();
    let (restored, _) = crate::core::service::Service::<Store>::restore(&bytes, 8).unwrap();
    assert_eq!(restored.places().get(id(4)).map(|place| place.address), Some(address(9)));
}

#[test]
fn nobody_is_moved_away_from_under_its_feet() {
    let mut replica = changeable_leader();
    for member in [0, 1] {
        let status = replica.change_place(0, id(member), Some(address(1)), address(9), false);
        assert_eq!(status, VoteChange::UnderWay(Waits::RollCall));
    }
    acknowledge(&mut replica, &[1, 2]);
    let mut moves = |now, member| replica.change_place(now, id(member), Some(address(1)), address(9), false);
    assert_eq!(
        [0, 1].map(|member| moves(0, member)),
        [0, 1].map(|member| VoteChange::UnderWay(Waits::Stop(id(member))))
    );
    // Nobody was heard since.
    assert_eq!(moves(1000 * MS, 0), VoteChange::Refused(Obstacle::Needed(id(0))));
    assert_eq!(moves(1000 * MS, 1), VoteChange::UnderWay(Waits::Commit));
}

#[test]
fn who_asks_during_the_first_change_waits_for_no_timer() {
    use crate::client::session::{Group, Session, Step};
    let (group, now) =
        (Group::new(&crate::Group::new(1, (1..=3).map(address).collect())), std::time::Instant::now());
    let mut session: Session<Store> = Session::with_id(7, 0);
    session.begin_as(&group, crate::Verb::Write, &set("v"), now);

    let mut replica = leader();
    replica.change_vote(0, id(NEWCOMER), true, false);
    ask(&mut replica, 0, 7, 1, &set("v"));
    replica.on_frozen(0, 0);
    drain(&mut replica);
    let step = from(&mut replica, 0, 1, vote(0)).iter().find_map(|action| match action {
        Action::Reply { bytes, .. } => Some(session.on_packet(&group, &Packet::parse(bytes).unwrap(), now)),
        _ => None,
    });
    assert!(matches!(step, Some(Step::Send)), "{step:?}");
}

#[test]
fn who_missed_a_place_hears_of_it_from_any_member() {
    let [mut knows, mut missed] = [leader(), leader()];
    let place = knows.places().next(id(4), op(7), None, address(9));
    from(&mut knows, 0, 2, PeerMessage::Place(place));
    knows.on_tick(0);
    assert!(sent(&drain(&mut knows), 1).contains(&&PeerMessage::Places { sum: 7 }));
    assert_eq!(
        sent(&from(&mut missed, 0, 1, PeerMessage::Places { sum: 7 }), 1),
        [&PeerMessage::Places { sum: 0 }]
    );
    assert_eq!(
        sent(&from(&mut knows, 0, 1, PeerMessage::Places { sum: 0 }), 1),
        [&PeerMessage::Place(place)]
    );
    assert_eq!(from(&mut missed, 0, 1, PeerMessage::Place(place)), [Action::FollowPlaces]);
    assert_eq!(from(&mut missed, 0, 1, PeerMessage::Places { sum: 7 }), []);
}

/// Polls a change until its probe times out. Every member responds, but only `peers` acknowledge ops.
fn with_only(
    replica: &mut Replica,
    peers: &[u8],
    change: impl Fn(&mut Replica, u64) -> VoteChange,
) -> VoteChange {
    assert_eq!(change(replica, 0), VoteChange::UnderWay(Waits::RollCall));
    acknowledge(replica, peers);
    let timeout = replica.config().step_down_ns;
    (1..=NEWCOMER).for_each(|peer| replica.on_member_heard(timeout, id(peer), life(peer)));
    change(replica, timeout)
}

#[test]
fn a_member_that_responds_but_acknowledges_nothing_does_not_count() {
    let refused = VoteChange::Refused(Obstacle::Quorum { there: 1, size: 2, quorum: 2 });
    for dry_run in [true, false] {
        let remove = |replica: &mut Replica, now| replica.change_vote(now, id(1), false, dry_run);
        assert_eq!(with_only(&mut changeable_leader(), &[1], remove), refused);

        let mut first = leader();
        ask(&mut first, 0, 7, 1, &set("v"));
        acknowledge(&mut first, &[1, 2]);
        assert_eq!(with_only(&mut first, &[1], remove), refused);
        assert!(first.is_leading() && first.view() == View(0), "a rollback is still possible");
    }
    let relocate =
        |replica: &mut Replica, now| replica.change_place(now, id(1), Some(address(1)), address(9), false);
    assert_eq!(
        with_only(&mut changeable_leader(), &[1], relocate),
        VoteChange::Refused(Obstacle::Needed(id(1)))
    );
    let promote = |replica: &mut Replica, now| replica.change_vote(now, id(NEWCOMER), true, false);
    assert_eq!(with_only(&mut changeable_leader(), &[1, 2], promote), VoteChange::UnderWay(Waits::RollCall));
}

#[test]
fn a_restart_voids_the_acknowledgement_of_a_probe() {
    let mut replica = changeable_leader();
    replica.change_vote(0, id(1), false, false);
    acknowledge(&mut replica, &[1, 2]);
    returns(&mut replica, 0, 2, life(2) + 1);
    replica.on_peer_message(0, id(2), life(2) + 1, PeerMessage::Voters { who: founders(), members: 4 });
    // The endpoint goes on reporting the maximum of the previous incarnation.
    acknowledge(&mut replica, &[2]);
    assert_eq!(replica.change_vote(0, id(1), false, false), VoteChange::UnderWay(Waits::RollCall));
    ask(&mut replica, 0, 7, 1, &set("v"));
    acknowledge(&mut replica, &[2]);
    assert_eq!(replica.change_vote(0, id(1), false, false), VoteChange::UnderWay(Waits::Commit));
}
