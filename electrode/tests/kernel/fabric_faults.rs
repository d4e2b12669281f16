//! Tests of the fabric's fault injection.

use std::net::UdpSocket;
use std::time::Duration;

use crate::common::group::PORT;
use crate::common::hosts::{DEADLINE, fabric, wait_until};
use crate::common::mock_peer::socket;
use electrode::fabric::{Fabric, FabricError, Family, LinkFaults};

/// Returns a fabric with static neighbour entries, and a socket on each host.
fn setup(hosts: usize, family: Family) -> (Fabric, Vec<UdpSocket>) {
    let fabric = fabric(hosts, family);
    let open = |i: usize| {
        fabric.pin_neighbours(i).unwrap();
        let socket = socket(fabric.host(i), PORT);
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        socket
    };
    let sockets = (0..hosts).map(open).collect();
    (fabric, sockets)
}

fn send(fabric: &Fabric, sockets: &[UdpSocket], from: usize, to: usize, number: u32) {
    // Use a nearly full-sized frame, so that truncation would be detected.
    let payload: Vec<u8> = number.to_be_bytes().into_iter().cycle().take(1400).collect();
    sockets[from].send_to(&payload, (fabric.host(to).addr(), PORT)).unwrap();
}

fn receive(socket: &UdpSocket) -> u32 {
    let mut buffer = [0; 2048];
    let length = socket.recv(&mut buffer).expect("a packet before the deadline");
    let number: [u8; 4] = buffer[..4].try_into().unwrap();
    assert!(length == 1400 && buffer[..length].chunks(4).all(|chunk| chunk == number), "corrupt payload");
    u32::from_be_bytes(number)
}

/// Returns the numbers that arrive before the marker `last`.
fn receive_until(socket: &UdpSocket, last: u32) -> Vec<u32> {
    std::iter::from_fn(|| Some(receive(socket)).filter(|number| *number != last)).collect()
}

#[test]
fn cut_drops_one_direction() {
    require!(root);
    let (fabric, sockets) = setup(3, Family::V4);
    let faults = fabric.faults().unwrap();
    faults.cut(0, 1).unwrap();
    for number in 1..=10 {
        send(&fabric, &sockets, 0, 1, number);
        send(&fabric, &sockets, 0, 2, number);
        send(&fabric, &sockets, 1, 0, number);
        assert_eq!((receive(&sockets[2]), receive(&sockets[0])), (number, number));
    }
    faults.heal().unwrap();
    send(&fabric, &sockets, 0, 1, 99);
    assert_eq!(receive(&sockets[1]), 99);
    let counts = faults.counts().unwrap();
    assert_eq!((counts.cut, counts.lost, counts.duplicated, counts.delayed), (10, 0, 0, 0));
    assert!(counts.passed >= 21, "{counts:?}");
}

#[test]
fn losses_match_counter() {
    require!(root);
    let (fabric, sockets) = setup(2, Family::V4);
    let faults = fabric.faults().unwrap();
    let mut arrived = 0;
    // Send in bursts that fit in the socket's buffer.
    for burst in 0..40 {
        faults.set(0, 1, &LinkFaults { loss: 0.3, ..LinkFaults::default() }).unwrap();
        (0..25).for_each(|number| send(&fabric, &sockets, 0, 1, burst * 25 + number));
        faults.heal().unwrap();
        send(&fabric, &sockets, 0, 1, 9999);
        arrived += receive_until(&sockets[1], 9999).len();
    }
    let lost = faults.counts().unwrap().lost as usize;
    assert_eq!(arrived + lost, 1000);
    // This range spans ten standard deviations on each side.
    assert!((150..450).contains(&lost), "{lost} of 1000");
}

fn check_duplication(family: Family) {
    let (fabric, sockets) = setup(2, family);
    let faults = fabric.faults().unwrap();
    faults.set(0, 1, &LinkFaults { duplication: 1.0, ..LinkFaults::default() }).unwrap();
    for number in 0..20 {
        send(&fabric, &sockets, 0, 1, number);
        assert_eq!([receive(&sockets[1]), receive(&sockets[1])], [number, number]);
    }
    faults.heal().unwrap();
    send(&fabric, &sockets, 0, 1, 99);
    assert_eq!(receive(&sockets[1]), 99, "no third copy arrives");
    assert!(faults.counts().unwrap().duplicated >= 20);
}

