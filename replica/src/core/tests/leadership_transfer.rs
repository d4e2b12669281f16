//! Tests of leadership transfer.

use super::*;

/// Returns the client, status and leader of each reply.
fn redirections(actions: &[Action]) -> Vec<(u16, ReplyStatus, u8)> {
    let reply = |action: &Action| {
        let Action::Reply { to, bytes } = action else { return None };
        let Ok(Packet::Reply(reply)) = Packet::parse(bytes) else { panic!("not a reply: {bytes:?}") };
        Some((to.port(), reply.status, reply.leader.0))
    };
    actions.iter().filter_map(reply).collect()
}

#[test]
fn transfer_drains_writes_and_redirects_held_requests() {
    let mut replica = leading(3);
    prepare_write(&mut replica, 7);
    assert!(!replica.transfer_leadership(0));
    submit(&mut replica, 0, 8, 1, &set("w"));
    submit(&mut replica, 0, 9, READ | 1, &get());
    assert_eq!(drain(&mut replica), [], "the requests are held");

    // Replica 2 is up to date. Replica 1, which would lead the next view, is not.
    replica.on_acked(id(2), op(1));
    replica.on_quorum(0, op(1));
    assert_eq!(replies(&drain(&mut replica)), [(7, ReplyStatus::Ok, vec![1])]);
    assert!(!replica.transfer_leadership(0));
    assert_eq!(drain(&mut replica), [Action::Freeze]);
    replica.on_frozen(0, 0);
    let vote = vote(0, 1, 1);
    let actions = drain(&mut replica);
    let saved = actions.iter().position(|action| matches!(action, Action::SaveState { .. })).unwrap();
    let (before, after) = actions.split_at(saved);
    assert_eq!(
        [sent(before, 1), sent(before, 2)],
        [[&start_view_change(2)]; 2],
        "the view is announced before it is saved"
    );
    assert_eq!(sent(after, 2), [&start_view_change(2), &PeerMessage::DoViewChange { view: View(2), vote }]);
    assert!(!replica.transfer_leadership(0), "the next leader may still need this log");

    let actions = deliver(&mut replica, 0, 2, start_view(2, 0, 1, 1));
    assert_eq!(redirections(&actions), [(8, ReplyStatus::NotLeader, 2), (9, ReplyStatus::NotLeader, 2)]);
    assert!(
        !actions.iter().any(|action| matches!(action, Action::SaveState { .. })),
        "the view is saved only once"
    );
    assert!(replica.transfer_leadership(0));
}

#[test]
fn transfer_ends_immediately_without_successor() {
    assert!(following(3).transfer_leadership(0), "a follower has nothing to transfer");
    assert!(leading(1).transfer_leadership(0), "there is no other voter");
    let mut replica = leading(3);
    commit_write(&mut replica, 7, 1);
    drain(&mut replica);
    assert!(replica.transfer_leadership(0), "no member is known to have everything");
    assert!(leading(3).transfer_leadership(10_000 * MS), "no member has responded recently");
    assert!(replica.is_leading());
}

#[test]
fn transfer_times_out_on_uncommitted_ops() {
    let mut replica = leading(3);
    prepare_write(&mut replica, 7);
    assert!(!replica.transfer_leadership(0));
    assert_eq!(drain(&mut replica), []);
    assert!(!replica.transfer_leadership(150 * MS));
    assert_eq!(drain(&mut replica), [Action::Freeze]);
}

#[test]
fn chosen_successor_must_catch_up_in_time() {
    for catches_up in [true, false] {
        let mut replica = leading(3);
        prepare_write(&mut replica, 7);
        assert!(!replica.transfer_leadership_to(0, Some(id(2))));
        replica.on_acked(id(1), op(1));
        replica.on_quorum(0, op(1));
        drain(&mut replica);
        submit(&mut replica, 0, 8, 1, &set("w"));
        assert!(!replica.transfer_leadership_to(0, Some(id(2))));
        assert_eq!(drain(&mut replica), [], "replica 1 is up to date, but was not chosen");
        if catches_up {
            replica.on_acked(id(2), op(1));
            assert!(!replica.transfer_leadership_to(0, Some(id(2))));
            assert_eq!(drain(&mut replica), [Action::Freeze]);
            replica.on_frozen(0, 0);
            assert_eq!(replica.view(), View(2));
        } else {
            assert!(replica.transfer_leadership_to(150 * MS, Some(id(2))) && replica.is_leading());
            assert_eq!(redirections(&drain(&mut replica)), [(8, ReplyStatus::NotLeader, 0)]);
        }
    }
}
