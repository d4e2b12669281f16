//! Tests of Prepares in GSO batches (F12), which either a device or the follower's program splits.

use std::mem::offset_of;
use std::ops::RangeInclusive;

use crate::common::broadcaster::{payloads, resolved_leader};
use crate::common::capture::{Capture, Tap};
use crate::common::foreign::{ForeignHook, ForeignProgram};
use crate::common::group::{Recorder, commit_in_one_flush, group, kernel_count, keys, members, open, round};
use crate::common::hosts::fabric;
use crate::common::mock_peer::{MockPeer, Prepare, payload_of};
use crate::common::raw::set_option;
use electrode::config::{Backend, Hook, UdpSend};
use electrode::fabric::{Fabric, Family};
use electrode::internal::abi::{FLAG_ACK_LATER, GSO_SEGMENTS_MAX, Header};
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Round, Verdict};

/// Payload lengths, of which neither the first nor the last is the longest.
const LENGTHS: [usize; 5] = [1100, 1301, 1300, 1067, 3];

/// Returns three members whose leader uses GSO.
fn gso_group(fabric: &Fabric, backend: Backend, has_keys: bool) -> Vec<Endpoint> {
    (0..3).for_each(|host| fabric.pin_neighbours(host).unwrap());
    let mut endpoints = group(fabric, 3, |c| (c.backend, c.keys) = (backend, has_keys.then(keys)));
    endpoints[0].set_gso(true);
    endpoints
}

/// Commits payloads of these lengths, and returns the number of packets that member 1 received.
fn commit_and_count_packets(fabric: &Fabric, endpoints: &mut [Endpoint], lengths: &[usize]) -> usize {
    let capture = Capture::new(fabric.host(1).netns(), fabric.host(1).interface(), Tap::Wire);
    commit_in_one_flush(endpoints, lengths);
    capture.frames().iter().filter(|frame| frame.datagram(members(fabric, 3)[1]).is_some()).count()
}

#[test]
fn batch_arrives_as_one_packet() {
    require!(root);
    for (family, backend, has_keys) in [
        (Family::V4, Backend::Ebpf, false),
        (Family::V6, Backend::Ebpf, true),
        (Family::V4, Backend::Udp(UdpSend::Mmsg), true),
    ] {
        let fabric = fabric(3, family);
        let mut endpoints = gso_group(&fabric, backend, has_keys);
        assert_eq!(commit_and_count_packets(&fabric, &mut endpoints, &LENGTHS), 1);
        assert_eq!(commit_and_count_packets(&fabric, &mut endpoints, &[300; GSO_SEGMENTS_MAX + 2]), 2);
        assert_eq!(
            commit_and_count_packets(&fabric, &mut endpoints, &[1000, 500, 1000]),
            2,
            "the padding would be too large"
        );
        endpoints[0].set_gso(false);
        assert_eq!(commit_and_count_packets(&fabric, &mut endpoints, &[300; 3]), 3);

        let (leader, follower) = (endpoints[0].stats().unwrap(), endpoints[1].stats().unwrap());
        // `carriers` counts the datagrams sent to the egress program for cloning, and `carried` the clones requested.
        assert_eq!((leader.carriers_lost, leader.kernel(Verdict::Carrier)), (0, leader.carriers));
        assert_eq!(leader.kernel(Verdict::CloneSent), leader.carried);
        assert_eq!(follower.logged_by_user == 0, backend == Backend::Ebpf, "{follower:?}");
    }
}

#[test]
fn large_batches_share_an_ack_that_answers_a_separate_packet() {
    require!(root);
    let fabric = fabric(3, Family::V4);
    let mut endpoints = gso_group(&fabric, Backend::Ebpf, true);
    // The packets hold 16, 16, 15, 1, 15 and 1 Prepares.
    assert_eq!(commit_and_count_packets(&fabric, &mut endpoints, &[1300; 4 * GSO_SEGMENTS_MAX]), 6);
    let verdicts = [Verdict::DropLogged, Verdict::TxAck];
    assert_eq!(verdicts.map(|verdict| kernel_count(&endpoints[1], verdict)), [62, 2]);
}

