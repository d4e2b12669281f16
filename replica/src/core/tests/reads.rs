//! Reads get their proof, and their answers in portions.

use super::*;

#[test]
fn a_read_takes_no_op_but_waits_for_one_that_was_sent_after_it() {
    let mut replica = leading(3);
    ask(&mut replica, 0, 7, 1, &set("v"));
    drain(&mut replica);
    // Two reads, one barrier.
    ask(&mut replica, 0, 8, READ | 1, &get());
    ask(&mut replica, 0, 9, READ | 1, &get());
    let actions = drain(&mut replica);
    assert_eq!(prepares(&actions), [(2, 2)]);
    replica.on_quorum(0, op(1));
    assert_eq!(replies(&drain(&mut replica)), [(7, ReplyStatus::Ok, vec![1])], "the write proves nothing");
    replica.on_quorum(0, op(2));
    let value = || (ReplyStatus::Ok, b"\x02v".to_vec());
    let expected = [8, 9].map(|client| (client, value().0, value().1));
    assert_eq!(replies(&drain(&mut replica)), expected);

    // A write that comes along is proof enough.
    ask(&mut replica, 0, 8, READ | 2, &get());
    ask(&mut replica, 0, 7, 2, &set("w"));
    let actions = drain(&mut replica);
    let [Action::Prepare { payload, .. }, ..] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!(crate::wire::batch::open(payload).unwrap().1.count(), 1);
    replica.on_quorum(0, op(3));
    let written = [(7, ReplyStatus::Ok, vec![1]), (8, ReplyStatus::Ok, b"\x02w".to_vec())];
    assert_eq!(replies(&drain(&mut replica)), written);
}

/// An op that only proves reads has waited for nobody, however long ago the last write was.
#[test]
fn a_barrier_is_queued_when_it_is_made() {
    let mut replica = leading(3);
    ask(&mut replica, 5, 7, 1, &set("v"));
    drain(&mut replica);
    ask(&mut replica, 1_000_000_000, 8, READ | 1, &get());
    assert_eq!(prepares(&drain(&mut replica)), [(2, 2)]);
    let queued = &replica.stages().queued;
    assert_eq!((queued.count(), queued.sum_ns()), (2, 0));
}

/// A read that is proved by nothing newer than itself would be served by a leader that was deposed.
#[test]
fn reads_die_with_the_leadership() {
    let mut replica = leading(3);
    ask(&mut replica, 0, 8, READ | 1, &get());
    drain(&mut replica);
    let left = PeerMessage::StartViewChange { view: View(1) };
    replica.on_peer_message(0, id(1), life(1), left);
    assert_eq!(drain(&mut replica), [Action::Freeze]);
    replica.on_quorum(0, op(1));
    replica.on_frozen(0, 0);
    assert_eq!(replies(&drain(&mut replica)), []);
    assert_eq!(replica.status().commit, op(0));
}

/// Many long results are no reason to be silent.
#[test]
fn reads_are_answered_in_portions() {
    let mut replica = leading_with(ReplicaConfig { payload_bytes_max: 1300, ..config(0, 3) });
    let value = "v".repeat(1 << 20);
    let mut set = Vec::new();
    Command::Set { key: b"k", value: value.as_bytes() }.encode(&mut set).unwrap();
    replica.executor.service_mut().unwrap().apply(op(0), 0, BatchEntry::whole(0, 0, &set));
    for client in 1..=20 {
        ask(&mut replica, 0, client, READ | 1, &get());
    }
    assert_eq!(prepares(&drain(&mut replica)), [(1, 1)]);
    replica.on_quorum(0, op(1));
    let mut portions = vec![replies(&drain(&mut replica)).len()];
    while replica.next_deadline() == Some(0) {
        replica.on_tick(0);
        portions.push(replies(&drain(&mut replica)).len());
    }
    assert_eq!(portions, [4, 4, 4, 4, 4]);
}

#[test]
fn long_reads_that_wait_are_bounded_in_bytes() {
    let mut replica = leading_with(ReplicaConfig { payload_bytes_max: 1300, ..config(0, 3) });
    let key = vec![b'k'; 1 << 20];
    let mut get = Vec::new();
    Command::Get { key: &key }.encode(&mut get).unwrap();
    for client in 1..=70 {
        replica.on_request(
            0,
            address(client as u16),
            ClientRequest { client, request: READ | 1, attempt: 1, command: &get },
        );
    }
    let refused = replies(&drain(&mut replica));
    assert_eq!(refused.len(), 7, "63 of them are just below 64 MiB");
    assert!(refused.iter().all(|(_, status, _)| *status == ReplyStatus::TryAgain));
    replica.on_quorum(0, op(1));
    assert_eq!(replies(&drain(&mut replica)).len(), 63);
    for client in 1..=63 {
        replica.on_request(
            0,
            address(client as u16),
            ClientRequest { client, request: READ | 2, attempt: 1, command: &get },
        );
    }
    assert_eq!(replies(&drain(&mut replica)), [], "room again");
}

