//! Unit tests of the model, and helpers for the explorer. `tests/fixtures/` has a packet for every verdict.

use super::frame::{self, Checksum};
use super::*;
use crate::abi::{self, Header};
use crate::types::{ReplicaId, ReplicaSet, View};
use crate::wire::{self, Batch, Origin};
use crate::words::{self, GateState};
use proptest::prelude::*;
use std::net::SocketAddr;
use zerocopy::{FromBytes, IntoBytes};

/// The MAC addresses of the leader and the follower.
const MACS: [frame::Mac; 2] = [mac(0), mac(1)];

const fn mac(id: u8) -> frame::Mac {
    [2, 0, 0, 0, 0, 1 + id]
}
pub(super) const LEADER: Origin =
    Origin { group: 7, config_hash: 0xfeed, sender: Some(ReplicaId(0)), incarnation: 20 };
pub(super) const EPOCH: Epoch = Epoch(5);

pub(super) fn members(ipv6: bool) -> Vec<SocketAddr> {
    let addr = |i| if ipv6 { format!("[fd00::{i}]:900{i}") } else { format!("10.0.0.{i}:900{i}") };
    (1..=3).map(|i| addr(i).parse().unwrap()).collect()
}

/// Returns the memory of member `me` of three, with its gate open. Member 0 leads view 3.
pub(super) fn kernel(me: u8, ipv6: bool) -> Kernel {
    let members = members(ipv6);
    let mut kernel = Kernel::new(Params {
        config_hash: LEADER.config_hash,
        group: LEADER.group,
        slots: 4,
        slot_payload_bytes: 64,
        window: 4,
        incarnation: 20 + u32::from(me),
        own: members[usize::from(me)],
        me: ReplicaId(me),
        offload_fast_ack: true,
        offload_quorum: true,
        log_only: false,
        lease_required: false,
        authenticated: false,
        // The read cache is disabled.
        answers: 0,
        answer_seed: 0,
        partial_checksums: false,
        busy_tries: params::BUSY_TRIES,
        swap_tries: params::SWAP_TRIES,
    });
    kernel.config = Config { view: 3, leader: 0, members };
    let state = if me == 0 { GateState::Lead } else { GateState::Follow };
    kernel.control.gate = GateWord { state, busy: false, epoch: EPOCH, op: OpNumber(0) }.pack();
    kernel.control.own_mac = words::mac_word(Some(mac(me)));
    kernel.control.incarnation[..3].copy_from_slice(&[20, 21, 22]);
    kernel
}

pub(super) fn prepare(view: u64, first: u64, last: u64) -> Batch {
    Batch {
        view: View(view),
        first: OpNumber(first),
        last: OpNumber(last),
        round_tag: 90 + last,
        leader_epoch: EPOCH,
    }
}

/// A frame between two members.
pub(super) fn frame_between(ipv6: bool, from: u8, to: u8, header: &Header, payload: &[u8]) -> Vec<u8> {
    let (members, datagram) = (members(ipv6), [header.as_bytes(), payload].concat());
    let macs = [mac(from), mac(to)];
    let [from, to] = [from, to].map(|id| members[usize::from(id)]);
    frame::build(macs, from, to, &datagram, Checksum::Full)
}

pub(super) fn prepare_frame(batch: &Batch, commit: u64, payload: &[u8]) -> Vec<u8> {
    let header = LEADER.prepare(batch, OpNumber(commit), ReplicaSet::all(3), payload.len() as u16);
    frame_between(false, 0, 1, &header, payload)
}

pub(super) fn ack_frame(sender: u8, batch: &Batch) -> Vec<u8> {
    let header = LEADER.prepare(batch, OpNumber(0), ReplicaSet::all(3), 0);
    let ack = wire::prepare_ok(&header, ReplicaId(sender), 20 + u32::from(sender), batch.last);
    frame_between(false, sender, 0, &ack, &[])
}

/// Publishes a round, as user space does before it sends the Prepare (L1).
pub(super) fn open_round(kernel: &mut Kernel, batch: &Batch, voters: u32, threshold: u32) {
    *kernel.round_mut(batch.last) = Round {
        vote: words::ack_word(EPOCH, batch.last),
        op: batch.last.0,
        view: batch.view.0,
        round_tag: batch.round_tag,
        voters,
        threshold,
    };
}

fn acked_op(outcome: &Outcome) -> Option<u64> {
    let Action::Reply(frame) = &outcome.action else { return None };
    let (_, header) = Header::ref_from_suffix(frame).expect("a reply ends with its header");
    Some(header.last.get())
}

/// The expected values come from a separate implementation of RFC 1071.
#[test]
fn checksums_agree_with_known_packets() {
    let v4 = frame::build(
        MACS,
        "192.168.1.10:4000".parse().unwrap(),
        "192.168.1.20:5000".parse().unwrap(),
        b"abc",
        Checksum::Full,
    );
    assert_eq!(v4[24..26], [0xa5, 0x2b], "IPv4 header");
    assert_eq!(v4[40..42], [0x94, 0xde], "UDP over IPv4");
    let v6 = frame::build(
        MACS,
        "[2001:db8::1]:4000".parse().unwrap(),
        "[2001:db8::2]:5000".parse().unwrap(),
        b"abcd",
        Checksum::Full,
    );
    assert_eq!(v6[60..62], [0xbc, 0x72], "UDP over IPv6");
}

