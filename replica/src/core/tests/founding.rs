//! Directories of several foundings of one group (D8).

use super::*;
use crate::core::past::Past;

/// Life of a member in the founding before.
fn old(of: u8) -> u32 {
    life(of) - 50
}

fn founding_of(replica: &mut Replica) -> u64 {
    replica.state.past().founding()
}

/// Replica `me` of three, with the directory that it had when replica 0 founded the group before.
fn of_old(me: u8, durable: bool) -> Replica {
    let mut past = Past::default();
    past.begin_life(0, old(me));
    past.be_of(77);
    let met = (0..3).map(|member| if member == me { 0 } else { old(member) }).collect();
    let config = ReplicaConfig { born: old(me), met, past, durable, ..config(me, 3) };
    let (view, last_normal_view) = (View(4), View(4));
    let memory = Memory::Log { view, last_normal_view, snapshot: None, log: Vec::new() };
    Replica::start(0, config, memory).unwrap()
}

/// Carries what they say to each other until nobody says anything.
fn talk(replicas: &mut [Replica]) -> Vec<(u8, Action)> {
    let mut rest = Vec::new();
    for _ in 0..100 {
        for at in 0..replicas.len() {
            let (from, life) = (replicas[at].config().me, replicas[at].config().incarnation);
            while let Some(action) = replicas[at].next_action() {
                match action {
                    Action::Send { to, message } => {
                        if let Some(other) = replicas.iter_mut().find(|other| other.config().me == to) {
                            other.on_peer_message(0, from, life, message);
                        }
                    }
                    action => rest.push((from.0, action)),
                }
            }
        }
    }
    rest
}

fn others(members: &[u8]) -> ReplicaSet {
    members.iter().copied().map(ReplicaId).collect()
}

/// The first commits an op with the others, who follow it.
fn commit(group: &mut [Replica]) {
    ask(&mut group[0], 0, 1, 1, &set("v"));
    drain(&mut group[0]);
    let payload = group[0].log().get(op(1)).unwrap().payload.clone();
    group[1..].iter_mut().for_each(|replica| replica.on_logged(0, View(0), op(1), op(1), op(1), &payload));
    group[0].on_quorum(0, op(1));
}

#[test]
fn whoever_has_the_first_op_knows_the_founding() {
    let mut group: Vec<Replica> = (0..3).map(|me| Replica::new(0, config(me, 3)).unwrap()).collect();
    talk(&mut group);
    assert!(group.iter_mut().all(|replica| founding_of(replica) == 0));
    commit(&mut group);
    let numbers: Vec<u64> = group.iter_mut().map(founding_of).collect();
    assert!(numbers[0] != 0 && numbers.iter().all(|number| *number == numbers[0]), "{numbers:?}");

    let mut other = leading(3);
    other.on_tick(5 * MS);
    ask(&mut other, 5 * MS, 2, 1, &set("v"));
    drain(&mut other);
    other.on_quorum(5 * MS, op(1));
    assert!(![0, numbers[0]].contains(&founding_of(&mut other)));
}

/// What it says may be lost.
#[test]
fn whoever_has_a_snapshot_in_place_of_the_first_op_asks_its_leader() {
    let mut follower = following(3);
    let question = PeerMessage::Founding { number: 0, answers: 0, asks: true };
    let fingerprint = PeerMessage::Fingerprint { op: op(0), fingerprint: 0, oldest: op(0) };
    let asks = |follower: &mut Replica| {
        follower.on_peer_message(0, id(0), life(0), fingerprint.clone());
        std::iter::from_fn(|| follower.next_action())
            .any(|action| action == Action::Send { to: id(0), message: question.clone() })
    };
    assert!(asks(&mut follower) && asks(&mut follower));
    follower.on_peer_message(
        0,
        id(2),
        life(2),
        PeerMessage::Founding { number: 77, answers: 0, asks: false },
    );
    assert_eq!(founding_of(&mut follower), 0, "it is not the leader");
    follower.on_peer_message(
        0,
        id(0),
        life(0),
        PeerMessage::Founding { number: 78, answers: 0, asks: false },
    );
    assert_eq!(founding_of(&mut follower), 78);
    assert!(!asks(&mut follower));
}

/// Two of three were founded again. The third comes back with what it had: it is the one that has to go.
#[test]
fn an_old_directory_does_not_end_a_new_group() {
    for durable in [true, false] {
        let mut group: Vec<Replica> = (0..2).map(|me| Replica::new(0, config(me, 3)).unwrap()).collect();
        talk(&mut group);
        group[0].on_tick(1000 * MS);
        talk(&mut group);
        commit(&mut group);
        group.push(of_old(2, durable));
        let mut said = talk(&mut group);
        group[2].on_tick(100 * MS);
        said.extend(talk(&mut group));
        assert!(group[0].is_leading() && group[1].is_led(), "{said:?}");
        let ends = (2, Action::Fatal(Fatal::OtherFounding { members: others(&[0, 1]) }));
        assert_eq!(said.contains(&ends), durable, "what is in memory alone may be rescued yet: {said:?}");
        let warns = |by| said.contains(&(by, Action::Warn(Warning::OtherFounding { member: id(2) })));
        assert!(durable || warns(0) && warns(1), "{said:?}");
    }
}

