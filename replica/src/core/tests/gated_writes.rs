//! Tests of version-gated writes, which release 0.1.0 cannot apply.

use super::*;

/// Delivers a peer's report of the voters (`who`), which shows that the peer supports protocol version 2.
fn report_support(replica: &mut Replica, peer: u8) {
    deliver(replica, 0, peer, PeerMessage::Voters { who: Voters::initial(3), members: 3 });
}

fn status(actions: &[Action]) -> Vec<ReplyStatus> {
    replies(actions).into_iter().map(|(_, status, _)| status).collect()
}

#[test]
fn refused_until_all_members_report_support() {
    let mut replica = leading(3);
    for reporter in [1, 2] {
        submit(&mut replica, 0, 1, 1, &gated_write());
        let actions = drain(&mut replica);
        assert_eq!(status(&actions), [ReplyStatus::BadRequest]);
        // A member that has not reported support gets another Hello.
        let got_hello = |peer| matches!(sent(&actions, peer)[..], [PeerMessage::Hello { .. }]);
        assert_eq!([got_hello(1), got_hello(2)], [reporter == 1, true]);
        report_support(&mut replica, reporter);
    }
    // A restarted member may have been downgraded.
    rejoin(&mut replica, 0, 2, incarnation_of(2) + 1);
    drain(&mut replica);
    submit(&mut replica, 0, 1, 1, &gated_write());
    assert_eq!(status(&drain(&mut replica)), [ReplyStatus::BadRequest]);
    submit(&mut replica, 0, 1, 1, &set("v"));
    assert_eq!(prepares(&drain(&mut replica)), [(1, 1)], "everything else is served");
}

#[test]
fn first_gated_write_starts_version_2_view() {
    let mut replica = leading(3);
    (1..3).for_each(|peer| report_support(&mut replica, peer));
    submit(&mut replica, 0, 1, 1, &set("v"));
    submit(&mut replica, 0, 2, 1, &gated_write());
    assert_eq!(prepares(&drain(&mut replica)), [(1, 1)], "writes in flight finish first");
    replica.on_quorum(0, op(1));
    assert!(drain(&mut replica).contains(&Action::Freeze));
    replica.on_frozen(0, 1);
    assert_eq!(sent(&drain(&mut replica), 1), [&PeerMessage::StartViewChange { view: RECONFIGURABLE }; 2]);
    let vote = vote(0, 1, 1);
    let vote = PeerMessage::DoViewChangeAmong { view: RECONFIGURABLE, vote, who: Voters::initial(3) };
    // The leader deferred its reply to the gated write. It now sends a redirect, which makes the client retry.
    assert_eq!(status(&deliver(&mut replica, 0, 1, vote)), [ReplyStatus::NotLeader]);
    assert!(replica.is_leading() && replica.view() == RECONFIGURABLE);
    submit(&mut replica, 0, 2, 1, &gated_write());
    assert_eq!(prepares(&drain(&mut replica)).last(), Some(&(3, 3)), "after the view's barrier");
}
