//! Members that come back, and whether they remember (D7).

use super::*;
use crate::core::past::Past;
use crate::wire::peer::ViewStart;

const LIFE: u32 = 900;

/// The last account of lives that a replica wanted to keep.
fn kept(replica: &mut Replica) -> Option<Past> {
    let actions: Vec<Action> = std::iter::from_fn(|| replica.next_action()).collect();
    actions.into_iter().rev().find_map(|action| match action {
        Action::SavePast(past) => Some(past),
        _ => None,
    })
}

fn past(lives: &[u32]) -> Past {
    let mut past = Past::default();
    lives.iter().for_each(|life| past.begin_life(0, *life));
    past
}

fn met(life: u32, held: u64) -> PeerMessage {
    PeerMessage::Met { incarnation: LIFE, life, in_view: View(5), held: op(held) }
}

/// Replica 2 of three in mode `disk`, with ops 1 to 3 of view 4 and these lives.
fn back(lives: &[u32]) -> Replica {
    let config = ReplicaConfig {
        incarnation: LIFE,
        born: lives[0],
        past: past(lives),
        met: vec![life(0), life(1), 0],
        durable: true,
        ..config(2, 3)
    };
    let entry = |at: u64| LogEntry {
        view: View(4),
        first: op(at),
        last: op(at),
        payload: payload(&[(at, 1, &set("v"))]),
    };
    let log = (1..=3).map(entry).collect();
    let memory = Memory::Log { view: View(4), last_normal_view: View(4), snapshot: None, log };
    let mut replica = Replica::start(0, config, memory).unwrap();
    drain(&mut replica);
    replica
}

#[test]
fn a_new_life_is_welcome_once_it_remembers_the_last_one() {
    let mut leader = leading(3);
    ask(&mut leader, 0, 7, 1, &set("v"));
    drain(&mut leader);
    leader.on_acked(id(2), op(1));
    let hello = PeerMessage::Hello { config_hash: HASH, born: life(2) };
    leader.on_peer_message(0, id(2), LIFE, hello.clone());
    let (in_view, held) = (View(0), op(1));
    let question = PeerMessage::Met { incarnation: LIFE, life: life(2), in_view, held };
    let ours = PeerMessage::Hello { config_hash: HASH, born: life(0) };
    assert_eq!(sent(&drain(&mut leader), 2), [&question, &ours], "no Welcome yet");
    // Of another life than the one that was asked for, and by another life than the one that was asked.
    leader.on_peer_message(0, id(2), LIFE, PeerMessage::Remembers { life: life(2) - 1 });
    leader.on_peer_message(0, id(2), LIFE - 1, PeerMessage::Remembers { life: life(2) });
    leader.on_peer_message(0, id(2), LIFE, hello.clone());
    assert_eq!(sent(&drain(&mut leader), 2)[0], &question);

    leader.on_peer_message(0, id(2), LIFE, PeerMessage::Remembers { life: life(2) });
    leader.on_peer_message(0, id(2), LIFE, hello);
    assert!(matches!(sent(&drain(&mut leader), 2)[0], PeerMessage::Welcome { .. }));
    welcomed_by(&mut leader, 0, 2, LIFE);
    assert_eq!(kept(&mut leader).unwrap().met(id(2)), LIFE, "the next one is asked for this one");
}

/// Members of the first release do not hear the question.
#[test]
fn whoever_never_answers_is_believed_in_the_end() {
    let mut leader = leading(3);
    let questions = (0..).take_while(|_| {
        welcomed_by(&mut leader, 0, 2, LIFE);
        !drain(&mut leader).contains(&Action::ExpectIncarnation { peer: id(2), incarnation: LIFE })
    });
    assert_eq!(questions.count(), 8);
}

#[test]
fn whoever_remembers_says_so_and_stays_as_it_is() {
    let mut replica = back(&[100, 200, LIFE]);
    for (life, held) in [(100, 3), (200, 1)] {
        let actions = from(&mut replica, 0, 0, met(life, held));
        assert_eq!(sent(&actions, 0)[0], &PeerMessage::Remembers { life });
    }
    let to_an_earlier_life =
        PeerMessage::Met { incarnation: LIFE - 1, life: 300, in_view: View(5), held: op(9) };
    assert_eq!(from(&mut replica, 0, 0, to_an_earlier_life), []);
    assert_eq!((replica.status().role, replica.view()), (RoleName::ViewChange, View(4)));
}

