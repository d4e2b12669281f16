//! Tests of the packet accounting, with synthetic counters.
//!
//! In counter names, `carrier` is a broadcast template (the datagram that the kernel copies to each peer),
//! and `carried` counts its expected copies. `heard` means received, `vote` is an ack, `outside` is a
//! non-member, and `rang` counts wake-ups of the process. `drop_quorum_quiet` is an ack that completes a
//! quorum without a wake-up. A *verdict* is the counted outcome of an eBPF program for one packet.

use std::collections::{BTreeMap, BTreeSet};

use electrode::Verdict;

use super::*;
use crate::lab::soak::counter_snapshot::tests::counts;

/// Returns the counters of three members after 10 broadcasts and a status request.
/// Each of the `changes` sets one counter of one member.
fn group(changes: &[(usize, &'static str, u64)]) -> Vec<Counts> {
    let leader = vec![
        ("sent_prepare", 20),
        ("sent_commit", 2),
        ("sent_outside", 11),
        ("carriers", 10),
        ("carried", 20),
        ("sent", 10 + 2 + 11),
        ("received", 12),
        ("heard_outside", 12),
        ("carrier", 10),
        ("clone_sent", 20),
        ("drop_vote", 9),
        ("drop_vote_repeated", 10),
        ("drop_quorum_quiet", 1),
        ("pass_message", 12),
        ("pass_foreign", 3),
        ("rang", 4),
    ];
    let mut follower = vec![("received", 1), ("heard_outside", 1), ("sent_outside", 1), ("sent", 1)];
    follower.extend([("tx_ack", 10), ("drop_commit", 1), ("pass_message", 1)]);
    let mut members = [leader, follower.clone(), follower].map(BTreeMap::from_iter);
    for &(id, name, count) in changes {
        members[id].insert(name, count);
    }
    let split = |counters: BTreeMap<&str, u64>| {
        let is_verdict = |(name, _): &(&str, u64)| Verdict::ALL.iter().any(|verdict| verdict.name() == *name);
        let (verdicts, endpoint): (Vec<_>, Vec<_>) = counters.into_iter().partition(is_verdict);
        counts(&verdicts, &endpoint)
    };
    members.map(split).into()
}

fn unbalanced(members: Vec<Counts>) -> Vec<String> {
    let before = CounterSnapshot::of(vec![counts(&[("rang", 0)], &[]); members.len()], 0);
    let equations = balance(&before, &CounterSnapshot::of(members, 0));
    equations.iter().filter(|e| !e.holds).map(|e| e.name.clone()).collect()
}

/// Like [`unbalanced`], for a [`group`] whose interfaces counted `drops`.
fn unbalanced_with(changes: &[(usize, &'static str, u64)], drops: u64) -> Vec<String> {
    let mut members = group(changes);
    members[1].interface_drops = drops;
    unbalanced(members)
}

const PREPARES: &str = "every Prepare and Commit got one verdict at a follower";
const ACKS: &str = "every ack got one verdict at the leader";
const PREPARES_AND_ACKS: &str = "losses cover Prepares and acks together";
const ALL: &str = "losses cover all packets together";

#[test]
fn single_uncounted_packet_is_detected() {
    assert_eq!(unbalanced(group(&[])), [""; 0]);
    for (change, expected) in [
        ((1, "drop_commit", 0), &[PREPARES, PREPARES_AND_ACKS, ALL][..]),
        ((1, "drop_commit", 2), &[PREPARES, PREPARES_AND_ACKS, ALL]),
        ((0, "drop_vote", 8), &[ACKS, PREPARES_AND_ACKS, ALL]),
        ((0, "drop_vote", 10), &[ACKS, PREPARES_AND_ACKS, ALL]),
        // A missing Prepare and a surplus ack cancel in the combined equations.
        ((2, "tx_ack", 9), &[PREPARES, ACKS]),
        ((0, "carrier", 9), &["replica 0: every template reached the broadcast program"]),
        ((0, "clone_sent", 19), &["replica 0: every template was copied to its targets"]),
        ((0, "pass_message", 13), &["replica 0: every passed packet reached the socket"]),
        ((0, "heard_outside", 11), &["replica 0: every received packet was classified"]),
        ((0, "sent", 22), &["replica 0: every queued packet was handed to the socket"]),
    ] {
        assert_eq!(unbalanced(group(&[change])), expected, "{change:?}");
    }
}

#[test]
fn counted_loss_explains_deficit_but_no_surplus() {
    assert_eq!(unbalanced_with(&[(1, "drop_commit", 0)], 1), [""; 0]);
    assert_eq!(unbalanced_with(&[(1, "drop_commit", 2)], 1), [PREPARES, PREPARES_AND_ACKS, ALL]);
    let mut members = group(&[(0, "pass_message", 15)]);
    members[0].socket_drops = 3;
    assert_eq!(unbalanced(members), [""; 0]);
}

#[test]
fn only_send_error_explains_lost_template() {
    let mut changes = vec![(0, "carriers_lost", 1), (0, "carrier", 9), (0, "clone_sent", 18)];
    changes.extend([(1, "tx_ack", 9), (2, "tx_ack", 9), (0, "drop_vote", 8), (0, "drop_vote_repeated", 9)]);
    let of_leader = [
        "replica 0: every template reached the broadcast program",
        "replica 0: every lost template was refused by the socket",
        "replica 0: every template was copied to its targets",
    ];
    assert_eq!(unbalanced(group(&changes)), [of_leader, [PREPARES, PREPARES_AND_ACKS, ALL]].concat());
    changes.extend([(0, "sent", 22), (0, "send_failed", 1)]);
    assert_eq!(unbalanced(group(&changes)), [""; 0], "the send error explains both copies");
    changes.push((1, "drop_commit", 0));
    assert_eq!(unbalanced(group(&changes)), [PREPARES, PREPARES_AND_ACKS, ALL], "but no further loss");
}

#[test]
fn one_loss_explains_one_packet() {
    let mut changes = vec![(1, "drop_commit", 0), (0, "drop_vote", 8)];
    assert_eq!(unbalanced_with(&changes, 1), [PREPARES_AND_ACKS, ALL], "a Commit and an ack are lost");
    assert_eq!(unbalanced_with(&changes, 2), [""; 0]);
    changes.extend([(2, "sent_message", 1), (2, "sent", 2)]);
    assert_eq!(unbalanced_with(&changes, 2), [ALL], "a message is lost too");
    assert_eq!(unbalanced_with(&changes, 3), [""; 0]);
}

/// Verdicts that the equations name individually: messages and broadcast templates.
const BY_NAME: [&str; 6] =
    ["pass_message", "carrier", "carrier_malformed", "clone_sent", "clone_failed", "clone_unresolved"];
/// Verdicts that appear in no equation:
///
/// - foreign packets and cached reads (`*_answer*`), because their senders have no counters;
/// - wake-ups, because they are counted in addition to a packet's verdict;
/// - quorum reads (`tx_tail`), because a soak test does not use them.
const UNACCOUNTED: [&str; 5] = ["pass_foreign", "rang", "tx_answer", "drop_answer_failed", "tx_tail"];

#[test]
fn every_verdict_is_classified() {
    let lists = [&ACK_VERDICTS[..], &FROM_LEADER, &ANY_KIND, &BY_NAME, &UNACCOUNTED];
    let mut listed = lists.concat();
    let mut all: Vec<_> = Verdict::ALL.iter().map(|verdict| verdict.name()).collect();
    listed.sort_unstable();
    all.sort_unstable();
    assert_eq!(listed, all, "add the new verdict to one of the lists");

    let snapshot = CounterSnapshot::of(group(&[]), 0);
    let equations = balance(&snapshot, &snapshot);
    let terms = equations.iter().flat_map(|equation| [&equation.left, &equation.right, &equation.losses]);
    let accounted: BTreeSet<&str> = terms.flatten().map(|term| term.name.as_str()).collect();
    for name in all {
        assert_eq!(accounted.contains(name), !UNACCOUNTED.contains(&name), "{name}");
    }
}

#[test]
fn udp_backend_is_balanced_too() {
    let follower = [("sent_ack", 5), ("sent", 5), ("received", 6), ("heard_prepare", 5), ("heard_commit", 1)];
    let leader = |acks| {
        [("sent_prepare", 5), ("sent_commit", 1), ("sent", 6), ("received", acks), ("heard_ack", acks)]
    };
    assert_eq!(unbalanced(vec![counts(&[], &leader(5)), counts(&[], &follower)]), [""; 0]);
    assert_eq!(
        unbalanced(vec![counts(&[], &leader(4)), counts(&[], &follower)]),
        [ACKS, PREPARES_AND_ACKS, ALL]
    );
}

#[test]
fn equation_displays_both_sides() {
    let text = balance(
        &CounterSnapshot::of(vec![counts(&[("rang", 0)], &[])], 0),
        &CounterSnapshot::of(vec![group(&[]).remove(0)], 0),
    )
    .iter()
    .map(Equation::to_string)
    .collect::<Vec<_>>()
    .join("\n");
    assert!(text.contains(
        "replica 0: every template reached the broadcast program: 10 = 10 [carriers 10 | carrier 10]"
    ));
    assert!(text.contains("difference 22"), "{text}");
}