#[test]
fn duplicates_are_identical_over_ipv4_and_ipv6() {
    require!(root);
    check_duplication(Family::V4);
    check_duplication(Family::V6);
}

fn delay_reorders(family: Family) {
    let (fabric, sockets) = setup(3, family);
    let faults = fabric.faults().unwrap();
    faults.set_delay(Duration::ZERO..=Duration::from_millis(20));
    for link in
        [LinkFaults { delay: 1.0, ..LinkFaults::default() }, LinkFaults { delay: 0.5, ..Default::default() }]
    {
        faults.set(0, 1, &link).unwrap();
        let before = faults.counts().unwrap();
        (0..60).for_each(|number| send(&fabric, &sockets, 0, 1, number));
        let mut arrived: Vec<u32> = (0..60).map(|_| receive(&sockets[1])).collect();
        assert!(!arrived.is_sorted(), "{arrived:?}");
        arrived.sort();
        assert!(arrived.iter().copied().eq(0..60), "{arrived:?}");
        let counts = faults.counts().unwrap();
        let delayed = counts.delayed - before.delayed;
        assert!(if link.delay == 1.0 { delayed >= 60 } else { (10..50).contains(&delayed) }, "{delayed}");
        // No other host receives the delayed frames.
        assert_eq!(counts.released, counts.delayed);
        send(&fabric, &sockets, 0, 2, 7);
        assert_eq!(receive(&sockets[2]), 7);
    }
}

#[test]
fn delay_reorders_over_ipv4_and_ipv6() {
    require!(root);
    delay_reorders(Family::V4);
    delay_reorders(Family::V6);
}

#[test]
fn combined_faults_match_counters() {
    require!(root);
    let (fabric, sockets) = setup(2, Family::V4);
    let faults = fabric.faults().unwrap();
    faults.set_delay(Duration::ZERO..=Duration::from_millis(2));
    faults.set(0, 1, &LinkFaults { loss: 0.2, duplication: 0.2, delay: 0.3, cut: false }).unwrap();
    // Send in bursts that fit in the socket's buffer.
    for _ in 0..5 {
        let before = faults.counts().unwrap();
        (0..20).for_each(|number| send(&fabric, &sockets, 0, 1, number));
        let counts = faults.counts().unwrap();
        for _ in 0..20 + (counts.duplicated - before.duplicated) - (counts.lost - before.lost) {
            receive(&sockets[1]);
        }
    }
    // No further frame arrives.
    faults.heal().unwrap();
    wait_until("all delayed frames are released", || {
        let counts = faults.counts().unwrap();
        counts.released >= counts.delayed
    });
    send(&fabric, &sockets, 0, 1, 99);
    assert_eq!(receive(&sockets[1]), 99);
}

#[test]
fn faults_end_with_their_handle() {
    require!(root);
    let (fabric, sockets) = setup(2, Family::V4);
    let faults = fabric.faults().unwrap();
    faults.cut(0, 1).unwrap();
    drop(faults);
    send(&fabric, &sockets, 0, 1, 5);
    assert_eq!(receive(&sockets[1]), 5);
}

#[test]
fn invalid_faults_are_rejected() {
    require!(root);
    let (fabric, _sockets) = setup(2, Family::V4);
    let faults = fabric.faults().unwrap();
    for (result, word) in [
        (faults.set(0, 2, &LinkFaults::default()), "no host 2"),
        (faults.set(0, 1, &LinkFaults { loss: 1.5, ..LinkFaults::default() }), "1.5"),
        (faults.set(0, 1, &LinkFaults { delay: f64::NAN, ..LinkFaults::default() }), "NaN"),
    ] {
        let error = result.unwrap_err();
        assert!(matches!(error, FabricError::Config(_)) && error.to_string().contains(word), "{error}");
    }
}