#[test]
fn whoever_forgot_notes_it_and_recovers_in_a_later_view_than_it_can_have_known() {
    // A life that it knows nothing of; and of a copy that was made in its last life, an op that it lacks.
    for (life, held) in [(300, 3), (200, 4)] {
        let mut replica = back(&[100, 200, LIFE]);
        replica.on_peer_message(0, id(0), self::life(0), met(life, held));
        let actions: Vec<Action> = std::iter::from_fn(|| replica.next_action()).collect();
        let noted = position(&actions, |action| matches!(action, Action::SavePast(past) if past.forgot()));
        let saved = position(&actions, |action| matches!(action, Action::SaveState { .. }));
        let answered = position(&actions, |action| matches!(action, Action::Send { .. }));
        assert!(noted < saved && saved < answered, "{actions:?}");
        assert!(actions.contains(&Action::Warn(Warning::Forgot { life })));
        assert_eq!(replica.status().role, RoleName::Recovering);
        assert!(replica.view() > View(1_000_000));

        // The others say the same, and once is enough.
        let view = replica.view();
        from(&mut replica, 0, 1, met(400, 9));
        assert_eq!(replica.view(), view);

        // Started again before it is whole, it knows.
        let past = kept_by(&actions);
        let again = ReplicaConfig { incarnation: LIFE + 1, past, durable: true, ..config(2, 3) };
        let memory = Memory::Log {
            view,
            last_normal_view: View(4),
            snapshot: None,
            log: replica.log().entries_from(op(1)).cloned().collect(),
        };
        let again = Replica::start(0, again, memory).unwrap();
        assert_eq!(again.status().role, RoleName::Recovering);
    }
}

fn kept_by(actions: &[Action]) -> Past {
    let kept = actions.iter().rev().find_map(|action| match action {
        Action::SavePast(past) => Some(past.clone()),
        _ => None,
    });
    kept.expect("it was noted")
}

/// What was committed stays true: only the rest is fetched.
#[test]
fn what_is_committed_in_an_older_copy_is_kept() {
    let mut replica = back(&[100, 200, LIFE]);
    introduce(&mut replica, 0, 0);
    introduce(&mut replica, 0, 1);
    from(&mut replica, 0, 0, met(300, 3));
    replica.on_tick(0);
    drain(&mut replica);
    let view = View(replica.view().0.next_multiple_of(3));
    let nonce = (u64::from(LIFE) << 32) + (1 << 31) + 1;
    let start = ViewStart { origin: View(4), length: op(9), last_op: op(9), commit: op(9) };
    from(&mut replica, 0, 1, PeerMessage::RecoveryResponse { nonce, view, start: None });
    let actions = from(&mut replica, 0, 0, PeerMessage::RecoveryResponse { nonce, view, start: Some(start) });
    let asks = PeerMessage::GetState { view, after: op(0), upto: op(9) };
    assert_eq!(sent(&actions, 0), [&asks], "nothing is known to be committed");
}

#[test]
fn lives_of_earlier_releases_are_taken_for_remembered() {
    let mut past = Past::default();
    past.begin_life(500, 501);
    past.begin_life(501, 510);
    // Another release had the directory in between.
    past.begin_life(530, 540);
    let known: Vec<u32> =
        [1, 500, 501, 502, 510, 511, 530, 531, 540].into_iter().filter(|l| past.knows(*l)).collect();
    assert_eq!(known, [1, 500, 501, 510, 511, 530, 540]);
    for life in 541..3000 {
        past.begin_life(life - 1, life);
    }
    assert!(past.knows(541) && past.knows(2999) && !past.knows(3000));
}

/// The number of its memory.
const REPLACEMENT: u32 = 1 << 31 | 5;

/// D9: replica 2 of three, whose directory is lost.
fn replacement(past: Past) -> Replica {
    let config = ReplicaConfig { incarnation: LIFE, born: REPLACEMENT, past, durable: true, ..config(2, 3) };
    Replica::start(0, config, Memory::Nothing).unwrap()
}

#[test]
fn a_replacement_has_no_vote_before_it_knows_of_a_view_beyond_all_promises() {
    let mut lost = past(&[LIFE]);
    lost.lose_log();
    let mut replica = replacement(lost);
    drain(&mut replica);
    assert_eq!((replica.status().role, replica.view()), (RoleName::Recovering, View(0)));
    replica.on_peer_message(0, id(0), life(0), met(0, 0));
    let view = replica.view();
    assert!(view > View(1_000_000));
    // It dies after it noted that, and before its view was saved.
    let noted = kept(&mut replica).unwrap();
    let mut again = replacement(noted);
    assert_eq!((again.status().role, again.view()), (RoleName::Recovering, view));
    drain(&mut again);
    let actions = from(&mut again, 0, 1, met(0, 0));
    assert_eq!(sent(&actions, 1)[0], &PeerMessage::Remembers { life: 0 });
    assert_eq!(again.view(), view, "one recovery makes up for all");
}

