//! Tests of bootstrap and of the legacy handshake.
//!
//! The released name `TurnedAway` means rejected by a peer.

use super::*;

fn hello_from(me: u8, to: u8) -> Action {
    send_to(to, hello_message(incarnation_of(me)))
}

fn welcome_from(me: u8, to: u8) -> Action {
    send_to(to, welcome_message(incarnation_of(to), me))
}

/// Returns the action that persists a peer's storage ID, which must precede the peer's admission (D6).
fn save_member(peer: u8) -> Action {
    Action::SaveMember { peer: id(peer), born: incarnation_of(peer) }
}

fn expect_incarnation(peer: u8) -> Action {
    Action::ExpectIncarnation { peer: id(peer), incarnation: incarnation_of(peer) }
}

/// Returns the action that starts normal operation by enabling the fast path in `role`.
fn open_gate(role: GateRole) -> Action {
    Action::OpenGate { role, view: View(0), leader: id(0), last_op: op(0), commit: op(0) }
}

/// Returns the action that persists the views, which must precede opening the gate (D3).
fn save_state() -> Action {
    Action::SaveState { view: View(0), last_normal_view: View(0) }
}

fn deliver_refusal(replica: &mut Replica, by: u8, reason: Refusal) -> Vec<Action> {
    let me = replica.config().incarnation;
    receive(replica, 0, by, PeerMessage::Refused { incarnation: me, reason });
    drain(replica)
}

fn fatal_message(actions: &[Action]) -> String {
    let [Action::Fatal(fatal_message)] = actions else { panic!("{actions:?}") };
    fatal_message.to_string()
}

fn deliver_welcome(replica: &mut Replica, now: u64, by: u8) {
    receive_welcome(replica, now, by, incarnation_of(by));
}

#[test]
fn leader_opens_once_all_voters_are_admitted() {
    let mut replica = Replica::new(0, config(0, 3)).unwrap();
    assert_eq!(drain(&mut replica), [hello_from(0, 1), hello_from(0, 2)]);
    deliver_welcome(&mut replica, 0, 2);
    assert_eq!(drain(&mut replica), [save_member(2), expect_incarnation(2)]);
    assert!(!replica.is_leading(), "the leader waits for the third voter");
    hello(&mut replica, 0, 1);
    assert_eq!(
        drain(&mut replica),
        [welcome_from(0, 1), hello_from(0, 1)],
        "the peer may have missed the first Hello"
    );
    assert!(!replica.is_leading(), "a Hello may be a replay");
    deliver_welcome(&mut replica, 0, 1);
    assert_eq!(
        drain(&mut replica),
        [save_member(1), expect_incarnation(1), save_state(), open_gate(GateRole::Lead)]
    );
}

#[test]
fn leader_opens_without_dead_minority() {
    let mut replica = Replica::new(0, config(0, 5)).unwrap();
    deliver_welcome(&mut replica, 0, 1);
    replica.on_tick(10_000 * MS);
    assert!(!replica.is_leading(), "two of five");
    deliver_welcome(&mut replica, 10_000 * MS, 2);
    drain(&mut replica);
    replica.on_tick(10_199 * MS);
    assert!(!replica.is_leading());
    replica.on_tick(10_200 * MS);
    assert!(drain(&mut replica).contains(&open_gate(GateRole::Lead)));
    // A member that comes later is added.
    hello(&mut replica, 10_300 * MS, 4);
    assert_eq!(drain(&mut replica), [welcome_from(0, 4), hello_from(0, 4)]);
    deliver_welcome(&mut replica, 10_300 * MS, 4);
    assert_eq!(drain(&mut replica), [save_member(4), expect_incarnation(4)]);
}

#[test]
fn follower_opens_after_leaders_welcome() {
    let mut replica = bootstrapping(config(1, 3));
    deliver_welcome(&mut replica, 0, 2);
    assert_eq!(drain(&mut replica), [save_member(2), expect_incarnation(2)]);
    hello(&mut replica, 0, 0);
    assert_eq!(drain(&mut replica), [welcome_from(1, 0), hello_from(1, 0)]);
    deliver_welcome(&mut replica, 0, 0);
    assert_eq!(
        drain(&mut replica),
        [save_member(0), expect_incarnation(0), save_state(), open_gate(GateRole::Follow)]
    );
}

