//! Writes that members of the first release do not know.

use super::*;
use crate::core::Electorate;
use crate::wire::peer::Vote;

fn recent() -> Vec<u8> {
    let mut bytes = Vec::new();
    Command::SetAnew { key: b"k", value: b"v" }.encode(&mut bytes).unwrap();
    bytes
}

fn knows(replica: &mut Replica, peer: u8) {
    from(replica, 0, peer, PeerMessage::Voters { who: Electorate::founders(3), members: 3 });
}

fn status(actions: &[Action]) -> Vec<ReplyStatus> {
    replies(actions).into_iter().map(|(_, status, _)| status).collect()
}

#[test]
fn they_are_refused_until_every_member_is_known_to_know_them() {
    let mut replica = leading(3);
    for known in [1, 2] {
        ask(&mut replica, 0, 1, 1, &recent());
        let actions = drain(&mut replica);
        assert_eq!(status(&actions), [ReplyStatus::BadRequest]);
        // Who has not said so is asked once more.
        let is_asked = |peer| matches!(sent(&actions, peer)[..], [PeerMessage::Hello { .. }]);
        assert_eq!([is_asked(1), is_asked(2)], [known == 1, true]);
        knows(&mut replica, known);
    }
    // One that is back in another life may be of the first release again.
    returns(&mut replica, 0, 2, life(2) + 1);
    drain(&mut replica);
    ask(&mut replica, 0, 1, 1, &recent());
    assert_eq!(status(&drain(&mut replica)), [ReplyStatus::BadRequest]);
    ask(&mut replica, 0, 1, 1, &set("v"));
    assert_eq!(prepares(&drain(&mut replica)), [(1, 1)], "everything else is served");
}

#[test]
fn the_first_one_brings_the_group_where_the_first_release_does_not_follow() {
    let mut replica = leading(3);
    (1..3).for_each(|peer| knows(&mut replica, peer));
    ask(&mut replica, 0, 1, 1, &set("v"));
    ask(&mut replica, 0, 2, 1, &recent());
    assert_eq!(prepares(&drain(&mut replica)), [(1, 1)], "what is under way comes first");
    replica.on_quorum(0, op(1));
    assert!(drain(&mut replica).contains(&Action::Freeze));
    replica.on_frozen(0, 1);
    assert_eq!(sent(&drain(&mut replica), 1), [&PeerMessage::StartViewChange { view: CHANGEABLE }; 2]);
    let vote = Vote { last_normal_view: View(0), last_op: op(1), commit: op(1) };
    let vote = PeerMessage::DoViewChangeAmong { view: CHANGEABLE, vote, who: Electorate::founders(3) };
    // Whoever asked hears that it can be done now.
    assert_eq!(status(&from(&mut replica, 0, 1, vote)), [ReplyStatus::NotLeader]);
    assert!(replica.is_leading() && replica.view() == CHANGEABLE);
    ask(&mut replica, 0, 2, 1, &recent());
    assert_eq!(prepares(&drain(&mut replica)).last(), Some(&(3, 3)), "behind the first op of the view");
}