#[test]
fn zero_checksum_is_sent_as_ones() {
    let (from, to) = ("10.0.0.1:1".parse().unwrap(), "10.0.0.2:2".parse().unwrap());
    let hits = (0..=u16::MAX).filter(|filler| {
        let frame = frame::build(MACS, from, to, &filler.to_be_bytes(), Checksum::Full);
        let is_valid = frame::parse(&frame, to).unwrap().checksum_is_right(&frame);
        assert!(is_valid, "{filler:#x}");
        frame[40..42] == [0xff, 0xff]
    });
    assert_eq!(hits.count(), 1);
}

#[test]
fn follower_ack_counts_at_leader() {
    let (mut follower, mut leader) = (kernel(1, false), kernel(0, false));
    let batch = prepare(3, 1, 1);
    open_round(&mut leader, &batch, 0b110, 1);
    leader.control.ring_on_quorum = 1;
    let outcome = follower.process(&prepare_frame(&batch, 0, b""));
    let Action::Reply(reply) = outcome.action else { panic!("{outcome:?}") };
    let outcome = leader.process(&reply);
    assert_eq!((outcome.verdict, outcome.action), (Verdict::PassQuorum, Action::Pass));
    assert_eq!(leader.control.acked[1], words::tagged(EPOCH, OpNumber(1)));
    assert_eq!(leader.control.ring_on_quorum, 0);
}

#[test]
fn ack_inherits_partial_checksum_at_tc() {
    for at_tc in [false, true] {
        let mut kernel = kernel(1, false);
        kernel.params.partial_checksums = at_tc;
        let header = LEADER.prepare(&prepare(3, 1, 1), OpNumber(0), ReplicaSet::all(3), 0);
        let addrs = members(false);
        let frame = frame::build(MACS, addrs[0], addrs[1], header.as_bytes(), Checksum::Partial);
        let Action::Reply(reply) = kernel.process(&frame).action else { panic!() };
        let datagram = frame::parse(&reply, addrs[0]).unwrap();
        assert!(datagram.checksum_is_right(&reply));
        assert_eq!(datagram.checksum_is_partial(&reply), at_tc);
    }
}

/// F7: the second batch is compared with the tail that the first one publishes.
#[test]
fn append_waits_for_busy_log() {
    let mut kernel = kernel(1, false);
    let [mut first, mut second] = [1, 2].map(|op| Run::new(&prepare_frame(&prepare(3, op, op), 0, b""), 0));
    while !kernel.gate().busy {
        assert_eq!(first.step(&mut kernel), Step::Continue);
    }
    while !second.next_step().contains("Spin") {
        assert_eq!(second.step(&mut kernel), Step::Continue);
    }
    second.step(&mut kernel);
    let finish = |run: &mut Run, kernel: &mut Kernel| loop {
        if let Step::Done(outcome) = run.step(kernel) {
            return outcome.verdict;
        }
    };
    assert_eq!(finish(&mut first, &mut kernel), Verdict::TxAck);
    assert_eq!(finish(&mut second, &mut kernel), Verdict::TxAck);
    assert_eq!(kernel.gate().op, OpNumber(2));
}

proptest! {
    /// No input causes a panic, and only an acknowledged Prepare changes the log.
    #[test]
    fn any_mutation_ends_in_one_verdict(
        flips in proptest::collection::vec((0usize..160, any::<u8>()), 0..4),
        cut in 100usize..160,
        ipv6: bool,
    ) {
        let mut kernel = kernel(1, ipv6);
        let header = LEADER.prepare(&prepare(3, 1, 1), OpNumber(0), ReplicaSet::all(3), 9);
        let mut frame = frame_between(ipv6, 0, 1, &header, b"some load");
        for (at, value) in flips {
            if let Some(byte) = frame.get_mut(at) {
                *byte = value;
            }
        }
        frame.truncate(cut);
        let before = kernel.slots.clone();
        let outcome = kernel.process(&frame);
        let total: u64 = kernel.counters.iter().sum();
        prop_assert_eq!(total, 1);
        prop_assert_eq!(kernel.counter(outcome.verdict), 1);
        if !matches!(outcome.verdict, Verdict::TxAck | Verdict::PassOffloadOff) {
            prop_assert_eq!(&before, &kernel.slots);
            prop_assert_eq!(kernel.gate().op, OpNumber(0));
        }
        if let Action::Reply(reply) = &outcome.action {
            let leader = members(ipv6)[0];
            let datagram = frame::parse(reply, leader).unwrap();
            prop_assert!(datagram.checksum_is_right(reply));
            prop_assert_eq!(reply.len(), datagram.udp.start + 8 + abi::HEADER_BYTES);
        }
    }

    /// The log has no gaps (C6), and contains every op when it is acknowledged (C2).
    #[test]
    fn any_order_of_prepares_gives_a_contiguous_log(
        order in proptest::collection::vec((1u64..12, 0u64..3), 1..60),
    ) {
        let mut kernel = kernel(1, false);
        for (first, extra_ops) in order {
            let tail = kernel.gate().op.0;
            kernel.control.released = tail.saturating_sub(2);
            let (first, last) = (first, first + extra_ops);
            let outcome = kernel.process(&prepare_frame(&prepare(3, first, last), 0, b"x"));
            let new_tail = kernel.gate().op.0;
            match acked_op(&outcome) {
                Some(acked) => {
                    prop_assert_eq!(acked, last);
                    prop_assert!(new_tail >= last);
                    prop_assert!(new_tail == tail || (first == tail + 1 && new_tail == last));
                }
                None => prop_assert_eq!(new_tail, tail),
            }
        }
    }
}