#[test]
fn hello_backs_off_until_welcomed() {
    let mut replica = bootstrapping(config(1, 3));
    let welcome = welcome_message(incarnation_of(1), 0);
    receive(&mut replica, 0, 2, welcome.clone());
    drain(&mut replica);
    let mut at = 0;
    for wait in [20, 40, 80, 160, 320, 640, 1000] {
        at += wait * MS;
        assert_eq!(replica.next_deadline(), Some(at));
        replica.on_tick(at);
        assert_eq!(drain(&mut replica), [hello_from(1, 0)]);
    }
    receive(&mut replica, at, 0, welcome);
    drain(&mut replica);
    let timeout_at = at + replica.config().leader_timeout_ns;
    assert_eq!(replica.next_deadline(), Some(timeout_at));
}

#[test]
fn ignores_responses_to_earlier_incarnation() {
    let mut replica = bootstrapping(config(1, 3));
    receive(&mut replica, 0, 0, welcome_message(incarnation_of(1) - 1, 0));
    let reason = Refusal::Restarted { known: 3 };
    let refused = PeerMessage::Refused { incarnation: incarnation_of(1) - 1, reason };
    receive(&mut replica, 0, 0, refused);
    assert_eq!(drain(&mut replica), []);
}

#[test]
fn wiped_follower_is_rejected_and_stops() {
    let mut leader = leading(3);
    let (old, new) = (incarnation_of(1), incarnation_of(1) + 5);
    report_no_cluster_id(&mut leader, 0, 1, new);
    leader.on_peer_message(0, id(1), new, hello_message(new));
    let warning = Warning::PeerRestarted { peer: id(1), known: old, now: new };
    let reason = Refusal::Restarted { known: old };
    let refusal = PeerMessage::Refused { incarnation: new, reason };
    assert_eq!(drain(&mut leader), [Action::Warn(warning), send_to(1, refusal.clone())]);

    let mut restarted = bootstrapping(ReplicaConfig { incarnation: new, ..config(1, 3) });
    receive(&mut restarted, 0, 0, refusal);
    let text = fatal_message(&drain(&mut restarted));
    assert!(
        text.contains("rejected by replica 0") && text.contains("data directory has no record"),
        "{text}"
    );
}

#[test]
fn wiped_leader_is_rejected_and_stops() {
    let mut follower = following(3);
    let new = incarnation_of(0) + 5;
    follower.on_peer_message(0, id(0), new, hello_message(new));
    let reason = Refusal::Restarted { known: incarnation_of(0) };
    let refusal = send_to(0, PeerMessage::Refused { incarnation: new, reason });
    assert_eq!(drain(&mut follower)[1..], [refusal]);

    // The wiped leader stops whether it is still bootstrapping or already leads members that never knew its old directory (L11).
    let mut forming = bootstrapping(config(0, 3));
    fatal_message(&deliver_refusal(&mut forming, 2, reason));
    fatal_message(&deliver_refusal(&mut leading(3), 2, reason));
}

/// Other members may rely on votes or acks of the lost directory, which this replica cannot know (D6).
#[test]
fn wiped_member_is_rejected_by_non_leaders() {
    let incarnation = incarnation_of(2) + 1;
    let hello_again = hello_message(incarnation);
    let mut forming = Replica::new(0, config(1, 3)).unwrap();
    deliver_welcome(&mut forming, 0, 2);
    let mut follower = following(3);
    deliver_welcome(&mut follower, 0, 2);
    for replica in [&mut forming, &mut follower] {
        drain(replica);
        replica.on_peer_message(0, id(2), incarnation, hello_again.clone());
        let actions = drain(replica);
        let reason = Refusal::Restarted { known: incarnation_of(2) };
        let refused = send_to(2, PeerMessage::Refused { incarnation, reason });
        assert_eq!(actions.last(), Some(&refused));
    }
}

/// After a rejection and a restart, the directory has a state file but still lacks the lost state.
#[test]
fn wiped_member_stays_rejected_after_restarts() {
    let mut leader = leading(3);
    let storage_id = incarnation_of(2) + 1;
    for incarnation in [storage_id, storage_id + 1, storage_id + 2] {
        let config = ReplicaConfig { incarnation, ..config(2, 3) }.with_storage_id(storage_id);
        let mut restarted = Replica::start(0, config, StoredState::Nothing).unwrap();
        let hello =
            select!(drain(&mut restarted), Action::Send { to, message } if to == id(0) => message).next();
        report_no_cluster_id(&mut leader, 0, 2, incarnation);
        leader.on_peer_message(0, id(2), incarnation, hello.unwrap());
        let reason = Refusal::Restarted { known: incarnation_of(2) };
        let refused = send_to(2, PeerMessage::Refused { incarnation, reason });
        assert_eq!(drain(&mut leader).last(), Some(&refused));
    }
}