/// Members that promise nothing to anybody else for 300 ms after they heard their leader.
fn promising(me: u8, members: usize) -> ReplicaConfig {
    ReplicaConfig { vow_ns: 300 * MS, vow_ns_max: 300 * MS, ..config(me, members) }
}

/// Replica 0 of five, read from by client 8 before `now`, and what the members have said of their vows.
fn lending(vows_ms: [u64; 4]) -> Replica {
    let mut replica = leading_with(promising(0, 5));
    for (peer, ms) in (1..).zip(vows_ms) {
        if ms > 0 {
            replica.on_peer_message(0, id(peer), life(peer), PeerMessage::Vow { ns: ms * MS });
        }
    }
    // The first read finds no lease, and has an op sent.
    ask(&mut replica, 1000 * MS, 8, READ | 1, &get());
    replica.read_by_lease(1000 * MS);
    assert_eq!(prepares(&drain(&mut replica)), [(1, 1)]);
    replica
}

/// Those who acknowledge it do so after a while, which the lease does not gain.
fn acknowledged(replica: &mut Replica, by: &[u8]) {
    replica.on_quorum(1100 * MS, op(1));
    drain(replica);
    by.iter().for_each(|peer| replica.on_acked(id(*peer), op(1)));
}

/// Whether a read at that time is answered without a round.
fn is_read_at(replica: &mut Replica, ms: u64, request: u64) -> bool {
    ask(replica, ms * MS, 8, READ | request, &get());
    replica.read_by_lease(ms * MS);
    let actions = drain(replica);
    let answered = !replies(&actions).is_empty();
    assert!(answered || prepares(&actions).len() <= 1);
    answered
}

#[test]
fn a_leader_reads_by_itself_while_a_quorum_owes_it_that() {
    let mut replica = lending([300; 4]);
    acknowledged(&mut replica, &[1, 3]);
    // 300 ms after the op left, less what clocks may differ by.
    assert!(is_read_at(&mut replica, 1101, 2) && is_read_at(&mut replica, 1239, 3));
    assert!(!is_read_at(&mut replica, 1240, 4), "the next op is not acknowledged yet");
    assert_eq!(replica.status().counters.reads_by_lease, 2);
}

/// The worst case: the leader's clock is slow, the followers' are fast, and their kernels' timestamps are two 10 ms ticks old.
#[test]
fn a_lease_ends_before_its_grants_despite_slew_and_coarse_clock_lag() {
    for grant_ms in [40, 100, 300] {
        let follower = following_with(ReplicaConfig { vow_ns: grant_ms * MS, ..promising(1, 5) });
        let mut leader = lending([follower.config().announced_grant_ns() / MS; 4]);
        acknowledged(&mut leader, &[1, 3]);
        leader.read_by_lease(1100 * MS);
        // Chrony's default limit is 1/12, and that of the kernel's tick adjustment is 1/10.
        for slew in [12, 10] {
            let lease_ns = (leader.lease_until() - 1000 * MS) * slew / (slew - 1);
            let grant_ns = grant_ms * MS * slew / (slew + 1) - 20 * MS;
            assert!(
                lease_ns <= grant_ns,
                "slew 1/{slew}: a lease of {lease_ns} ns, a grant of {grant_ns} ns"
            );
        }
    }
}

/// A leader that only reads would otherwise show for long what has expired.
#[test]
fn what_time_has_changed_is_read_after_an_op() {
    let mut replica = lending([300; 4]);
    acknowledged(&mut replica, &[1, 3]);
    let mut fleeting = Vec::new();
    Command::Get { key: FLEETING }.encode(&mut fleeting).unwrap();
    ask(&mut replica, 1101 * MS, 8, READ | 2, &fleeting);
    replica.read_by_lease(1101 * MS);
    let actions = drain(&mut replica);
    assert_eq!((prepares(&actions), replies(&actions).len()), (vec![(2, 2)], 0));
    replica.on_quorum(1102 * MS, op(2));
    assert_eq!(replies(&drain(&mut replica)).len(), 1);
    ask(&mut replica, 1103 * MS, 8, READ | 3, &fleeting);
    replica.read_by_lease(1103 * MS);
    assert_eq!(replies(&drain(&mut replica)).len(), 1, "nothing has expired since");
}

