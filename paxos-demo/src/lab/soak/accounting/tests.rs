//! Tests of the packet accounting, with synthetic counters.

use std::collections::BTreeSet;

use electrode::abi::Verdict;

use super::*;
use crate::lab::soak::cut::tests::counts;

/// The counters of a leader after 10 broadcasts to two followers, and a status request.
fn leader() -> Vec<(&'static str, u64)> {
    vec![
        ("sent_prepare", 20),
        ("sent_commit", 2),
        ("sent_outside", 11),
        ("carriers", 10),
        ("carried", 20),
        ("sent", 10 + 2 + 11),
        ("received", 12),
        ("heard_outside", 12),
    ]
}

fn leader_verdicts() -> Vec<(&'static str, u64)> {
    vec![
        ("carrier", 10),
        ("clone_sent", 20),
        ("drop_vote", 9),
        ("drop_vote_repeated", 10),
        ("drop_quorum_quiet", 1),
        ("pass_message", 12),
        ("pass_foreign", 3),
        ("rang", 4),
    ]
}

fn follower_verdicts() -> Vec<(&'static str, u64)> {
    vec![("tx_ack", 10), ("drop_commit", 1), ("pass_message", 1)]
}

fn follower() -> Vec<(&'static str, u64)> {
    vec![("received", 1), ("heard_outside", 1), ("sent_outside", 1), ("sent", 1)]
}

fn group() -> Vec<Counts> {
    vec![
        counts(&leader_verdicts(), &leader()),
        counts(&follower_verdicts(), &follower()),
        counts(&follower_verdicts(), &follower()),
    ]
}

fn unbalanced(members: Vec<Counts>) -> Vec<String> {
    let before = Cut::of(vec![counts(&[("rang", 0)], &[]); members.len()], 0);
    let equations = balance(&before, &Cut::of(members, 0));
    equations.iter().filter(|e| !e.holds).map(|e| e.name.clone()).collect()
}