/// A directory created while the clock is behind has a lower storage ID, and must be rejected too.
#[test]
fn wiped_member_is_rejected_despite_clock_rollback() {
    let mut replica = Replica::new(0, config(1, 3)).unwrap();
    deliver_welcome(&mut replica, 0, 2);
    drain(&mut replica);
    let storage_id = incarnation_of(2) - 50;
    for incarnation in [storage_id, incarnation_of(2) + 1, incarnation_of(2) + 2] {
        replica.on_peer_message(0, id(2), incarnation, hello_message(storage_id));
        let actions = drain(&mut replica);
        let is_refusal = |a: &Action| matches!(a, Action::Send { message: PeerMessage::Refused { .. }, .. });
        assert!(actions.iter().any(is_refusal), "incarnation {incarnation}: {actions:?}");
    }
}

#[test]
fn storage_ids_survive_restart() {
    let peer_storage_ids = vec![incarnation_of(0), 0, incarnation_of(2)];
    let restart_config = ReplicaConfig { incarnation: incarnation_of(1) + 1, ..config(1, 3) }
        .with_storage_id(incarnation_of(1))
        .with_peer_storage_ids(peer_storage_ids);
    let stored = stored_view(4);
    let mut replica = started_with(restart_config, stored);
    let storage_id = incarnation_of(2) + 7;
    replica.on_peer_message(0, id(2), storage_id, hello_message(storage_id));
    let reason = Refusal::Restarted { known: incarnation_of(2) };
    let refused = send_to(2, PeerMessage::Refused { incarnation: storage_id, reason });
    assert_eq!(drain(&mut replica).last(), Some(&refused));
    // A peer that kept its directory is admitted, and its storage ID is not stored again.
    deliver_welcome(&mut replica, 0, 0);
    assert_eq!(drain(&mut replica)[0], expect_incarnation(0));
}

#[test]
fn rejection_by_any_voter_is_fatal() {
    for by in [0, 2] {
        fatal_message(&deliver_refusal(&mut following(3), by, Refusal::Restarted { known: 1 }));
    }
}

/// An incarnation that never joined a view has sent no votes or acks, so it may start afresh.
#[test]
fn aborted_first_start_can_be_repeated() {
    let restart_config = ReplicaConfig { incarnation: incarnation_of(2) + 1, ..config(2, 3) }
        .with_storage_id(incarnation_of(2));
    let mut second = Replica::start(0, restart_config, StoredState::Nothing).unwrap();
    assert_eq!(second.role(), RoleName::Forming);
    let actions = drain(&mut second);
    let Some(Action::Send { message, .. }) = actions.first() else { panic!("{actions:?}") };

    let mut leader = leading(3);
    let incarnation = incarnation_of(2) + 1;
    rejoin(&mut leader, 0, 2, incarnation);
    drain(&mut leader);
    leader.on_peer_message(0, id(2), incarnation, message.clone());
    let welcome = PeerMessage::welcome(HASH, incarnation, incarnation_of(0));
    assert_eq!(drain(&mut leader), [send_to(2, welcome)]);
    // A late Hello does not revive the old incarnation.
    hello(&mut leader, 0, 2);
    assert!(matches!(drain(&mut leader)[..], [Action::Send { message: PeerMessage::Refused { .. }, .. }]));
}

#[test]
fn config_mismatch_is_rejected_with_both_hashes() {
    let mut leader = leading(3);
    let hello = PeerMessage::hello(0xbad, incarnation_of(1));
    for warnings in [1, 0] {
        receive(&mut leader, 0, 1, hello.clone());
        let actions = drain(&mut leader);
        assert_eq!(
            actions.len(),
            warnings + 1,
            "only the first Hello causes a warning, but each gets a refusal"
        );
        let reason = Refusal::ConfigMismatch { theirs: HASH, yours: 0xbad };
        let refused = PeerMessage::Refused { incarnation: incarnation_of(1), reason };
        assert_eq!(actions[warnings], send_to(1, refused));
    }
}

