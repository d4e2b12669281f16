//! Attacks a leader with forged and replayed acks.

use super::target::{N, Target, for_each_path, forger, keyed_peer};
use crate::common::attacker::{Attacker, forgeries, with_other_slot};
use crate::common::group::{round, user_space_count};
use crate::common::mock_peer::Prepare;

use electrode::Verdict;
use electrode::types::{OpNumber, ReplicaId, View};

#[test]
fn leader_rejects_forged_and_replayed_acks() {
    require!(root);
    for_each_path(|fabric, path| {
        let [peer1, peer2] = [1, 2].map(|i| keyed_peer(fabric, i));
        let attacker = Attacker::new(fabric, N);
        let mut target = Target::new(fabric, path, 0);
        let epoch = target.endpoint.gate().lead(View(0), OpNumber(0)).unwrap();
        let to = target.endpoint.local_addr();
        target.endpoint.elec_broadcast(&round(N, 1, 0, 2), b"x").unwrap();
        target.endpoint.flush().unwrap();
        let prepare = Prepare { leader_epoch: epoch.0, ..Prepare::op(1) };

        let [first, second] = [&peer1, &peer2].map(|member| member.ack_datagram(&prepare, 1));
        peer1.socket.send_to(&first, to).unwrap();
        target.poll_until("a genuine ack", |t| t.endpoint.acked(ReplicaId(1)) == OpNumber(1));

        target.assert_rejected(&attacker, 2, &forgeries(&second), Verdict::DropTag);
        target.assert_rejected(&attacker, 2, &[with_other_slot(&second)], Verdict::DropKey);
        target.assert_mutations_rejected(&attacker, 2, &second);
        // One member's ack with the other's sender ID.
        let mut stolen = first.clone();
        stolen[6] = 2;
        target.assert_rejected(&attacker, 2, &[stolen], Verdict::DropTag);
        target.assert_frames_ignored("a replayed ack", &attacker, vec![attacker.spoof(1, 0, &first); 10]);
        // The leader's own Prepare, reflected back to it.
        let reflected = forger(fabric, 0, 2).datagram(&prepare);
        target.assert_no_effect("its own Prepare", |t| {
            let before = user_space_count(&t.endpoint, Verdict::DropSource);
            attacker.send_as(1, 0, &[reflected]);
            t.poll_until("the reflected Prepare", |t| {
                user_space_count(&t.endpoint, Verdict::DropSource) > before
            });
        });

        peer2.socket.send_to(&second, to).unwrap();
        target.poll_until("the quorum", |t| t.seen.quorums == [1]);

        // Old acks do not count in a later view, or after the member stops and resumes leading in the same
        // view (L8). The latter are counted as `DropVoteStale`.
        target.endpoint.gate().freeze(&mut |_| ()).unwrap();
        target.endpoint.gate().lead(View(0), OpNumber(1)).unwrap();
        target.endpoint.elec_broadcast(&round(N, 1, 0, 1), b"x").unwrap();
        target.endpoint.flush().unwrap();
        target.assert_rejected(&attacker, 1, std::slice::from_ref(&first), Verdict::DropVoteStale);
        target.endpoint.gate().freeze(&mut |_| ()).unwrap();
        target.endpoint.gate().lead(View(3), OpNumber(0)).unwrap();
        target.assert_rejected(&attacker, 2, &[second.clone(), second], Verdict::DropViewOld);
    });
}
