//! Tests of the query that confirms reads at the leader (L9).

use super::membership::{acknowledge, reconfigurable_leader};
use super::*;
use crate::wire::message::ClientReply;

/// Returns a leader with one learner, which has applied a write as op 1.
fn leader(voters: usize) -> Replica {
    let mut replica = leading_with(ReplicaConfig { learners: 1, ..config(0, voters) });
    commit_write(&mut replica, 7, 1);
    drain(&mut replica);
    replica
}

/// Takes the pending actions, and responds to each query on the leader's own behalf, as the driver does.
fn drive(replica: &mut Replica) -> Vec<Action> {
    let mut actions = drain(replica);
    for (number, _) in queries(&actions) {
        replica.on_tail(replica.config().me, replica.view(), number, replica.log().last_op());
    }
    actions.extend(drain(replica));
    actions
}

fn read(replica: &mut Replica, now: u64, client: u64) -> Vec<Action> {
    submit(replica, now, client, READ | 1, &get());
    drive(replica)
}

fn confirm(replica: &mut Replica, number: u64, members: &[u8]) -> Vec<Action> {
    members.iter().for_each(|member| replica.on_tail(id(*member), replica.view(), number, op(0)));
    drive(replica)
}

fn served(actions: &[Action]) -> Vec<u16> {
    select!(replies(actions), (client, ReplyStatus::Ok, _) => client).collect()
}

fn run_job(replica: &mut Replica) -> Vec<Action> {
    let mut job = replica.start_job(0).unwrap();
    job.run(&mut || true);
    replica.finish_job(0, job);
    drain_without_jobs(replica)
}

#[test]
fn read_logs_nothing_and_waits_for_no_write() {
    let mut replica = leader(3);
    submit(&mut replica, 0, 7, 2, &set("w"));
    assert_eq!(prepares(&drive(&mut replica)), [(2, 2)]);
    assert_eq!(read(&mut replica, 0, 8), [Action::AskTails { number: 1, targets: ids(&[0, 1, 2]) }]);
    // The follower's log already holds the write.
    replica.on_tail(id(1), View(0), 1, op(2));
    assert_eq!(replies(&drive(&mut replica)), [(8, ReplyStatus::Ok, b"\x02v".to_vec())]);
    assert_eq!(replica.log().last_op(), op(2));
}

#[test]
fn reads_share_only_the_next_query() {
    let mut replica = leader(3);
    read(&mut replica, 0, 8);
    assert_eq!([9, 10].map(|client| read(&mut replica, 0, client)), [[], []]);
    let actions = confirm(&mut replica, 1, &[2]);
    assert_eq!((served(&actions), queries(&actions)), (vec![8], vec![(2, 0b101)]), "asks the fastest voter");
    assert_eq!(confirm(&mut replica, 1, &[1, 2]), [], "these responses are to the earlier query");
    replica.on_tail(id(2), View(3), 2, op(0));
    assert_eq!(drive(&mut replica), [], "another view does not count");
    assert_eq!(served(&confirm(&mut replica, 2, &[2])), [9, 10]);
}

/// The response was sent before the second read arrived, so another leader may have committed a write in between.
#[test]
fn delayed_response_confirms_no_later_read() {
    for (plants, clients) in
        [(PlantedBugs::NONE, &[8][..]), (PlantedBug::ReadReusesEarlierConfirmation.into(), &[8, 9])]
    {
        let mut replica = leader(3);
        replica.update_config(|config| config.plants = plants);
        read(&mut replica, 0, 8);
        read(&mut replica, 0, 9);
        assert_eq!(served(&confirm(&mut replica, 1, &[1])), clients);
    }
}

#[test]
fn duplicates_and_learners_do_not_count() {
    for (plants, is_served) in [(PlantedBugs::NONE, false), (PlantedBug::LearnerConfirmsReads.into(), true)] {
        let mut replica = leader(5);
        replica.update_config(|config| config.plants = plants);
        assert_eq!(queries(&read(&mut replica, 0, 8)), [(1, 0b11111)]);
        assert_eq!(served(&confirm(&mut replica, 1, &[1, 1, 0, 5])) == [8], is_served);
        assert_eq!(served(&confirm(&mut replica, 1, &[4])) == [8], !is_served);
    }
}

#[test]
fn lone_voter_asks_nobody() {
    let actions = read(&mut leader(1), 0, 8);
    assert_eq!((served(&actions), actions.len()), (vec![8], 1));
}

#[test]
fn read_waits_until_known_commits_are_applied() {
    let mut replica = leader(3);
    submit(&mut replica, 0, 7, 2, &set("w"));
    drive(&mut replica);
    replica.on_quorum(0, op(2));
    submit(&mut replica, 0, 8, READ | 1, &get());
    drain_without_jobs(&mut replica);
    [0, 1].into_iter().for_each(|member| replica.on_tail(id(member), View(0), 1, op(2)));
    drain_without_jobs(&mut replica);
    assert_eq!(replica.executor.queued_reads(), 0);
    assert_eq!(served(&run_job(&mut replica)), [7]);
    assert_eq!(replies(&run_job(&mut replica)), [(8, ReplyStatus::Ok, b"\x02w".to_vec())]);
}