#[test]
fn config_mismatch_is_fatal_without_leader_or_quorum() {
    let reason = Refusal::ConfigMismatch { theirs: 0xbad, yours: HASH };

    let mut follower = bootstrapping(config(1, 5));
    assert!(matches!(
        deliver_refusal(&mut follower, 2, reason)[..],
        [Action::Warn(Warning::TurnedAway { .. })]
    ));
    assert!(deliver_refusal(&mut follower, 2, reason).is_empty(), "the warning is not repeated");
    let text = fatal_message(&deliver_refusal(&mut follower, 0, reason));
    assert!(text.contains("0x0000000000000bad") && text.contains("0x0000000000c0ffee"), "{text}");

    // A leader can do without some of its followers, but not without a quorum.
    let mut leader = bootstrapping(config(0, 5));
    for by in [1, 2] {
        assert!(matches!(deliver_refusal(&mut leader, by, reason)[..], [Action::Warn(_)]));
    }
    fatal_message(&deliver_refusal(&mut leader, 3, reason));

    // A misconfigured member cannot stop a running group.
    let mut leader = leading(3);
    for by in [1, 2] {
        assert!(matches!(deliver_refusal(&mut leader, by, reason)[..], [Action::Warn(_)]));
    }
    assert!(leader.is_leading());
}

#[test]
fn requests_during_bootstrap_get_try_again() {
    let mut replica = bootstrapping(config(0, 3));
    submit(&mut replica, 0, 1, 1, &get());
    assert_eq!(replies(&drain(&mut replica)), [(1, ReplyStatus::TryAgain, vec![])]);
}

/// A quorum without state cannot know that the group is new: its members may have lost their directories, or
/// be left over from an incomplete bootstrap.
#[test]
fn bootstrap_waits_for_all_voters_unless_group_exists() {
    let assert_waits = |replica: &mut Replica| {
        let mut warned = 0;
        for now in (0..20_000).step_by(10) {
            replica.on_tick(now * MS);
            for action in drain(replica) {
                warned += usize::from(
                    matches!(action, Action::Warn(Warning::Missing { members }) if members.mask() == 0b100),
                );
                assert!(
                    !matches!(action, Action::Freeze | Action::OpenGate { role: GateRole::Lead, .. }),
                    "{action:?}"
                );
            }
        }
        assert_eq!(warned, 1, "once");
    };
    let strict = |me| ReplicaConfig { begins_with_all: true, ..config(me, 3) };
    let mut leader = Replica::new(0, strict(0)).unwrap();
    deliver_welcome(&mut leader, 0, 1);
    // A peer also sends these while it waits itself.
    deliver(&mut leader, 0, 1, PeerMessage::Room { bytes: 0 });
    deliver(&mut leader, 0, 1, PeerMessage::LogLow { is_low: true });
    deliver(&mut leader, 0, 1, PeerMessage::FeatureLevel { level: 1 });
    deliver(&mut leader, 0, 1, PeerMessage::Places { sum: 1 });
    assert_waits(&mut leader);
    deliver_welcome(&mut leader, 20_000 * MS, 2);
    assert!(leader.is_leading());

    let mut follower = Replica::new(0, strict(1)).unwrap();
    deliver_welcome(&mut follower, 0, 0);
    assert_waits(&mut follower);
    assert_eq!(follower.role(), RoleName::Forming, "or a restart would assume that the group exists");
    // A query does not prove that the group exists, but a StartView does.
    deliver(&mut follower, 20_000 * MS, 0, PeerMessage::AskStartView { view: View(0) });
    follower.on_tick(20_000 * MS);
    assert_eq!(follower.role(), RoleName::Forming);
    deliver(&mut follower, 20_000 * MS, 0, start_view(0, 0, 0, 0));
    follower.on_tick(20_000 * MS);
    assert_eq!(follower.role(), RoleName::Follower);
}

/// Another process was started from a copy of this replica's directory.
#[test]
fn superseded_process_reports_duplicate_id() {
    let mut replica = following(3);
    let error =
        fatal_message(&deliver_refusal(&mut replica, 0, Refusal::Restarted { known: incarnation_of(1) + 7 }));
    assert!(error.contains("duplicate replica ID"), "{error}");
    let mut replica = bootstrapping(config(1, 3));
    let error =
        fatal_message(&deliver_refusal(&mut replica, 0, Refusal::Restarted { known: incarnation_of(1) + 7 }));
    assert!(error.contains("its data directory has no record"), "{error}");
}