#[test]
fn a_lease_is_as_long_as_the_shortest_vow_that_it_takes() {
    let mut replica = lending([300, 100, 200, 300]);
    acknowledged(&mut replica, &[1, 2, 3]);
    assert!(is_read_at(&mut replica, 1159, 2), "two suffice, and the two longest are of 200 ms");
    assert!(!is_read_at(&mut replica, 1160, 3));
}

#[test]
fn who_promised_nothing_lends_nothing() {
    // A member of an earlier release, one that is known in another life by now, and too few acks.
    let mut replica = lending([300, 0, 0, 0]);
    acknowledged(&mut replica, &[1, 2, 3, 4]);
    assert!(!is_read_at(&mut replica, 1101, 2));
    let mut replica = lending([300; 4]);
    acknowledged(&mut replica, &[1]);
    assert!(!is_read_at(&mut replica, 1101, 2));
    replica.on_acked(id(2), op(1));
    assert!(is_read_at(&mut replica, 1102, 3));
    replica.lose_lease();
    assert!(!is_read_at(&mut replica, 1103, 4), "the machine slept");
}

/// It may have been started again with another configuration, and owe nothing.
#[test]
fn a_lease_ends_when_a_member_lives_another_life() {
    let mut replica = lending([300; 4]);
    acknowledged(&mut replica, &[1, 3]);
    assert!(is_read_at(&mut replica, 1101, 2));
    returns(&mut replica, 1102 * MS, 3, 200);
    assert!(!is_read_at(&mut replica, 1103, 3));
}

/// Reads alone keep it up, by an op now and then, and nobody waits for that.
#[test]
fn a_lease_is_renewed_before_it_ends() {
    let mut replica = lending([300; 4]);
    acknowledged(&mut replica, &[1, 3]);
    assert!(is_read_at(&mut replica, 1119, 2));
    ask(&mut replica, 1121 * MS, 8, READ | 3, &get());
    replica.read_by_lease(1121 * MS);
    let actions = drain(&mut replica);
    assert_eq!((prepares(&actions), replies(&actions).len()), (vec![(2, 2)], 1));
    replica.on_quorum(1160 * MS, op(2));
    [1, 3].into_iter().for_each(|peer| replica.on_acked(id(peer), op(2)));
    assert!(is_read_at(&mut replica, 1350, 4));
    // Nobody reads: nothing is sent.
    replica.on_tick(2000 * MS);
    assert_eq!(prepares(&drain(&mut replica)), []);
}

/// Replica 1 of three, which heard replica 0 at 500 ms and is told to leave at 600.
fn owing(why: u8) -> (Replica, Vec<Action>) {
    let mut replica = following_with(promising(1, 3));
    introduce(&mut replica, 0, 2);
    replica.on_leader_heard(500 * MS);
    drain(&mut replica);
    replica.on_peer_message(600 * MS, id(why), life(why), PeerMessage::StartViewChange { view: View(2) });
    assert_eq!(drain(&mut replica), [Action::Freeze]);
    replica.on_frozen(600 * MS, 500 * MS);
    let actions = drain(&mut replica);
    (replica, actions)
}

fn votes(actions: &[Action]) -> usize {
    sent(actions, 2).iter().filter(|message| matches!(message, PeerMessage::DoViewChange { .. })).count()
}

#[test]
fn nobody_votes_against_a_leader_that_was_just_heard() {
    let (mut replica, actions) = owing(2);
    assert!(sent(&actions, 2).contains(&&PeerMessage::StartViewChange { view: View(2) }));
    assert_eq!(votes(&actions), 0);
    replica.on_tick(799 * MS);
    assert_eq!(votes(&drain(&mut replica)), 0);
    assert_eq!(replica.next_deadline(), Some(800 * MS));
    replica.on_tick(800 * MS);
    assert_eq!(votes(&drain(&mut replica)), 1);
}

#[test]
fn a_leader_that_leaves_is_owed_nothing() {
    let (_, actions) = owing(0);
    assert_eq!(votes(&actions), 1);
    let (mut replica, _) = owing(2);
    replica.on_peer_message(610 * MS, id(0), life(0), PeerMessage::StartViewChange { view: View(2) });
    assert_eq!(votes(&drain(&mut replica)), 1, "it leaves later than others");
}

