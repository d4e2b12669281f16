//! Prepares that leave as one packet (F12): cut apart by a device, or taken apart by the follower's program.

use std::mem::offset_of;
use std::ops::RangeInclusive;

use crate::common::actor::{Actor, Prepare, payload_of};
use crate::common::broadcaster::{
    count, everybody_but_me, leader, payloads, receivers, resolve, skip_greeting,
};
use crate::common::capture::{Capture, Tap};
use crate::common::foreign::{Foreign, Place};
use crate::common::group::{Seen, commit_together, group, keys, members, open, round};
use crate::common::hosts::fabric;
use crate::common::raw::set_option;
use crate::common::{has_tcx, privileged};
use electrode::abi::{FLAG_ACK_LATER, Header, TRAIN_MAX, Verdict};
use electrode::config::{Backend, Hook, UdpSend};
use electrode::fabric::{Fabric, Family};
use electrode::types::{OpNumber, ReplicaId, ReplicaSet, View};
use electrode::{Endpoint, Round};

/// Neither the first nor the last is the longest.
const LENGTHS: [usize; 5] = [1100, 1301, 1300, 1067, 3];

/// Three members, of which the first sends trains.
fn three(fabric: &Fabric, backend: Backend, has_keys: bool) -> Vec<Endpoint> {
    (0..3).for_each(|host| fabric.pin_neighbours(host).unwrap());
    let mut endpoints = group(fabric, 3, |c| (c.backend, c.keys) = (backend, has_keys.then(keys)));
    endpoints[0].send_trains(true);
    endpoints
}

/// How many packets with Prepares arrive at member 1 for payloads of these lengths.
fn packets(fabric: &Fabric, endpoints: &mut [Endpoint], lengths: &[usize]) -> usize {
    let capture = Capture::new(fabric.host(1).netns(), fabric.host(1).interface(), Tap::Wire);
    commit_together(endpoints, lengths);
    capture.frames().iter().filter(|frame| frame.datagram(members(fabric, 3)[1]).is_some()).count()
}

#[test]
fn a_train_is_one_packet_and_all_its_prepares() {
    if !privileged("a_train_is_one_packet_and_all_its_prepares") {
        return;
    }
    for (family, backend, has_keys) in [
        (Family::V4, Backend::Ebpf, false),
        (Family::V6, Backend::Ebpf, true),
        (Family::V4, Backend::Udp(UdpSend::Mmsg), true),
    ] {
        let fabric = fabric(3, family);
        let mut endpoints = three(&fabric, backend, has_keys);
        assert_eq!(packets(&fabric, &mut endpoints, &LENGTHS), 1);
        assert_eq!(packets(&fabric, &mut endpoints, &[300; TRAIN_MAX + 2]), 2);
        assert_eq!(packets(&fabric, &mut endpoints, &[1000, 500, 1000]), 2, "too much would be filled up");
        endpoints[0].send_trains(false);
        assert_eq!(packets(&fabric, &mut endpoints, &[300; 3]), 3);

        let (leader, follower) = (endpoints[0].stats().unwrap(), endpoints[1].stats().unwrap());
        assert_eq!((leader.carriers_lost, leader.kernel(Verdict::Carrier)), (0, leader.carriers));
        assert_eq!(leader.kernel(Verdict::CloneSent), leader.carried);
        assert_eq!(follower.logged_by_user == 0, backend == Backend::Ebpf, "{follower:?}");
    }
}

#[test]
fn behind_a_device_that_cuts_it_each_prepare_is_a_packet() {
    if !privileged("behind_a_device_that_cuts_it_each_prepare_is_a_packet") {
        return;
    }
    for (family, has_keys) in [(Family::V4, true), (Family::V6, false)] {
        let fabric = fabric(3, family);
        fabric.cut_apart(0).unwrap();
        // So the programs get whole checksums, and sum for themselves.
        (1..3).for_each(|host| fabric.set_port_tx_checksum_offload(host, false).unwrap());
        let mut endpoints = three(&fabric, Backend::Ebpf, has_keys);
        assert_eq!(packets(&fabric, &mut endpoints, &LENGTHS[..4]), 4);
        commit_together(&mut endpoints, &LENGTHS);
        assert_eq!(endpoints[2].stats().unwrap().logged_by_user, 0);
    }
}