/// Before they begin nobody knows whether they are meant to: whoever remembers keeps an empty group from serving (D6).
#[test]
fn whoever_forms_a_group_without_a_memory_is_turned_away_by_one_that_has_it() {
    let mut group = vec![Replica::new(0, config(0, 3)).unwrap(), of_old(2, true)];
    let said = talk(&mut group);
    assert!(
        said.iter().any(|(by, action)| *by == 0 && matches!(action, Action::Fatal(Fatal::TurnedAway { .. }))),
        "{said:?}"
    );
    assert_ne!(group[1].role(), RoleName::Stopped);
}

/// A new member may meet the old one first.
#[test]
fn whoever_was_met_before_the_founding_was_known_is_left() {
    let mut new = Replica::new(0, config(1, 5)).unwrap();
    introduce(&mut new, 0, 4);
    new.on_peer_message(0, id(4), life(4), PeerMessage::Founding { number: 77, answers: 0, asks: false });
    introduce(&mut new, 0, 0);
    drain(&mut new);
    new.on_peer_message(0, id(0), life(0), PeerMessage::Founding { number: 78, answers: 0, asks: false });
    assert_eq!(founding_of(&mut new), 78);
    let forgets = [
        Action::SaveMember { peer: id(4), born: 0 },
        Action::ExpectIncarnation { peer: id(4), incarnation: 0 },
        Action::Warn(Warning::OtherFounding { member: id(4) }),
    ];
    assert_eq!(drain(&mut new), forgets);
}

/// Members of the first release do not hear the question.
#[test]
fn whoever_never_says_of_which_founding_it_is_is_believed_in_the_end() {
    let mut leader = Replica::new(0, config(0, 5)).unwrap();
    introduce(&mut leader, 0, 1);
    introduce(&mut leader, 0, 2);
    leader.on_tick(1000 * MS);
    commit(std::slice::from_mut(&mut leader));
    let welcome = PeerMessage::Welcome { config_hash: HASH, incarnation: life(0), born: life(3) };
    let questions = (0..).take_while(|_| {
        leader.on_peer_message(1000 * MS, id(3), life(3), welcome.clone());
        leader.peers[id(3)].incarnation().is_none()
    });
    assert_eq!(questions.count(), 8);
}

/// Those that vote by its own log may have no vote any more.
#[test]
fn half_of_all_members_do_not_end_one_that_was_away_while_voters_changed() {
    for (members, strangers) in
        [(5, [(3, false), (4, false), (0, true)]), (4, [(3, false), (0, false), (2, true)])]
    {
        let mut past = Past::default();
        past.begin_life(0, old(1));
        past.be_of(77);
        past.set_voters(Electorate::new(op(9), others(&[1, 3])));
        let met = (0..members).map(|member| if member == 1 { 0 } else { old(member) }).collect();
        let config = ReplicaConfig { born: old(1), met, past, durable: true, ..config(1, members.into()) };
        let (view, last_normal_view) = (CHANGEABLE, CHANGEABLE);
        let memory = Memory::Log { view, last_normal_view, snapshot: None, log: Vec::new() };
        let mut replica = Replica::start(0, config, memory).unwrap();
        for (stranger, ends) in strangers {
            from(&mut replica, 0, stranger, PeerMessage::Founding { number: 5, answers: 0, asks: false });
            hello(&mut replica, 0, stranger);
            let actions = drain(&mut replica);
            let warning = Action::Warn(Warning::OtherFounding { member: id(stranger) });
            assert_eq!(actions.contains(&warning), !ends, "{stranger}: {actions:?}");
            assert_eq!(replica.role() == RoleName::Stopped, ends);
        }
    }
}

/// Without D14, members that hold ops 1 to 9 follow a leader that is about to order op 1.
#[test]
fn a_restored_member_follows_no_leader_that_lacks_the_backup() {
    use crate::core::plant::{Plant, Plants};

    for (plants, follows) in [(Plants::NONE, false), (Plant::R1.into(), true)] {
        let restored = |me| {
            let mut config = ReplicaConfig { plants, ..config(me, 3) };
            config.past.mark_restored();
            config.past.be_of(77);
            let loaded = Some((service::Service::new(8), op(9)));
            Replica::start_loaded(0, config, Memory::Nothing, Default::default(), loaded).unwrap()
        };
        let mut group = [Replica::new(0, config(0, 3)).unwrap(), restored(1), restored(2)];
        talk(&mut group);
        group.iter_mut().for_each(|replica| replica.on_tick(100 * MS));
        talk(&mut group);
        assert_eq!(group[1].is_led(), follows);
        assert_eq!(group[0].role(), if follows { RoleName::Leader } else { RoleName::Stopped });
    }
}
