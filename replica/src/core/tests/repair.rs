//! Tests of members whose states are known to differ (H1, H3).

use super::network::Network;
use super::*;
use crate::core::state_record::{Comparison, StateRecord};
use crate::core::transfer::Download;
use crate::wire::history::{Position, Timeline};
use crate::wire::message::LOCAL;
use crate::wire::peer::StateReport;

/// Time for a round of the state check, but not for a repair after it.
const ROUND_MS: u64 = 1200;

/// Returns a group that has committed a write, and whose members repair nothing yet.
fn group(voters: usize, bugs: PlantedBugs) -> Network {
    let mut network = Network::new(voters, 0);
    for replica in &mut network.replicas {
        replica.update_config(|config| (config.plants, config.follower_reads) = (bugs, true));
    }
    network.repairs = false;
    network.run(500);
    write(&mut network, "first");
    network
}

fn write(network: &mut Network, key: &str) {
    let (now, client) = (network.now, 1 + network.leader().log().last_op().0);
    submit(network.leader(), now, client, 1, &encoded(Command::Set { key: key.as_bytes(), value: b"v" }));
    network.run(50);
}

/// Applies a command at one member only, which changes its state and the hash of its responses.
fn taint(network: &mut Network, member: usize, value: &str) {
    let (replica, command) = (&mut network.replicas[member], set(value));
    let (op, client) = (replica.applied(), u64::MAX - network.now);
    replica.executor.service_mut().unwrap().apply(op, 0, BatchEntry::whole(client, 1, &command));
}

fn differing(network: &Network) -> Vec<usize> {
    (0..network.replicas.len()).filter(|member| network.replicas[*member].status().state_differs).collect()
}

fn keys(network: &Network) -> Vec<u64> {
    network.replicas.iter().map(|replica| replica.status().keys).collect()
}

fn count(network: &Network, is_wanted: impl Fn(&ReplicaEvent) -> bool) -> usize {
    network
        .history
        .iter()
        .filter(|(_, action)| matches!(action, Action::Report(event) if is_wanted(event)))
        .count()
}

#[test]
fn only_hash_and_responses_together_prove_a_difference() {
    let own = StateReport { op: op(1), version: 1, digest: 1, history: 1, has_alarm: false };
    for (version, digest, history, usual, for_store) in [
        (1, 1, 1, Comparison::Equal, Comparison::Equal),
        (1, 1, 2, Comparison::Equal, Comparison::Equal),
        (1, 2, 1, Comparison::Inconclusive, Comparison::Different),
        (1, 2, 2, Comparison::Different, Comparison::Different),
        (2, 2, 2, Comparison::Inconclusive, Comparison::Inconclusive),
    ] {
        let other = StateReport { version, digest, history, ..own };
        assert_eq!([false, true].map(|hash_suffices| own.compare(&other, hash_suffices)), [usual, for_store]);
    }
}

#[test]
fn differing_follower_serves_no_read() {
    let serves = |bugs| {
        let mut network = group(3, bugs);
        taint(&mut network, 1, "wrong");
        network.run(ROUND_MS);
        assert_eq!(differing(&network), [1]);
        let (now, follower) = (network.now, &mut network.replicas[1]);
        submit(follower, now, 8, READ | LOCAL | 1, &get());
        submit(follower, now, 9, READ | 1, &get());
        let mut actions = drain(follower);
        [1, 2].into_iter().for_each(|member| follower.on_tail(id(member), View(0), 1, op(1)));
        actions.extend(drain(follower));
        assert_eq!(replies(&actions).len(), 2);
        replies(&actions).iter().any(|(_, status, _)| *status != ReplyStatus::NotLeader)
    };
    assert!(!serves(PlantedBugs::NONE));
    assert!(serves(PlantedBug::DifferingMemberServesReads.into()));
}

#[test]
fn differing_follower_votes_but_does_not_lead() {
    let mut network = group(3, PlantedBugs::NONE);
    taint(&mut network, 1, "wrong");
    network.run(ROUND_MS);
    assert_eq!(network.leader().successor_view(Some(id(1))), None);
    network.down = ids(&[0]);
    network.run(600);
    assert_eq!(network.leader().config().me, id(2));
    write(&mut network, "second");
    assert_eq!(keys(&network)[2], 2, "the differing member completes the quorum");
}

#[test]
fn leader_yields_only_to_a_majority_that_agrees() {
    let outcome = |voters, values: &[&str], bugs| {
        let mut network = group(voters, bugs);
        values.iter().zip(1..).for_each(|(value, member)| taint(&mut network, member, value));
        network.run(ROUND_MS);
        (network.leader().config().me.0, differing(&network))
    };
    let none = PlantedBugs::NONE;
    assert_eq!(outcome(3, &["a", "a"], none), (1, vec![0]));
    assert_eq!(outcome(3, &["a", "b"], none), (0, vec![1, 2]));
    assert_eq!(outcome(2, &["a"], none), (0, vec![1]));
    assert_eq!(outcome(5, &["a", "a"], none), (0, vec![1, 2]));
    assert_eq!(outcome(5, &["a", "b", "a", "a"], none), (1, vec![0, 2]));
    assert_ne!(outcome(3, &["a"], PlantedBug::LeaderYieldsToOneMember.into()), (0, vec![1]));
}

