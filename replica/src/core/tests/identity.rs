//! The handshake with start IDs (D18), the protection of committed ops (D17), and outdated membership requests (M10).

use super::*;
use crate::core::identity::Entropy;
use crate::core::plant::{Plant, Plants};
use crate::wire::history::{History, Position, StartedView, VIEWS_MAX};
use crate::wire::peer::ViewStart;
use crate::wire::recovery::{Datagram, RecoveryRequest, RecoveryStatus, Step};

fn at(view: u64, last: u64) -> Position {
    Position { view: View(view), op: op(last) }
}

/// Starts a member of three from `past`, with ops 1 to 3 of view 0.
fn start(me: u8, mut past: Past, incarnation: u32, random: u64) -> Replica {
    past.begin_life(0, incarnation);
    past.starts.begin(Entropy { unix_ms: 0, random: random << 32 });
    let config = ReplicaConfig { past, incarnation, durable: true, ..config(me, 3) };
    let entry =
        |at| LogEntry { view: View(0), first: op(at), last: op(at), payload: payload(&[(at, 1, &set("v"))]) };
    let memory = Memory::Log {
        view: View(0),
        last_normal_view: View(0),
        snapshot: None,
        log: (1..=3).map(entry).collect(),
    };
    Replica::start(0, config, memory).unwrap()
}

/// Delivers the messages between the two until there are none. Returns the actions of `other`.
fn meet(one: &mut Replica, other: &mut Replica) -> Vec<Action> {
    let deliver = |from: &mut Replica, to: &mut Replica| {
        let (actions, ReplicaConfig { me, incarnation, .. }) = (drain(from), from.config());
        sent(&actions, to.config().me.0)
            .into_iter()
            .for_each(|message| to.on_peer_message(0, *me, *incarnation, message.clone()));
        actions
    };
    (0..8).flat_map(|_| (deliver(one, other), deliver(other, one)).1).collect()
}

#[test]
fn a_copy_is_detected_whatever_its_incarnation_is() {
    for incarnation in [400, 500, 600] {
        let mut witness = start(1, Past::default(), 7, 1);
        meet(&mut witness, &mut start(2, Past::default(), 500, 2));
        let mut witness = start(1, witness.state.past().clone(), 8, 3);
        let mut copy = start(2, Past::default(), incarnation, 4);
        assert!(meet(&mut witness, &mut copy).contains(&Action::Warn(Warning::Forgot { life: 500 })));
        assert_eq!(
            (copy.role(), witness.peers[id(2)].incarnation()),
            (RoleName::Recovering, Some(incarnation))
        );
    }
}

#[test]
fn a_process_with_the_admitted_incarnation_has_to_start_again() {
    let mut witness = start(1, Past::default(), 7, 1);
    meet(&mut witness, &mut start(2, Past::default(), 500, 2));
    let actions = meet(&mut witness, &mut start(2, Past::default(), 500, 3));
    assert!(actions.contains(&Action::Fatal(Fatal::TurnedAway { by: id(1), reason: Refusal::REPEATED })));
    assert!(sent(&actions, 1).iter().all(|message| message.view().is_none()));
}

#[test]
fn a_replayed_handshake_does_not_displace_a_lower_incarnation() {
    let (mut witness, mut first) = (start(1, Past::default(), 7, 1), start(2, Past::default(), 500, 2));
    let recorded = meet(&mut witness, &mut first);
    let mut second = start(2, first.state.past().clone(), 9, 3);
    meet(&mut witness, &mut second);
    sent(&recorded, 1)
        .into_iter()
        .for_each(|message| witness.on_peer_message(0, id(2), 500, message.clone()));
    assert_eq!((second.role(), witness.peers[id(2)].incarnation()), (RoleName::ViewChange, Some(9)));
}

#[test]
fn a_follower_stops_before_it_joins_an_older_releases_view_without_a_committed_op() {
    let mut replica = following_with(ReplicaConfig { durable: true, ..config(1, 3) });
    replica.on_logged(0, View(0), op(1), op(1), op(1), &payload(&[(1, 1, &set("v"))]));
    drain(&mut replica);
    let start = ViewStart { origin: View(0), length: op(0), last_op: op(9), commit: op(9) };
    let actions = from(&mut replica, 0, 0, PeerMessage::StartView { view: View(3), start });
    assert_eq!(actions, [Action::Fatal(Fatal::TurnedAway { by: id(0), reason: Refusal::CONFLICT })]);
}