/// The previous leader may have acknowledged the write, although this one has not heard of its commit.
#[test]
fn new_leader_first_applies_an_op_of_its_view() {
    let mut replica = follower(1, 3);
    for peer in [0, 2] {
        deliver(&mut replica, 0, peer, info_message(|info| info.voters = Some((Voters::initial(3), 3))));
    }
    replica.on_logged(0, View(0), op(1), op(1), op(0), &payload(&[(7, 1, &set("v"))]));
    leave_view(&mut replica, 2, 1);
    assert_eq!(prepares(&deliver(&mut replica, 0, 2, do_view_change(1, vote(0, 1, 0)))), [(2, 2)]);
    assert_eq!(read(&mut replica, 0, 8), [Action::AskTails { number: 1, targets: ids(&[0, 1, 2]) }]);
    assert_eq!(confirm(&mut replica, 1, &[2]), []);
    replica.on_quorum(0, op(2));
    assert_eq!(replies(&drive(&mut replica)), [(8, ReplyStatus::Ok, b"\x02v".to_vec())]);
}

#[test]
fn first_read_of_a_new_group_orders_one_op() {
    let mut replica = leading_with(config(0, 3));
    assert_eq!(prepares(&read(&mut replica, 0, 8)), [(1, 1)]);
    assert_eq!(confirm(&mut replica, 1, &[1]), []);
    replica.on_quorum(0, op(1));
    assert_eq!(served(&drive(&mut replica)), [8]);
    assert_eq!(prepares(&read(&mut replica, 0, 9)), []);
}

#[test]
fn change_of_voters_repeats_the_query() {
    let mut replica = reconfigurable_leader();
    (1..=LEARNER).for_each(|peer| {
        _ = deliver(&mut replica, 0, peer, info_message(|info| info.voters = Some((Voters::initial(3), 4))))
    });
    assert_eq!(replica.change_vote(0, id(2), false, false), ChangeProgress::UnderWay(WaitReason::Probing));
    acknowledge(&mut replica, &[1, 2]);
    assert_eq!(queries(&read(&mut replica, 0, 8)), [(1, 0b111)]);
    assert_eq!(replica.change_vote(0, id(2), false, false), ChangeProgress::UnderWay(WaitReason::Commit));
    let actions = confirm(&mut replica, 1, &[2]);
    assert_eq!((served(&actions), queries(&actions)), (vec![], vec![(2, 0b011)]));
    assert_eq!(confirm(&mut replica, 2, &[2]), [], "a change takes effect before it commits");
    assert_eq!(served(&confirm(&mut replica, 2, &[1])), [8]);
}

#[test]
fn query_numbers_outlast_the_view() {
    let mut replica = leader(3);
    read(&mut replica, 0, 8);
    leave_view(&mut replica, 1, 3);
    assert_eq!(replies(&confirm(&mut replica, 1, &[1, 2])), [], "a deposed leader serves nothing");
    deliver(&mut replica, 0, 1, do_view_change(3, vote(0, 1, 1)));
    commit_all(&mut replica);
    assert_eq!(queries(&read(&mut replica, 0, 9)), [(2, 0b111)]);
    assert_eq!(confirm(&mut replica, 1, &[1, 2]), []);
    assert_eq!(served(&confirm(&mut replica, 2, &[1])), [9]);
}

#[test]
fn lost_query_is_retransmitted_to_all_voters() {
    let mut replica = leader(3);
    read(&mut replica, 0, 8);
    confirm(&mut replica, 1, &[1]);
    assert_eq!(queries(&read(&mut replica, 0, 9)), [(2, 0b011)]);
    let mut retransmitted_ms = Vec::new();
    while let Some(now) = replica.next_deadline().filter(|now| *now < 250 * MS) {
        replica.on_tick(now);
        let actions = drive(&mut replica);
        assert_eq!(prepares(&actions), []);
        for query in queries(&actions) {
            assert_eq!(query, (2, 0b110));
            retransmitted_ms.push(now / MS);
        }
    }
    assert_eq!(retransmitted_ms, [5, 15, 35, 75, 150, 225]);
    assert_eq!(served(&confirm(&mut replica, 2, &[2])), [9]);
    replica.on_tick(400 * MS);
    assert_eq!(queries(&drive(&mut replica)), []);
}

/// Members that have moved to a later view still respond to pings.
#[test]
fn leader_steps_down_if_no_quorum_confirms() {
    let mut replica = leader(3);
    replica.update_config(|config| config.window_ops = 1);
    read(&mut replica, 0, 8);
    assert_eq!(
        replies(&read(&mut replica, 300 * MS, 9)),
        [(9, ReplyStatus::TryAgain, ClientReply::NO_QUORUM.to_vec())]
    );
    for (ms, leads) in [(599, true), (600, false)] {
        [1, 2].into_iter().for_each(|peer| replica.on_member_heard(ms * MS, id(peer), incarnation_of(peer)));
        replica.on_tick(ms * MS);
        assert_eq!(replica.is_leading(), leads);
    }
}

#[test]
fn only_the_read_of_an_expired_value_waits_for_an_op() {
    let mut replica = leader(3);
    let expiring = encoded(Command::Get { key: EXPIRING_KEY });
    submit(&mut replica, 0, 8, READ | 1, &expiring);
    drive(&mut replica);
    assert_eq!(served(&confirm(&mut replica, 1, &[1])), [8], "the value has not expired yet");
    submit(&mut replica, 100 * MS, 8, READ | 2, &expiring);
    read(&mut replica, 100 * MS, 9);
    let actions = confirm(&mut replica, 2, &[1]);
    assert_eq!((served(&actions), prepares(&actions)), (vec![9], vec![(2, 2)]));
    replica.on_quorum(100 * MS, op(2));
    assert_eq!(served(&drive(&mut replica)), [8]);
}

#[test]
fn leadership_transfer_waits_for_confirmation() {
    let mut replica = leader(3);
    read(&mut replica, 0, 8);
    replica.on_acked(id(1), op(1));
    replica.start_internal_transfer();
    assert!(replica.is_leading());
    let actions = confirm(&mut replica, 1, &[1]);
    assert!(served(&actions) == [8] && actions.contains(&Action::Freeze), "{actions:?}");
}
