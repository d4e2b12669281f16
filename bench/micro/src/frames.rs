//! Input frames for the kernel programs, in a group of three where member 0 leads view 0.

use std::net::SocketAddr;

use electrode::auth::{Key, Keys, SECRET_BYTES};
use electrode::internal::model::frame;
use electrode::internal::model::frame::Mac;
use electrode::internal::wire::{Batch, Origin, prepare_ok};
use electrode::types::{Epoch, OpNumber, ReplicaId, ReplicaSet, View};
use zerocopy::IntoBytes;

pub use electrode::internal::model::frame::Checksum;

/// The leader.
pub const LEADER: ReplicaId = ReplicaId(0);
/// The follower whose programs are measured.
pub const FOLLOWER: ReplicaId = ReplicaId(1);
/// The epoch of all members. A new epoch starts each time user space enables the kernel programs.
pub const EPOCH: Epoch = Epoch(1);
/// The incarnation of all members.
pub const INCARNATION: u32 = 1;
/// The group's secret key. Programs that were loaded without a key ignore the authentication tag.
pub const SECRET: [u8; SECRET_BYTES] = [0x5e; SECRET_BYTES];
/// The group ID.
pub const GROUP: u32 = 1;

/// The source and destination MAC addresses of every frame.
pub const MACS: [Mac; 2] = [[2, 0, 0, 0, 0, 0xaa], [2, 0, 0, 0, 0, 0xbb]];

/// Returns the members' addresses.
pub fn members() -> [SocketAddr; 3] {
    [1, 2, 3].map(|host| SocketAddr::from(([10, 0, 0, host], 9000)))
}

/// Returns the header fields that identify the sender and its group.
fn origin(sender: ReplicaId) -> Origin {
    Origin { group: GROUP, config_hash: 0, sender: Some(sender), incarnation: INCARNATION }
}

fn batch(op: u64) -> Batch {
    Batch { view: View(0), first: OpNumber(op), last: OpNumber(op), round_tag: 0, leader_epoch: EPOCH }
}

fn frame_between(from: ReplicaId, to: ReplicaId, parts: &[&[u8]], checksum: Checksum) -> Vec<u8> {
    let (members, mut datagram) = (members(), parts.concat());
    Keys::new(Key::new(0, SECRET).expect("the key is valid")).seal(&mut datagram);
    frame::build(MACS, members[from.index()], members[to.index()], &datagram, checksum)
}

/// Builds the leader's Prepare for one op.
pub fn prepare(op: u64, payload_bytes: usize, checksum: Checksum) -> Vec<u8> {
    let commit = OpNumber(op.saturating_sub(1));
    let header = origin(LEADER).prepare(&batch(op), commit, ReplicaSet::all(3), payload_bytes as u16);
    frame_between(LEADER, FOLLOWER, &[header.as_bytes(), &vec![0xa5; payload_bytes]], checksum)
}

/// Builds the follower's ack for one op.
pub fn ack(op: u64, checksum: Checksum) -> Vec<u8> {
    let prepare = origin(LEADER).prepare(&batch(op), OpNumber(0), ReplicaSet::all(3), 0);
    let header = prepare_ok(&prepare, FOLLOWER, INCARNATION, OpNumber(op));
    frame_between(FOLLOWER, LEADER, &[header.as_bytes()], checksum)
}

/// Builds the leader's Commit.
pub fn commit(op: u64, checksum: Checksum) -> Vec<u8> {
    let header = origin(LEADER).commit(View(0), EPOCH, OpNumber(op), ReplicaSet::all(3));
    frame_between(LEADER, FOLLOWER, &[header.as_bytes()], checksum)
}

/// Builds an application message from the leader to the follower.
pub fn message(payload_bytes: usize) -> Vec<u8> {
    let header = origin(LEADER).message(View(0), ReplicaSet::all(3), payload_bytes as u16);
    let payload = vec![0xa5; payload_bytes];
    frame_between(LEADER, FOLLOWER, &[header.as_bytes(), &payload], Checksum::Partial)
}

/// Builds a datagram for an unrelated port on the follower's host.
pub fn foreign(payload_bytes: usize) -> Vec<u8> {
    let [from, mut to, _] = members();
    to.set_port(53);
    frame::build(MACS, from, to, &vec![0xa5; payload_bytes], Checksum::Partial)
}

#[cfg(test)]
mod tests {
    use electrode::internal::model::{Config, Kernel, Params, Round, params};
    use electrode::internal::words;
    use electrode::internal::words::GateWord;
    use electrode::{GateState, Verdict};

    use super::*;

    /// Returns the verdict of the user-space model of the programs, which runs without privileges.
    fn verdict(me: ReplicaId, frame: &[u8]) -> Verdict {
        let verdicts = [false, true].map(|authenticated| verdict_with(me, frame, authenticated));
        assert_eq!(verdicts[0], verdicts[1], "a key makes no difference");
        verdicts[0]
    }

    fn verdict_with(me: ReplicaId, frame: &[u8], authenticated: bool) -> Verdict {
        let mut kernel = Kernel::new(Params {
            config_hash: 0,
            group: GROUP,
            slots: 8,
            slot_payload_bytes: 1392,
            window: 8,
            incarnation: INCARNATION,
            own: members()[me.index()],
            me,
            offload_fast_ack: true,
            offload_quorum: true,
            log_only: false,
            lease_required: false,
            authenticated,
            // No kernel read cache.
            answers: 0,
            answer_seed: 0,
            partial_checksums: false,
            busy_tries: params::BUSY_TRIES,
            swap_tries: params::SWAP_TRIES,
        });
        kernel.keys[0] = Some(Key::new(0, SECRET).unwrap());
        kernel.config = Config { view: 0, leader: LEADER.0.into(), members: members().to_vec() };
        let state = if me == LEADER { GateState::Lead } else { GateState::Follow };
        kernel.control.gate = GateWord { state, busy: false, epoch: EPOCH, op: OpNumber(6) }.pack();
        kernel.control.own_mac = words::mac_word(Some(MACS[1]));
        kernel.control.incarnation = [INCARNATION.into(); 32];
        // Op 7 awaits two acks. The ack word records which peers have acknowledged it.
        *kernel.round_mut(OpNumber(7)) = Round {
            vote: words::ack_word(EPOCH, OpNumber(7)),
            op: 7,
            view: 0,
            round_tag: 0,
            voters: 0b110,
            threshold: 2,
        };
        kernel.process(frame).verdict
    }

    #[test]
    fn frames_get_expected_verdicts() {
        for checksum in [Checksum::Partial, Checksum::Full] {
            assert_eq!(verdict(FOLLOWER, &prepare(7, 1350, checksum)), Verdict::TxAck);
            assert_eq!(verdict(FOLLOWER, &prepare(6, 64, checksum)), Verdict::TxAckRepeated);
            assert_eq!(verdict(FOLLOWER, &commit(6, checksum)), Verdict::DropCommit);
            assert_eq!(verdict(LEADER, &ack(7, checksum)), Verdict::DropVote);
        }
        assert_eq!(verdict(FOLLOWER, &message(64)), Verdict::PassMessage);
        assert_eq!(verdict(FOLLOWER, &foreign(64)), Verdict::PassForeign);
    }
}