#[test]
fn histories_conflict_if_a_view_started_twice_or_without_a_commit() {
    let history = |committed, view, origin, id| History {
        committed,
        stable: op(0),
        views: vec![StartedView { view: View(view), origin, id }],
    };
    let known = history(at(2, 50), 2, at(1, 10), 7);
    for (other, conflicts) in [
        (history(at(3, 99), 3, at(2, 50), 8), false),
        (history(at(1, 5), 1, at(0, 0), 8), false),
        (history(at(2, 99), 2, at(1, 10), 0), false),
        (history(at(2, 99), 2, at(1, 10), 8), true),
        (history(at(3, 99), 3, at(2, 49), 8), true),
        (history(at(3, 99), 3, at(1, 60), 8), true),
        (history(at(1, 11), 1, at(0, 0), 8), true),
    ] {
        assert_eq!([known.conflicts_with(&other), other.conflicts_with(&known)], [conflicts; 2], "{other:?}");
    }
    // A leader of view 1 may have gone on alone after op 10.
    assert_eq!([at(1, 30), at(2, 30), at(2, 60)].map(|log| known.committed_in(log).0), [10, 30, 50]);
}

#[test]
fn the_longest_history_fits_the_response_to_the_operator() {
    let mut replica = start(1, Past::default(), 7, 1);
    (0..99).for_each(|view| {
        replica.state.history_mut().add(StartedView { view: View(view), origin: at(0, 0), id: 1 })
    });
    let status = replica.on_recovery_request(RecoveryRequest { nonce: 1, resume: None }, true);
    assert_eq!(status.identity.history.views.len(), VIEWS_MAX);
    assert_eq!(RecoveryStatus::parse(&status.encode()), Some(status));
}

#[test]
fn a_membership_request_is_outdated_once_its_change_was_undone() {
    for plants in [Plants::NONE, Plant::V4.into()] {
        let mut group = network::Network::new(3, 0);
        group.run(500);
        let step = Step::Vote { member: id(2), votes: false, dry_run: false };
        let requests = [Some((life(0), group.leader().commit())), None];
        assert!(requests.iter().all(|seen| !group.leader().is_request_outdated(7, *seen, step)));
        for votes in [false, true] {
            assert!((0..400).any(|_| {
                group.run(5);
                group.leader().change_vote(0, id(2), votes, false) == VoteChange::Done
            }));
        }
        let leader = group.leader();
        leader.ctx.config.plants = plants;
        assert_eq!(
            requests.map(|seen| leader.is_request_outdated(7, seen, step)),
            [plants == Plants::NONE; 2]
        );
        assert!(!leader.is_request_outdated(7, Some((life(0), leader.commit())), step));
        assert!(!leader.is_request_outdated(8, None, step));
    }
}

#[test]
fn a_replacement_that_never_recovered_leaves_the_old_directory_valid() {
    for (plants, role) in [(Plants::NONE, RoleName::ViewChange), (Plant::R3.into(), RoleName::Recovering)] {
        let (mut witness, mut old) = (start(1, Past::default(), 7, 1), start(2, Past::default(), 500, 2));
        witness.ctx.config.plants = plants;
        meet(&mut witness, &mut old);
        let mut lost = Past::default();
        lost.lose_log();
        meet(&mut witness, &mut start(2, lost, 600, 3));
        let mut returned = start(2, old.state.past().clone(), 501, 4);
        meet(&mut witness, &mut returned);
        assert_eq!(returned.role(), role);
    }
}

#[test]
fn a_conflict_with_an_absent_member_outlasts_any_number_of_views() {
    let mut group = History { stable: op(50), ..History::default() };
    for view in 1..500 {
        group.add(StartedView { view: View(view), origin: at(view - 1, view), id: 1 });
        group.committed = at(view, view + 1);
    }
    let absent = |last| History { committed: at(50, last), ..History::default() };
    assert!(group.conflicts_with(&absent(52)) && !group.conflicts_with(&absent(51)));
}