/// Also by a member that never met the one whose place it takes, and however often the question is lost.
#[test]
fn a_replacement_is_asked_by_everybody() {
    for knows_the_lost_one in [false, true] {
        let mut leader = leading(3);
        if !knows_the_lost_one {
            leader = Replica::new(0, ReplicaConfig { begins_with_all: false, ..config(0, 3) }).unwrap();
        }
        let hello = PeerMessage::Hello { config_hash: HASH, born: REPLACEMENT };
        let mut welcomes = || {
            knows_no_founding(&mut leader, 0, 2, LIFE);
            leader.on_peer_message(0, id(2), LIFE, hello.clone());
            let actions = drain(&mut leader);
            let answers = sent(&actions, 2);
            let life = answers.iter().find_map(|message| match message {
                PeerMessage::Met { life, .. } => Some(*life),
                _ => None,
            });
            (answers.iter().any(|message| matches!(message, PeerMessage::Welcome { .. })), life)
        };
        let asked = if knows_the_lost_one { life(2) } else { 0 };
        assert!((0..300).all(|_| welcomes() == (false, Some(asked))));
        leader.on_peer_message(0, id(2), LIFE, PeerMessage::Remembers { life: asked });
        knows_no_founding(&mut leader, 0, 2, LIFE);
        leader.on_peer_message(0, id(2), LIFE, hello);
        assert!(matches!(sent(&drain(&mut leader), 2)[0], PeerMessage::Welcome { .. }));
    }
}

/// The one that it replaces had the number already: nobody could tell their acks apart.
#[test]
fn a_replacement_with_a_number_that_is_taken_is_turned_away() {
    let mut leader = leading(3);
    let mut hear = |born: u32, message: PeerMessage| {
        knows_no_founding(&mut leader, 0, 2, LIFE);
        leader.on_peer_message(0, id(2), LIFE, message);
        knows_no_founding(&mut leader, 0, 2, LIFE);
        leader.on_peer_message(0, id(2), LIFE, PeerMessage::Hello { config_hash: HASH, born });
        let actions = drain(&mut leader);
        sent(&actions, 2).into_iter().cloned().collect::<Vec<_>>()
    };
    hear(REPLACEMENT, PeerMessage::Hello { config_hash: HASH, born: REPLACEMENT });
    hear(REPLACEMENT, PeerMessage::Remembers { life: life(2) });
    let welcome = PeerMessage::Welcome { config_hash: HASH, incarnation: life(0), born: REPLACEMENT };
    assert!(matches!(hear(REPLACEMENT, welcome)[0], PeerMessage::Welcome { .. }));
    let refused = PeerMessage::Refused { incarnation: LIFE, reason: Refusal::Restarted { known: LIFE } };
    let next = PeerMessage::Hello { config_hash: HASH, born: REPLACEMENT + 1 };
    assert!(hear(REPLACEMENT + 1, next).contains(&refused));
}

/// What D7 cannot give.
#[test]
fn what_is_given_up_is_said_and_so_is_a_copy_that_is_found_out_too_late() {
    let mut replica = back(&[100, 200, LIFE]);
    introduce(&mut replica, 0, 0);
    let start = ViewStart { origin: View(5), length: op(0), last_op: op(0), commit: op(0) };
    replica.on_peer_message(0, id(0), life(0), PeerMessage::StartView { view: View(6), start });
    replica.on_peer_message(0, id(1), life(1), met(300, 3));
    let actions: Vec<Action> = std::iter::from_fn(|| replica.next_action()).collect();
    assert!(actions.contains(&Action::Say(crate::core::News::GivesUp { first: op(1) })), "{actions:?}");
    assert!(actions.contains(&Action::Warn(Warning::ServedFromCopy)), "{actions:?}");
}

/// Replica 2 returns and leaves the rollback query open; replica 3 is new and leaves the cluster-ID query open.
#[test]
fn a_member_that_cannot_run_the_first_release_has_to_answer() {
    let proofs: [fn(&mut Replica, u8); 3] = [
        |replica, _| replica.state.set_view(CHANGEABLE),
        |replica, _| replica.require_version(crate::wire::info::Version::RECONFIGURATION),
        |replica, peer| {
            let voters = PeerMessage::Voters { who: Electorate::founders(5), members: 5 };
            replica.on_peer_message(0, id(peer), LIFE, voters);
        },
    ];
    for (prove, peer) in proofs.into_iter().flat_map(|prove| [(prove, 2), (prove, 3)]) {
        let mut replica = Replica::new(0, config(0, 5)).unwrap();
        introduce(&mut replica, 0, 2);
        replica.state.update_past(&mut replica.ctx, |past| past.be_of(77));
        prove(&mut replica, peer);
        for _ in 0..300 {
            let welcome = PeerMessage::Welcome { config_hash: HASH, incarnation: life(0), born: life(peer) };
            replica.on_peer_message(0, id(peer), LIFE, welcome);
        }
        assert_ne!(replica.peers[id(peer)].incarnation(), Some(LIFE), "replica {peer}");
    }
}

#[test]
fn a_rollback_is_not_overridden_by_a_later_view_during_the_freeze() {
    let rollback = PeerMessage::Met { incarnation: life(1), life: 7, in_view: View(0), held: op(0) };
    for messages in [[rollback.clone(), left(CHANGEABLE.0)], [left(CHANGEABLE.0), rollback]] {
        let mut replica = follower(1, 3);
        messages.into_iter().for_each(|message| replica.on_peer_message(0, id(2), life(2), message));
        replica.on_frozen(0, 0);
        assert_eq!(replica.role(), RoleName::Recovering);
    }
}