#[test]
fn segmented_batch_is_logged_by_kernel() {
    require!(root);
    for (family, has_keys) in [(Family::V4, true), (Family::V6, false)] {
        let fabric = fabric(3, family);
        fabric.disable_gso(0).unwrap();
        // The programs then receive complete checksums, and verify them.
        (1..3).for_each(|host| fabric.set_port_tx_checksum_offload(host, false).unwrap());
        let mut endpoints = gso_group(&fabric, Backend::Ebpf, has_keys);
        assert_eq!(commit_and_count_packets(&fabric, &mut endpoints, &LENGTHS[..4]), 4);
        commit_in_one_flush(&mut endpoints, &LENGTHS);
        assert_eq!(endpoints[2].stats().unwrap().logged_by_user, 0);
    }
}

/// Without TX checksum offload a GSO batch is not CHECKSUM_PARTIAL, yet its checksum field holds the pseudo-header sum.
#[test]
fn gso_batches_have_valid_checksums_with_and_without_tx_offload() {
    require!(root);
    for (family, has_keys) in
        [(Family::V4, false), (Family::V4, true), (Family::V6, false), (Family::V6, true)]
    {
        let fabric = fabric(3, family);
        (0..3).for_each(|host| fabric.pin_neighbours(host).unwrap());
        // The switch completes partial checksums, as a NIC would.
        (1..3).for_each(|host| fabric.set_port_tx_checksum_offload(host, false).unwrap());
        let mut endpoints = group(&fabric, 3, |c| {
            (c.backend, c.keys) = (Backend::Ebpf, has_keys.then(keys));
            // Use a different port for one member, because the port affects the full checksum but not the pseudo-header sum.
            c.members[2].set_port(7123);
        });
        endpoints[0].set_gso(true);
        for offload in [false, true] {
            fabric.set_tx_checksum_offload(0, offload).unwrap();
            let copies = endpoints[0].stats().unwrap().carried;
            // Repeat until the egress program has cloned a batch. The leader occasionally sends a broadcast
            // by unicast instead, to detect firewall rules that the clones would bypass.
            while endpoints[0].stats().unwrap().carried < copies + 2 * LENGTHS.len() as u64 {
                commit_in_one_flush(&mut endpoints, &LENGTHS);
                assert!(endpoints[1].last_op().0 < 200, "the broadcast program is not used");
            }
            commit_in_one_flush(&mut endpoints, &[64]);
        }
        for follower in &endpoints[1..] {
            assert_eq!(kernel_count(follower, Verdict::DropChecksum), 0, "{family:?}, keys: {has_keys}");
        }
    }
}

#[test]
fn generic_xdp_passes_batches_to_user_space() {
    require!(root);
    let fabric = fabric(3, Family::V4);
    (0..3).for_each(|host| fabric.pin_neighbours(host).unwrap());
    let mut endpoints = group(&fabric, 3, |c| (c.backend, c.hook) = (Backend::Ebpf, Hook::XdpGeneric));
    assert!(!endpoints[1].supports_gso());
    endpoints[0].set_gso(true);
    commit_in_one_flush(&mut endpoints, &LENGTHS);
    assert_eq!(endpoints[1].stats().unwrap().logged_by_user, LENGTHS.len() as u64);
}

#[test]
fn batches_for_different_targets_are_not_merged() {
    require!(root);
    let fabric = fabric(4, Family::V4);
    let (mut leader, receivers) = resolved_leader(&fabric, 4);
    leader.set_gso(true);
    for (op, mask) in (1..).zip([0b0110, 0b0110, 0b1100, 0b1100]) {
        let round = Round { targets: ReplicaSet::from_mask(mask), ..round(4, op, 0, 1) };
        leader.elec_broadcast(&round, &[op as u8]).unwrap();
    }
    leader.flush().unwrap();
    let received: Vec<Vec<u8>> = receivers.iter().map(|receiver| payloads(receiver).concat()).collect();
    assert_eq!(received, [&[1, 2][..], &[1, 2, 3, 4], &[3, 4]]);
}

#[test]
fn dropped_batch_marks_all_its_rounds_missed() {
    require!(root, tcx);
    let fabric = fabric(4, Family::V4);
    let (mut leader, _receivers) = resolved_leader(&fabric, 4);
    let _filter =
        ForeignProgram::attach_drop(fabric.host(0).netns(), ForeignHook::TcxEgress, members(&fabric, 4)[2]);
    leader.set_gso(true);
    (1..=3).for_each(|op| leader.elec_broadcast(&round(4, op, 0, 1), b"op").unwrap());
    leader.flush().unwrap();
    let missed = [3, 2, 1, 3].map(|op| leader.take_missed(OpNumber(op)).mask());
    assert_eq!(missed, [0b100, 0b100, 0b100, 0]);
}