#[test]
fn members_whose_replays_differ_outvote_nobody() {
    let mut network = group(3, PlantedBugs::NONE);
    for member in [1, 2] {
        taint(&mut network, member, "wrong");
        let replica = &mut network.replicas[member];
        replica.ctx.config.meta.state_record.differs_at = Some(op(1));
        replica.resume_state_record();
    }
    network.run(3 * ROUND_MS);
    assert_eq!((network.leader().config().me, differing(&network)), (id(0), vec![1, 2]));
    network.repairs = true;
    network.run(ROUND_MS);
    assert_eq!((keys(&network), differing(&network)), (vec![1; 3], vec![]));
}

#[test]
fn majority_prevails_although_one_of_it_misses_a_round() {
    let mut network = group(3, PlantedBugs::NONE);
    network.repairs = true;
    taint(&mut network, 0, "wrong");
    // A member skips a round while it is still hashing.
    network.replicas[2].state_check.is_hashing = true;
    network.run(ROUND_MS);
    assert_eq!(differing(&network), [1]);
    network.replicas[2].state_check.is_hashing = false;
    network.run(6 * ROUND_MS);
    assert_eq!((keys(&network), differing(&network)), (vec![1; 3], vec![]));
}

#[test]
fn repair_keeps_the_ops_after_its_snapshot() {
    let repair = |bugs| {
        let mut network = group(3, bugs);
        taint(&mut network, 1, "wrong");
        network.run(ROUND_MS);
        // The follower applies two further writes before the leader's snapshot arrives.
        let bytes = network.leader().service().snapshot(op(1)).encode();
        network.replicas[1].start_repair();
        network.replicas[1].repair.download = None;
        drain(&mut network.replicas[1]);
        ["second", "third"].into_iter().for_each(|key| write(&mut network, key));
        network.run(200);
        let (now, follower) = (network.now, &mut network.replicas[1]);
        assert_eq!(follower.applied(), op(3));
        follower.repair.download.insert(Download::new(&follower.ctx)).request(&mut follower.ctx, id(0));
        let total_bytes = bytes.len() as u64;
        receive(
            follower,
            now,
            0,
            PeerMessage::SnapshotChunk { view: View(0), op: op(1), total_bytes, offset: 0, bytes },
        );
        follower.on_tick(now + 2 * MS);
        if bugs != PlantedBugs::NONE {
            follower.state.unchecked();
        }
        follower.on_frozen(now, 0);
        assert!(
            !follower.is_state_loaded() || bugs != PlantedBugs::NONE,
            "local reads wait for the later ops"
        );
        let kept = std::iter::from_fn(|| follower.next_action()).find_map(|action| match action {
            Action::InstallLog { keep, snapshot: Some((op, _)), .. } => Some((op, keep)),
            _ => None,
        });
        (network, kept)
    };
    let (mut network, kept) = repair(PlantedBugs::NONE);
    assert_eq!(kept, Some((op(1), op(3))));
    network.run(50);
    assert_eq!((keys(&network), differing(&network)), (vec![3; 3], vec![]));
    assert_eq!(network.replicas[1].service().digest(), network.replicas[0].service().digest());
    assert_eq!(repair(PlantedBug::RepairDropsLoggedOps.into()).1, Some((op(1), op(1))));
}

#[test]
fn repairs_back_off() {
    let mut network = group(3, PlantedBugs::NONE);
    network.repairs = true;
    for _ in 0..200 {
        taint(&mut network, 1, "wrong");
        write(&mut network, "first");
        network.run(150);
    }
    // Without a backoff, 40 s would allow 11.
    let repairs = count(&network, |event| matches!(event, ReplicaEvent::Repairs { .. }));
    assert!((3..=4).contains(&repairs), "{repairs}");
    assert_eq!(network.replicas[1].status().counters.snapshots_refused, 0);
}

#[test]
fn differing_member_passes_its_state_on_to_nobody() {
    let mut network = group(3, PlantedBugs::NONE);
    taint(&mut network, 1, "wrong");
    network.run(ROUND_MS);
    let (now, follower) = (network.now, &mut network.replicas[1]);
    follower.store_snapshot();
    assert_eq!(deliver(follower, now, 2, PeerMessage::GetSnapshot { op: op(0), offset: 0 }), []);
}

#[test]
fn leader_that_turns_out_to_differ_before_its_view_starts_steps_down() {
    let mut network = group(3, PlantedBugs::NONE);
    let leader = network.leader();
    leader.enter(Role::Freezing);
    leader.enter(Role::ViewChange);
    leader.state.set_record(StateRecord { expected: None, differs_at: Some(op(1)) });
    leader.open_gate();
    assert!(!leader.is_leading());
}

