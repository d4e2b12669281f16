//! Attacks a follower with forged and replayed packets of its leader.

use super::target::{CLOCK_TICK, N, RxPath, Target, for_each_path, keyed_peer};
use crate::common::attacker::{Attacker, forgeries, keys, mutations, with_other_slot};
use crate::common::capture::{Capture, Tap};
use crate::common::hosts::DEADLINE;
use crate::common::mock_peer::Prepare;

use electrode::Verdict;
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};

#[test]
fn follower_rejects_forgeries_and_replays() {
    require!(root);
    for_each_path(|fabric, path| {
        let (leader, attacker) = (keyed_peer(fabric, 0), Attacker::new(fabric, N));
        let mut target = Target::new(fabric, path, 1);
        target.endpoint.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
        let to = target.endpoint.local_addr();

        // The attacker captures genuine traffic.
        let wire = Capture::new(fabric.switch(), "port0", Tap::Wire);
        let prepares: Vec<_> = (1..=3).map(|op| leader.datagram(&Prepare::op(op))).collect();
        let (commit, message) = (leader.commit_datagram(2, 1), leader.message_datagram(b"hello"));
        for datagram in prepares.iter().chain([&commit, &message]) {
            leader.socket.send_to(datagram, to).unwrap();
        }
        target.poll_until("honest traffic", |t| {
            (t.seen.log.len(), t.seen.commit, t.seen.messages.len()) == (3, 2, 1)
        });
        assert_eq!(leader.acks_up_to(3).last(), Some(&3));
        let frames = wire.matching(5, |frame| frame.datagram(to).is_some());

        // The attacker forges packets that the leader has not sent yet.
        let next = leader.datagram(&Prepare::op(4));
        let (next_commit, next_message) = (leader.commit_datagram(3, 2), leader.message_datagram(b"vote"));
        for genuine in [&next, &next_commit] {
            target.assert_rejected(&attacker, 0, &forgeries(genuine), Verdict::DropTag);
            target.assert_rejected(&attacker, 0, &[with_other_slot(genuine)], Verdict::DropKey);
        }
        target.assert_messages_rejected(&attacker, &forgeries(&next_message), Verdict::DropTag);
        target.assert_messages_rejected(&attacker, &[with_other_slot(&next_message)], Verdict::DropKey);
        let for_other_member = Prepare { targets: ReplicaSet::EMPTY.with(ReplicaId(2)), ..Prepare::op(4) };
        target.assert_rejected(&attacker, 0, &[leader.datagram(&for_other_member)], Verdict::DropTarget);
        target.assert_mutations_rejected(&attacker, 0, &next);
        target.assert_mutations_rejected(&attacker, 0, &next_commit);

        // Replays are acknowledged again or dropped, and do not count as heartbeats (U9). The frames are
        // rebuilt, because they were captured with incomplete checksums.
        let rebuilt: Vec<_> = frames
            .iter()
            .map(|frame| attacker.spoof(0, 1, frame.datagram(to).unwrap().payload(&frame.bytes)))
            .collect();
        target.assert_no_effect("replays", |t| {
            std::thread::sleep(CLOCK_TICK);
            (0..3).for_each(|_| attacker.send(&rebuilt));
            t.poll_until("replayed messages", |t| t.seen.messages.len() == 4);
        });
        if path != RxPath::UserSpace {
            assert_eq!((target.count(Verdict::TxAckRepeated), target.count(Verdict::DropCommit)), (9, 4));
        }
        for (rebuilt, frame) in rebuilt.iter().zip(&frames).take(4) {
            // This also mutates the Ethernet, IP and UDP headers. A frame that stays valid is just another replay.
            let changed = [mutations(rebuilt), mutations(&frame.bytes)].concat();
            target.assert_frames_ignored("changed frames", &attacker, changed);
        }
        leader.acks_so_far();

        // Genuine packets are still accepted, and get valid acks.
        leader.socket.send_to(&next, to).unwrap();
        target.poll_until("the next op", |t| t.seen.log.len() == 4);
        let ack = leader.next_ack(DEADLINE).expect("an ack");
        assert_eq!((ack.last().0, keys(2).admit(ReplicaId(0), &ack, &[])), (4, Ok(())));
        leader.socket.send_to(&next_commit, to).unwrap();
        target.poll_until("the genuine packets", |t| (t.seen.log.len(), t.seen.commit) == (4, 3));

        // Replays must not count as heartbeats after the follower pauses and resumes in the same view, either (U9).
        let tail = target.endpoint.gate().freeze(&mut |_| ()).unwrap();
        target.endpoint.gate().follow(View(0), ReplicaId(0), tail).unwrap();
        let (last_heartbeat, messages) = (target.endpoint.last_leader_ns(), target.seen.messages.len());
        std::thread::sleep(CLOCK_TICK);
        attacker.send(&rebuilt);
        target.poll_until("replays in the next epoch", |t| t.seen.messages.len() > messages);
        assert_eq!(
            (target.endpoint.last_leader_ns(), target.endpoint.last_op().0),
            (last_heartbeat, 4),
            "{path:?}"
        );

        // In a later view, all of these packets are stale.
        let tail = target.endpoint.gate().freeze(&mut |_| ()).unwrap();
        target.endpoint.gate().follow(View(3), ReplicaId(0), tail).unwrap();
        let old: Vec<_> = prepares.iter().chain([&commit, &next, &next_commit]).cloned().collect();
        target.assert_rejected(&attacker, 0, &old, Verdict::DropViewOld);
    });
}
