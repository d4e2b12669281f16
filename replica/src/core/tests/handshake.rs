//! Tests of the bootstrap, and of the handshake in a new group.

use super::*;

fn hello_from(me: u8, to: u8) -> Action {
    send_to(to, hello_message(incarnation_of(me)))
}

/// Returns the action that persists a peer's storage ID, which must precede the peer's admission (D6).
fn save_member(peer: u8) -> Action {
    Action::SaveMember { peer: id(peer), storage_id: incarnation_of(peer) }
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

/// Lets a process with a new data directory meet `peer`. Returns whether it was admitted, and whether it has stopped.
fn meet_wiped(peer: Replica, member: u8, incarnation: u32, storage_id: u32) -> (bool, bool) {
    let wiped = ReplicaConfig { incarnation, ..config(member, 3) }.with_storage_id(storage_id);
    let mut group = [peer, Replica::new(0, wiped).unwrap()];
    let actions = exchange(&mut group);
    assert_ne!(group[0].role(), RoleName::Stopped);
    let fatal = select!(&actions, (_, Action::Fatal(fatal)) => fatal.to_string()).next();
    assert!(fatal.iter().all(|text| text.contains("data directory has no record")), "{fatal:?}");
    let warns =
        actions.iter().any(|(_, action)| matches!(action, Action::Warn(Warning::PeerRestarted { .. })));
    (group[0].peers[id(member)].incarnation() == Some(incarnation), fatal.is_some() && warns)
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

#[test]
fn leader_opens_once_all_voters_are_admitted() {
    let mut replica = Replica::new(0, config(0, 3)).unwrap();
    assert_eq!(drain(&mut replica), [hello_from(0, 1), hello_from(0, 2)]);
    complete_handshake(&mut replica, 0, 2);
    assert_eq!(drain(&mut replica), [save_member(2), expect_incarnation(2)]);
    assert!(!replica.is_leading(), "the leader waits for the third voter");
    hello(&mut replica, 0, 1);
    assert_eq!(drain(&mut replica), [hello_from(0, 1)], "the peer may have missed the first challenge");
    assert!(!replica.is_leading(), "a Hello may be a replay");
    complete_handshake(&mut replica, 0, 1);
    assert_eq!(
        drain(&mut replica),
        [save_member(1), expect_incarnation(1), save_state(), open_gate(GateRole::Lead)]
    );
}

#[test]
fn leader_opens_without_dead_minority() {
    let mut replica = Replica::new(0, config(0, 5)).unwrap();
    complete_handshake(&mut replica, 0, 1);
    replica.on_tick(10_000 * MS);
    assert!(!replica.is_leading(), "two of five");
    complete_handshake(&mut replica, 10_000 * MS, 2);
    drain(&mut replica);
    replica.on_tick(10_199 * MS);
    assert!(!replica.is_leading());
    replica.on_tick(10_200 * MS);
    assert!(drain(&mut replica).contains(&open_gate(GateRole::Lead)));
    // A member that comes later is added.
    hello(&mut replica, 10_300 * MS, 4);
    assert_eq!(drain(&mut replica), [hello_from(0, 4)]);
    complete_handshake(&mut replica, 10_300 * MS, 4);
    assert_eq!(drain(&mut replica), [save_member(4), expect_incarnation(4)]);
}

#[test]
fn follower_opens_once_it_has_admitted_the_leader() {
    let mut replica = bootstrapping(config(1, 3));
    complete_handshake(&mut replica, 0, 2);
    assert_eq!(drain(&mut replica), [save_member(2), expect_incarnation(2)]);
    hello(&mut replica, 0, 0);
    assert_eq!(drain(&mut replica), [hello_from(1, 0)]);
    complete_handshake(&mut replica, 0, 0);
    assert_eq!(
        drain(&mut replica),
        [save_member(0), expect_incarnation(0), save_state(), open_gate(GateRole::Follow)]
    );
}

#[test]
fn handshake_backs_off_until_it_succeeds() {
    let mut replica = bootstrapping(config(1, 3));
    complete_handshake(&mut replica, 0, 2);
    drain(&mut replica);
    let mut at = 0;
    for wait in [20, 40, 80, 160, 320, 640, 1000] {
        at += wait * MS;
        assert_eq!(replica.next_deadline(), Some(at));
        replica.on_tick(at);
        assert_eq!(drain(&mut replica), [hello_from(1, 0)]);
    }
    complete_handshake(&mut replica, at, 0);
    drain(&mut replica);
    let timeout_at = at + replica.config().leader_timeout_ns;
    assert_eq!(replica.next_deadline(), Some(timeout_at));
}

#[test]
fn ignores_responses_to_earlier_incarnation() {
    let mut replica = bootstrapping(config(1, 3));
    let earlier = bootstrapping(ReplicaConfig { incarnation: incarnation_of(1) - 1, ..config(1, 3) });
    let identity = earlier.identity_of(id(0), incarnation_of(0), incarnation_of(0));
    receive(&mut replica, 0, 0, earlier.introduction(identity, None));
    let reason = Refusal::Restarted { known: 3 };
    let refused = PeerMessage::Refused { incarnation: incarnation_of(1) - 1, reason };
    receive(&mut replica, 0, 0, refused);
    assert_eq!(drain(&mut replica), []);
}

#[test]
fn wiped_follower_is_rejected_and_stops() {
    let new = incarnation_of(1) + 5;
    assert_eq!(meet_wiped(leading(3), 1, new, new), (false, true));
}

#[test]
fn wiped_leader_is_rejected_and_stops() {
    let new = incarnation_of(0) + 5;
    assert_eq!(meet_wiped(following(3), 0, new, new), (false, true));
    let reason = Refusal::Restarted { known: incarnation_of(0) };

    // The wiped leader stops whether it is still bootstrapping or already leads members that never knew its old directory (L11).
    let mut forming = bootstrapping(config(0, 3));
    fatal_message(&deliver_refusal(&mut forming, 2, reason));
    fatal_message(&deliver_refusal(&mut leading(3), 2, reason));
}

/// Other members may rely on votes or acks of the lost directory, which this replica cannot know (D6).
#[test]
fn wiped_member_is_rejected_by_non_leaders() {
    let incarnation = incarnation_of(2) + 1;
    let mut forming = Replica::new(0, config(1, 3)).unwrap();
    complete_handshake(&mut forming, 0, 2);
    let mut follower = following(3);
    complete_handshake(&mut follower, 0, 2);
    for replica in [forming, follower] {
        assert_eq!(meet_wiped(replica, 2, incarnation, incarnation), (false, true));
    }
}

/// After a rejection and a restart, the directory has a state file but still lacks the lost state.
#[test]
fn wiped_member_stays_rejected_after_restarts() {
    let storage_id = incarnation_of(2) + 1;
    for incarnation in [storage_id, storage_id + 1, storage_id + 2] {
        assert_eq!(meet_wiped(leading(3), 2, incarnation, storage_id), (false, true));
    }
}

/// A directory created while the clock is behind has a lower storage ID, and must be rejected too.
#[test]
fn wiped_member_is_rejected_despite_clock_rollback() {
    let storage_id = incarnation_of(2) - 50;
    for incarnation in [storage_id, incarnation_of(2) + 1, incarnation_of(2) + 2] {
        assert_eq!(meet_wiped(follower(1, 3), 2, incarnation, storage_id), (false, true));
    }
}

#[test]
fn storage_ids_survive_restart() {
    let peer_storage_ids = vec![incarnation_of(0), 0, incarnation_of(2)];
    let restart_config = ReplicaConfig { incarnation: incarnation_of(1) + 1, ..config(1, 3) }
        .with_storage_id(incarnation_of(1))
        .with_peer_storage_ids(peer_storage_ids);
    let restarted = || started_with(restart_config.clone(), stored_view(4));
    let (mut replica, storage_id) = (restarted(), incarnation_of(2) + 7);
    assert_eq!(meet_wiped(restarted(), 2, storage_id, storage_id), (false, true));
    // A peer that kept its directory is admitted, and its storage ID is not stored again.
    complete_handshake(&mut replica, 0, 0);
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
    let (first, second) = (incarnation_of(2), incarnation_of(2) + 1);
    let mut meta = ReplicaMeta::default();
    meta.record_incarnation(0, first);
    for incarnation in [first, second] {
        meta.starts.record_start(crate::core::identity::Entropy { unix_ms: 0, random: incarnation.into() });
    }
    let restart_config =
        ReplicaConfig { incarnation: second, ..config(2, 3) }.with_storage_id(first).with_meta(meta);
    let mut group = [leading(3), Replica::new(0, restart_config).unwrap()];
    assert_eq!(group[1].role(), RoleName::Forming);
    exchange(&mut group);
    assert_eq!((group[0].peers[id(2)].incarnation(), group[1].role()), (Some(second), RoleName::Follower));
    // The old incarnation is not revived.
    complete_handshake(&mut group[0], 0, 2);
    assert!(matches!(drain(&mut group[0])[..], [Action::Send { message: PeerMessage::Refused { .. }, .. }]));
}

/// A refusal would stop the peer.
#[test]
fn peer_with_the_old_handshake_is_reported_once_and_not_refused() {
    let incarnation = incarnation_of(0);
    for welcome in [
        PeerMessage::Welcome { config_hash: HASH, incarnation, storage_id: incarnation_of(1) },
        PeerMessage::WelcomeBack { incarnation, remembered: (1, View(0), op(0)) },
        PeerMessage::ClusterId { number: 7, answers: 0, asks: true },
    ] {
        let mut replica = bootstrapping(config(0, 3));
        (0..20).for_each(|_| receive(&mut replica, 0, 1, welcome.clone()));
        assert_eq!(
            drain_all(&mut replica),
            [Action::Report(ReplicaEvent::UsesOldHandshake { member: id(1) })]
        );
        complete_handshake(&mut replica, 0, 1);
        assert!(replica.peers[id(1)].is_admitted(), "it joins after its upgrade");
    }
}

#[test]
fn config_mismatch_is_fatal_without_leader_or_quorum() {
    let reason = Refusal::ConfigMismatch { theirs: 0xbad, yours: HASH };

    let mut follower = bootstrapping(config(1, 5));
    assert!(matches!(deliver_refusal(&mut follower, 2, reason)[..], [Action::Warn(Warning::Refused { .. })]));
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
    let strict = |me| ReplicaConfig { waits_for_all: true, ..config(me, 3) };
    let mut leader = Replica::new(0, strict(0)).unwrap();
    complete_handshake(&mut leader, 0, 1);
    // A peer also sends these while it waits itself.
    deliver(&mut leader, 0, 1, PeerMessage::Room { bytes: 0 });
    deliver(&mut leader, 0, 1, PeerMessage::LogLow { is_low: true });
    deliver(&mut leader, 0, 1, PeerMessage::FeatureLevel { level: 1 });
    deliver(&mut leader, 0, 1, PeerMessage::AddressDigest { sum: 1 });
    assert_waits(&mut leader);
    complete_handshake(&mut leader, 20_000 * MS, 2);
    assert!(leader.is_leading());

    let mut follower = Replica::new(0, strict(1)).unwrap();
    complete_handshake(&mut follower, 0, 0);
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