fn unbalanced_with(
    id: usize,
    verdict: Option<(&'static str, u64)>,
    user: Option<(&'static str, u64)>,
) -> Vec<String> {
    let mut members = group();
    let (mut verdicts, mut endpoint) =
        if id == 0 { (leader_verdicts(), leader()) } else { (follower_verdicts(), follower()) };
    let set = |list: &mut Vec<(&'static str, u64)>, (name, n)| {
        list.retain(|(other, _)| *other != name);
        list.push((name, n));
    };
    if let Some(pair) = verdict {
        set(&mut verdicts, pair);
    }
    if let Some(pair) = user {
        set(&mut endpoint, pair);
    }
    members[id] = counts(&verdicts, &endpoint);
    unbalanced(members)
}

const PREPARES: &str = "every Prepare and Commit was judged once by a follower";
const ACKS: &str = "every ack was judged once by the leader";
const PREPARES_AND_ACKS: &str = "no loss excuses a Prepare and an ack";
const ALL: &str = "no loss excuses two packets";

#[test]
fn healthy_group_balances() {
    assert_eq!(unbalanced(group()), [""; 0]);
}

#[test]
fn single_uncounted_packet_is_detected() {
    // A Commit is lost, or counted twice.
    assert_eq!(unbalanced_with(1, Some(("drop_commit", 0)), None), [PREPARES, PREPARES_AND_ACKS, ALL]);
    assert_eq!(unbalanced_with(1, Some(("drop_commit", 2)), None), [PREPARES, PREPARES_AND_ACKS, ALL]);
    // An ack is lost, or counted twice.
    assert_eq!(unbalanced_with(0, Some(("drop_vote", 8)), None), [ACKS, PREPARES_AND_ACKS, ALL]);
    assert_eq!(unbalanced_with(0, Some(("drop_vote", 10)), None), [ACKS, PREPARES_AND_ACKS, ALL]);
    // A follower did not count a Prepare, but the leader counted its ack. The errors cancel only in the combined equations.
    assert_eq!(unbalanced_with(2, Some(("tx_ack", 9)), None), [PREPARES, ACKS]);
    // A template misses the program, a copy is not made, or a datagram is not received or read.
    let of_leader = |what: &str| vec![format!("replica 0: {what}")];
    assert_eq!(
        unbalanced_with(0, Some(("carrier", 9)), None),
        of_leader("every carrier met the broadcast program")
    );
    assert_eq!(
        unbalanced_with(0, Some(("clone_sent", 19)), None),
        of_leader("every carrier became its copies")
    );
    let passed = of_leader("what the programs passed reached the socket");
    assert_eq!(unbalanced_with(0, Some(("pass_message", 13)), None), passed);
    assert_eq!(
        unbalanced_with(0, None, Some(("heard_outside", 11))),
        of_leader("what the socket gave was read")
    );
    assert_eq!(
        unbalanced_with(0, None, Some(("sent", 22))),
        of_leader("what was queued was handed to the socket")
    );
}

#[test]
fn counted_loss_explains_difference() {
    let mut members = group();
    let lost = |n| {
        let mut verdicts = follower_verdicts();
        verdicts[1] = ("drop_commit", n);
        counts(&verdicts, &follower())
    };
    members[1] = lost(0);
    members[1].interface_drops = 1;
    assert_eq!(unbalanced(members.clone()), [""; 0]);
    members[1] = lost(2);
    members[1].interface_drops = 1;
    assert_eq!(
        unbalanced(members.clone()),
        [PREPARES, PREPARES_AND_ACKS, ALL],
        "a loss cannot explain a surplus"
    );

    let mut verdicts = leader_verdicts();
    verdicts[5] = ("pass_message", 15);
    let mut full = counts(&verdicts, &leader());
    full.socket_drops = 3;
    members = group();
    members[0] = full;
    assert_eq!(unbalanced(members), [""; 0]);
}

/// Returns a group whose last broadcast template missed the program, with `refused` send errors.
fn with_lost_template(refused: u64) -> Vec<Counts> {
    let subtract = |list: Vec<(&'static str, u64)>, amounts: &[(&str, u64)]| {
        let amount = |name| amounts.iter().find(|(other, _)| *other == name).map_or(0, |(_, amount)| *amount);
        list.into_iter().map(|(name, n)| (name, n - amount(name))).collect::<Vec<_>>()
    };
    let mut endpoint = subtract(leader(), &[("sent", refused)]);
    endpoint.extend([("carriers_lost", 1), ("send_failed", refused)]);
    let acked = [("drop_vote", 1), ("drop_vote_repeated", 1), ("carrier", 1), ("clone_sent", 2)];
    let follower = counts(&subtract(follower_verdicts(), &[("tx_ack", 1)]), &follower());
    vec![counts(&subtract(leader_verdicts(), &acked), &endpoint), follower.clone(), follower]
}

#[test]
fn only_send_error_explains_lost_template() {
    assert_eq!(unbalanced(with_lost_template(1)), [""; 0], "the send error explains both copies");
    let found = unbalanced(with_lost_template(0));
    let of_leader = [
        "replica 0: every carrier met the broadcast program",
        "replica 0: every lost carrier was refused by the socket",
        "replica 0: every carrier became its copies",
    ];
    assert_eq!(found, [&of_leader[..], &[PREPARES, PREPARES_AND_ACKS, ALL]].concat());
    // The send error explains no further loss.
    let mut members = with_lost_template(1);
    members[1] = counts(&[("tx_ack", 9), ("drop_commit", 0), ("pass_message", 1)], &follower());
    assert_eq!(unbalanced(members), [PREPARES, PREPARES_AND_ACKS, ALL]);
}

#[test]
fn one_loss_explains_one_packet() {
    let lossy = |drops| {
        let mut members = group();
        members[1] = counts(&[("tx_ack", 10), ("drop_commit", 0), ("pass_message", 1)], &follower());
        let mut verdicts = leader_verdicts();
        verdicts[2] = ("drop_vote", 8);
        members[0] = counts(&verdicts, &leader());
        members[0].interface_drops = drops;
        members
    };
    assert_eq!(unbalanced(lossy(1)), [PREPARES_AND_ACKS, ALL], "a Commit and an ack");
    assert_eq!(unbalanced(lossy(2)), [""; 0]);
    // A message is lost too, which takes a third counted drop.
    let mut members = lossy(2);
    let mut endpoint = follower();
    endpoint.extend([("sent_message", 1), ("sent", 2)]);
    endpoint.remove(3);
    members[2] = counts(&follower_verdicts(), &endpoint);
    assert_eq!(unbalanced(members.clone()), [ALL]);
    members[0].interface_drops = 3;
    assert_eq!(unbalanced(members), [""; 0]);
}

/// Verdicts that the equations name individually: messages and broadcast templates.
const BY_NAME: [&str; 6] =
    ["pass_message", "carrier", "carrier_malformed", "clone_sent", "clone_failed", "clone_unresolved"];
/// Verdicts in no equation: foreign packets and cached reads, whose senders have no counters; doorbells,
/// which are counted in addition to a packet's verdict; and quorum reads, which a soak test does not use.
const UNACCOUNTED: [&str; 5] = ["pass_foreign", "rang", "tx_answer", "drop_answer_failed", "tx_tail"];

#[test]
fn every_verdict_is_classified() {
    let lists = [&ACK_VERDICTS[..], &FROM_LEADER, &ANY_KIND, &BY_NAME, &UNACCOUNTED];
    let mut listed = lists.concat();
    let mut all: Vec<_> = Verdict::ALL.iter().map(|verdict| verdict.name()).collect();
    listed.sort_unstable();
    all.sort_unstable();
    assert_eq!(listed, all, "add the new verdict to one of the lists");

    let cut = Cut::of(group(), 0);
    let equations = balance(&cut, &cut);
    let terms = equations.iter().flat_map(|equation| [&equation.left, &equation.right, &equation.losses]);
    let accounted: BTreeSet<&str> = terms.flatten().map(|term| term.name.as_str()).collect();
    for name in all {
        assert_eq!(accounted.contains(name), !UNACCOUNTED.contains(&name), "{name}");
    }
}

#[test]
fn udp_backend_is_balanced_too() {
    let follower = [("sent_ack", 5), ("sent", 5), ("received", 6), ("heard_prepare", 5), ("heard_commit", 1)];
    let leader = |received| {
        [
            ("sent_prepare", 5),
            ("sent_commit", 1),
            ("sent", 6),
            ("received", received),
            ("heard_ack", received),
        ]
    };
    assert_eq!(unbalanced(vec![counts(&[], &leader(5)), counts(&[], &follower)]), [""; 0]);
    assert_eq!(
        unbalanced(vec![counts(&[], &leader(4)), counts(&[], &follower)]),
        [ACKS, PREPARES_AND_ACKS, ALL]
    );
}

#[test]
fn equation_displays_both_sides() {
    let text = balance(&Cut::of(vec![counts(&[("rang", 0)], &[])], 0), &Cut::of(vec![group().remove(0)], 0))
        .iter()
        .map(Equation::to_string)
        .collect::<Vec<_>>()
        .join("\n");
    assert!(
        text.contains(
            "replica 0: every carrier met the broadcast program: 10 = 10 [carriers 10 | carrier 10]"
        )
    );
    assert!(text.contains("difference 22"), "{text}");
}