#[test]
fn stopping_follower_acknowledges_no_further_op() {
    let mut network = group(3, PlantedBugs::NONE);
    network.run(200);
    network.replicas[1].stop_applying();
    network.run(50);
    write(&mut network, "second");
    network.run(3000);
    let last_ops = Vec::from_iter(network.replicas.iter().map(|replica| replica.log().last_op()));
    assert_eq!((last_ops, network.leader().view()), (vec![op(2), op(1), op(2)], View(0)));
}

#[test]
fn group_without_a_voter_that_may_lead_waits_for_the_operator() {
    let mut network = group(3, PlantedBugs::NONE);
    taint(&mut network, 1, "a");
    taint(&mut network, 2, "b");
    network.run(ROUND_MS);
    let refusal = ChangeProgress::Refused(ChangeRejection::HasLeader(id(0)));
    assert_eq!(network.replicas[2].accept_state(false), refusal);
    network.down = ids(&[0]);
    network.run(10_000);
    assert!(!network.replicas[1].is_leading() && !network.replicas[2].is_leading());
    assert!(network.replicas[1].view() < View(12), "the elections do not spin");
    assert!(
        [1, 2]
            .into_iter()
            .all(|me| count(&network, |event| *event == ReplicaEvent::AwaitsAcceptance { me: id(me) }) > 0)
    );

    assert_eq!(network.replicas[2].accept_state(true), ChangeProgress::Possible);
    assert_eq!(differing(&network), [1, 2]);
    assert_eq!(network.replicas[2].accept_state(false), ChangeProgress::Done);
    network.repairs = true;
    network.run(4 * ROUND_MS);
    assert_eq!((network.leader().config().me, differing(&network)), (id(2), vec![]));
    assert_eq!(network.replicas[1].service().digest(), network.replicas[2].service().digest());
}

/// H2: the leader can reach the recorded op only with the ack of a voter that needs a snapshot first.
#[test]
fn stalled_leader_passes_on_an_unchecked_replay_with_its_record() {
    let mut leader = leading(3);
    let expected = StateReport { op: op(2), version: 0, digest: 0, history: 0, has_alarm: false };
    prepare_write(&mut leader, 1);
    prepare_write(&mut leader, 2);
    leader.state.resume_record(StateRecord { expected: Some(expected), differs_at: None });
    commit_to(&mut leader, 0, op(1));
    drain(&mut leader);
    assert_eq!(leader.status().applied, op(1));

    let timeout = leader.config().leader_timeout_ns;
    let gets_snapshot = |leader: &mut Replica, now, member| {
        let is_sent =
            |action: &Action| matches!(action, Action::EncodeSnapshot(snapshot) if snapshot.is_streamed);
        deliver(leader, now, member, get_snapshot(0, 0)).iter().any(is_sent)
    };
    deliver(&mut leader, 0, 1, PeerMessage::ExpectsState(expected));
    assert!(!gets_snapshot(&mut leader, timeout - 1, 1), "the leader has not stalled yet");
    deliver(&mut leader, timeout, 1, PeerMessage::StateDiffers { needs: op(0) });
    assert!(!gets_snapshot(&mut leader, timeout, 1), "this member would forget the record");

    let actions = deliver(&mut leader, timeout, 2, get_snapshot(0, 0));
    assert_eq!(actions, [send_to(2, PeerMessage::ExpectsState(expected))]);
    deliver(&mut leader, timeout, 2, PeerMessage::ExpectsState(expected));
    assert!(gets_snapshot(&mut leader, timeout, 2));
}

/// H2: the member has learnt of op 3 and its record from a peer. The recovery may choose a branch with another op 3.
#[test]
fn recovery_keeps_a_record_only_if_the_log_holds_its_op() {
    let expected = StateReport { op: op(3), version: 0, digest: 0, history: 0, has_alarm: false };
    let start = Position { view: View(0), op: op(5) };
    for (logged, plants, is_kept) in [
        (3, PlantedBugs::NONE, true),
        (2, PlantedBugs::NONE, false),
        (0, PlantedBugs::NONE, false),
        (0, PlantedBug::RecoveryKeepsForeignRecord.into(), true),
    ] {
        let mut replica = started_with(config(1, 3), stored_log(0, entries(0, logged)));
        replica.ctx.config.plants = plants;
        replica.state.history_mut().committed = Position { op: expected.op, ..start };
        replica.on_expected_state(id(2), expected);
        assert_eq!(replica.state.awaited_state(), Some(expected));

        let timeline = Timeline { id: 1, number: 1, view: View(100), start, ..Timeline::default() };
        replica.state.enter_timeline(&mut replica.ctx, timeline);
        assert_eq!(replica.state.awaited_state().is_some(), is_kept, "{logged} ops");
    }
}