/// A mock leader, and a follower with keys and 16 log slots.
struct Pair {
    leader: MockPeer,
    follower: Endpoint,
    fabric: Fabric,
}

impl Pair {
    fn new() -> Self {
        let fabric = fabric(2, Family::V4);
        (0..2).for_each(|host| fabric.pin_neighbours(host).unwrap());
        let mut follower =
            open(&fabric, 2, 1, &|c| (c.backend, c.keys, c.log_slots) = (Backend::Ebpf, Some(keys()), 16));
        follower.gate().follow(View(0), ReplicaId(0), OpNumber(9)).unwrap();
        Self { leader: MockPeer::new(&fabric, 0).with_keys(&keys()), follower, fabric }
    }

    /// Builds a batch's segments. Two-digit ops have payloads of equal length.
    fn segments(&self, ops: RangeInclusive<u64>) -> Vec<Vec<u8>> {
        let segment = |op| {
            let mut datagram = self.leader.datagram(&Prepare::op(op));
            datagram[offset_of!(Header, flags)] = if op < *ops.end() { FLAG_ACK_LATER } else { 0 };
            keys().seal(&mut datagram);
            datagram
        };
        ops.clone().map(segment).collect()
    }

    fn send(&self, segments: &[Vec<u8>]) {
        set_option(&self.leader.socket, libc::SOL_UDP, libc::UDP_SEGMENT, segments[0].len() as i32);
        self.leader.socket.send_to(&segments.concat(), members(&self.fabric, 2)[1]).unwrap();
    }

    /// Polls until op `last` is logged, and checks that each op is logged once.
    fn await_log(&mut self, last: u64) -> Recorder {
        let (first, mut seen) = (self.follower.last_op().0 + 1, Recorder::default());
        seen.poll_until(&mut self.follower, "the log", |seen| {
            seen.log.last().is_some_and(|entry| entry.last >= last)
        });
        let log: Vec<_> = seen.log.iter().map(|entry| (entry.first, entry.payload.clone())).collect();
        assert_eq!(log, (first..=last).map(|op| (op, payload_of(op))).collect::<Vec<_>>());
        seen
    }
}

#[test]
fn only_complete_batch_is_acknowledged() {
    require!(root);
    let mut pair = Pair::new();
    for ops in [10..=12, 10..=12, 11..=14] {
        pair.send(&pair.segments(ops.clone()));
        assert_eq!(pair.leader.acks_up_to(*ops.end()), [*ops.end()]);
    }
    pair.await_log(14);

    let mut segments = pair.segments(15..=18);
    *segments[1].last_mut().unwrap() ^= 1;
    pair.send(&segments);
    pair.await_log(15);
    assert!(pair.leader.acks_so_far().iter().all(|op| *op <= 15));
    let verdicts = [Verdict::DropTag, Verdict::PassGap, Verdict::PassFraming];
    assert_eq!(verdicts.map(|verdict| kernel_count(&pair.follower, verdict)), [1, 2, 2]);
}

#[test]
fn unsupported_batch_goes_to_user_space() {
    require!(root);
    let mut pair = Pair::new();
    // The log fills up in the middle of the second batch.
    pair.send(&pair.segments(10..=21));
    pair.send(&pair.segments(22..=29));
    pair.await_log(29);
    let verdicts = [Verdict::PassLogFull, Verdict::PassFraming];
    assert_eq!(verdicts.map(|verdict| kernel_count(&pair.follower, verdict)), [4, 4]);

    // A batch with too many segments, and one that contains a message.
    pair.send(&pair.segments(30..=30 + GSO_SEGMENTS_MAX as u64));
    pair.await_log(46);
    let mut segments = pair.segments(47..=49);
    segments.insert(1, pair.leader.message_datagram(&payload_of(99)));
    pair.send(&segments);
    assert_eq!(pair.await_log(49).messages, [payload_of(99)]);
    pair.leader.acks_up_to(49);

    // A batch in which every segment requests an ack.
    pair.send(&[pair.segments(50..=50), pair.segments(51..=51)].concat());
    pair.await_log(51);
    assert_eq!(pair.follower.stats().unwrap().kernel(Verdict::PassFraming), 4 + 1 + 4 + 2);
}