/// It does not know whom its earlier life heard.
#[test]
fn a_member_that_was_started_again_waits_before_it_votes() {
    let memory = Memory::Log { view: View(0), last_normal_view: View(0), snapshot: None, log: Vec::new() };
    let mut replica = Replica::start(1000 * MS, promising(1, 3), memory).unwrap();
    introduce(&mut replica, 1000 * MS, 2);
    drain(&mut replica);
    replica.on_peer_message(1001 * MS, id(2), life(2), PeerMessage::StartViewChange { view: View(2) });
    assert_eq!(votes(&drain(&mut replica)), 0);
    replica.on_tick(1300 * MS);
    assert_ne!(votes(&drain(&mut replica)), 0);
}

/// A datagram holds it, or the process answers.
#[test]
fn the_kernel_gets_no_answer_that_is_too_long() {
    let mut replica = leading_with(ReplicaConfig { kernel_answers: true, ..config(0, 3) });
    let mut question = Vec::new();
    let (client, request) = (8, READ | 1);
    ClientRequest { client, request, attempt: 1, command: &get() }.encode(&mut question).unwrap();
    let value = "v".repeat(200);
    let mut more = Vec::new();
    Command::Append { key: b"k", value: value.as_bytes() }.encode(&mut more).unwrap();
    for (number, command, fits) in [(1, set(&value), true), (2, more, false)] {
        ask(&mut replica, 0, 1, number, &command);
        drain(&mut replica);
        replica.on_quorum(0, op(number));
        let mut answer = Vec::new();
        assert_eq!(replica.repeat(&question, &mut answer).is_some(), fits);
        assert_eq!(answer.ends_with(value.as_bytes()), fits);
    }
}

/// Among far more keys than it has places, keeping every answer would take a third of a leader's time.
#[test]
fn a_crowded_table_hears_of_few_questions() {
    let mut replica = leading_with(ReplicaConfig { kernel_answers: true, ..config(0, 3) });
    for (now, heard, crowded) in [(0, 30, 15), (1, 30, 1), (MS - 1, 0, 0), (MS, 30, 0)] {
        (1..=30).for_each(|client| ask(&mut replica, now, client, READ | (now + 1), &get()));
        drain(&mut replica);
        replica.on_quorum(now, replica.log().last_op());
        drain(&mut replica);
        assert_eq!(replica.take_questions().len(), heard);
        assert!((0..crowded).all(|_| replica.on_crowded() == (now == 0)));
    }
}

#[test]
fn a_table_whose_answers_all_change_unused_gets_none_for_a_second() {
    let mut replica = leading_with(ReplicaConfig { kernel_answers: true, ..config(0, 3) });
    // When, whether the kernel has answered, how many answers were forgotten; whether it hears of a question then.
    for (ms, answered, forgotten, hears) in [
        (1, false, 200, true),
        (60, false, 55, true),
        (61, true, 1000, true),
        (110, false, 1000, true),
        (111, false, 1, false),
        (1110, false, 0, false),
        (1111, false, 0, true),
    ] {
        if answered {
            replica.on_repeated();
        }
        replica.on_forgotten(ms * MS, forgotten);
        ask(&mut replica, ms * MS, 1, READ | ms, &get());
        drain(&mut replica);
        replica.on_quorum(ms * MS, replica.log().last_op());
        drain(&mut replica);
        assert_eq!(replica.take_questions().len(), usize::from(hears), "at {ms} ms");
    }
}

/// L18. Op 1 is committed, but waits for a job.
#[test]
fn neither_the_lease_nor_followers_get_ahead_of_the_leaders_state_machine() {
    use crate::core::plant::{Plant, Plants};
    let cases = [(Plants::NONE, (0, false)), (Plant::J1.into(), (1, false)), (Plant::J2.into(), (0, true))];
    for (plants, (announced, has_lease)) in cases {
        let mut leader = lending([300; 4]);
        leader.set_pace(|config| config.plants = plants);
        leader.lend_jobs(false);
        acknowledged(&mut leader, &[1, 3]);
        leader.read_by_lease(1100 * MS);
        assert_eq!(leader.lease_until() > 0, has_lease, "{plants:?}");
        leader.on_tick(1110 * MS);
        assert!(drain(&mut leader).contains(&Action::CommitNotice { commit: op(announced) }), "{plants:?}");
    }
}