/// Without TX checksum offload a GSO batch is not CHECKSUM_PARTIAL, yet its checksum field holds the pseudo-header sum.
#[test]
fn gso_batches_have_valid_checksums_with_and_without_tx_offload() {
    if !privileged("gso_batches_have_valid_checksums_with_and_without_tx_offload") {
        return;
    }
    for (family, has_keys) in
        [(Family::V4, false), (Family::V4, true), (Family::V6, false), (Family::V6, true)]
    {
        let fabric = fabric(3, family);
        (0..3).for_each(|host| fabric.pin_neighbours(host).unwrap());
        // The switch completes partial checksums, as a NIC would.
        (1..3).for_each(|host| fabric.set_port_tx_checksum_offload(host, false).unwrap());
        let mut endpoints = group(&fabric, 3, |c| {
            (c.backend, c.keys) = (Backend::Ebpf, has_keys.then(keys));
            // The port is in the full checksum but not in the pseudo-header.
            c.members[2].set_port(7123);
        });
        endpoints[0].send_trains(true);
        for offload in [false, true] {
            fabric.set_tx_checksum_offload(0, offload).unwrap();
            let carried = endpoints[0].stats().unwrap().carried;
            // Now and then a broadcast leaves as unicast packets, to detect output filters.
            while endpoints[0].stats().unwrap().carried < carried + 2 * LENGTHS.len() as u64 {
                commit_together(&mut endpoints, &LENGTHS);
                assert!(endpoints[1].held().0 < 200, "the broadcast program is not used");
            }
            commit_together(&mut endpoints, &[64]);
        }
        for follower in &endpoints[1..] {
            assert_eq!(count(follower, Verdict::DropChecksum), 0, "{family:?}, keys: {has_keys}");
        }
    }
}

#[test]
fn generic_xdp_leaves_a_train_to_the_process_and_says_so() {
    if !privileged("generic_xdp_leaves_a_train_to_the_process_and_says_so") {
        return;
    }
    let fabric = fabric(3, Family::V4);
    (0..3).for_each(|host| fabric.pin_neighbours(host).unwrap());
    let mut endpoints = group(&fabric, 3, |c| (c.backend, c.hook) = (Backend::Ebpf, Hook::XdpGeneric));
    assert!(!endpoints[1].takes_trains());
    endpoints[0].send_trains(true);
    commit_together(&mut endpoints, &LENGTHS);
    assert_eq!(endpoints[1].stats().unwrap().logged_by_user, LENGTHS.len() as u64);
}

#[test]
fn trains_for_different_members_stay_apart() {
    if !privileged("trains_for_different_members_stay_apart") {
        return;
    }
    let fabric = fabric(4, Family::V4);
    let (mut leader, receivers) = (leader(&fabric, 4), receivers(&fabric, 4));
    resolve(&mut leader, everybody_but_me(4));
    skip_greeting(&receivers);
    leader.send_trains(true);
    for (op, mask) in (1..).zip([0b0110, 0b0110, 0b1100, 0b1100]) {
        let round = Round { targets: ReplicaSet::from_mask(mask), ..round(4, op, 0, 1) };
        leader.elec_broadcast(&round, &[op as u8]).unwrap();
    }
    leader.flush().unwrap();
    let got: Vec<Vec<u8>> = receivers.iter().map(|receiver| payloads(receiver).concat()).collect();
    assert_eq!(got, [&[1, 2][..], &[1, 2, 3, 4], &[3, 4]]);
}

#[test]
fn who_misses_a_train_has_missed_all_its_rounds() {
    let name = "who_misses_a_train_has_missed_all_its_rounds";
    if !privileged(name) || !has_tcx(name) {
        return;
    }
    let fabric = fabric(4, Family::V4);
    let (mut leader, _receivers) = (leader(&fabric, 4), receivers(&fabric, 4));
    resolve(&mut leader, everybody_but_me(4));
    let _filter = Foreign::dropping(fabric.host(0).netns(), Place::TcxEgress, members(&fabric, 4)[2]);
    leader.send_trains(true);
    (1..=3).for_each(|op| leader.elec_broadcast(&round(4, op, 0, 1), b"op").unwrap());
    leader.flush().unwrap();
    let missed = [3, 2, 1, 3].map(|op| leader.take_missed(OpNumber(op)).mask());
    assert_eq!(missed, [0b100, 0b100, 0b100, 0]);
}

/// A follower with keys and 16 slots, and somebody who plays its leader.
struct Played {
    leader: Actor,
    follower: Endpoint,
    fabric: Fabric,
}

impl Played {
    fn new() -> Self {
        let fabric = fabric(2, Family::V4);
        (0..2).for_each(|host| fabric.pin_neighbours(host).unwrap());
        let mut follower =
            open(&fabric, 2, 1, &|c| (c.backend, c.keys, c.log_slots) = (Backend::Ebpf, Some(keys()), 16));
        follower.gate().follow(View(0), ReplicaId(0), OpNumber(9)).unwrap();
        Self { leader: Actor::new(&fabric, 0).with_keys(&keys()), follower, fabric }
    }

    /// Ops of two digits have payloads of one length.
    fn cars(&self, ops: RangeInclusive<u64>) -> Vec<Vec<u8>> {
        let car = |op| {
            let mut datagram = self.leader.datagram(&Prepare::op(op));
            datagram[offset_of!(Header, flags)] = if op < *ops.end() { FLAG_ACK_LATER } else { 0 };
            keys().seal(&mut datagram);
            datagram
        };
        ops.clone().map(car).collect()
    }

    fn send(&self, cars: &[Vec<u8>]) {
        set_option(&self.leader.socket, libc::SOL_UDP, libc::UDP_SEGMENT, cars[0].len() as i32);
        self.leader.socket.send_to(&cars.concat(), members(&self.fabric, 2)[1]).unwrap();
    }

    /// What it is handed up to `last`, which is each op once.
    fn takes(&mut self, last: u64) -> Seen {
        let (first, mut seen) = (self.follower.held().0 + 1, Seen::default());
        seen.until(&mut self.follower, "the log", |seen| {
            seen.log.last().is_some_and(|entry| entry.last >= last)
        });
        let log: Vec<_> = seen.log.iter().map(|entry| (entry.first, entry.payload.clone())).collect();
        assert_eq!(log, (first..=last).map(|op| (op, payload_of(op))).collect::<Vec<_>>());
        seen
    }
}

#[test]
fn only_the_last_is_acknowledged_and_only_if_all_before_it_are_held() {
    if !privileged("only_the_last_is_acknowledged_and_only_if_all_before_it_are_held") {
        return;
    }
    let mut played = Played::new();
    for ops in [10..=12, 10..=12, 11..=14] {
        played.send(&played.cars(ops.clone()));
        assert_eq!(played.leader.acks_up_to(*ops.end()), [*ops.end()]);
    }
    played.takes(14);

    let mut cars = played.cars(15..=18);
    *cars[1].last_mut().unwrap() ^= 1;
    played.send(&cars);
    played.takes(15);
    assert!(played.leader.acks_so_far().iter().all(|op| *op <= 15));
    let verdicts = [Verdict::DropTag, Verdict::PassGap, Verdict::PassFraming];
    assert_eq!(verdicts.map(|verdict| count(&played.follower, verdict)), [1, 2, 2]);
}

#[test]
fn what_the_program_cannot_take_comes_to_the_process_with_all_the_rest() {
    if !privileged("what_the_program_cannot_take_comes_to_the_process_with_all_the_rest") {
        return;
    }
    let mut played = Played::new();
    // The log is full in the middle of the second.
    played.send(&played.cars(10..=21));
    played.send(&played.cars(22..=29));
    played.takes(29);
    let verdicts = [Verdict::PassLogFull, Verdict::PassFraming];
    assert_eq!(verdicts.map(|verdict| count(&played.follower, verdict)), [4, 4]);

    // Too many, and one that is no Prepare.
    played.send(&played.cars(30..=30 + TRAIN_MAX as u64));
    played.takes(46);
    let mut cars = played.cars(47..=49);
    cars.insert(1, played.leader.message_datagram(&payload_of(99)));
    played.send(&cars);
    assert_eq!(played.takes(49).messages, [payload_of(99)]);
    played.leader.acks_up_to(49);

    // Each of them wants an ack.
    played.send(&[played.cars(50..=50), played.cars(51..=51)].concat());
    played.takes(51);
    assert_eq!(played.follower.stats().unwrap().kernel(Verdict::PassFraming), 4 + 1 + 4 + 2);
}
