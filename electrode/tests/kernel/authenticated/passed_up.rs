//! Tests that user space authenticates the packets that the eBPF programs pass to it unchecked.

use std::time::Instant;

use super::target::{N, RX_PATHS, RxPath, keyed_peer};
use crate::common::attacker::{Attacker, forgeries, keys, with_other_slot};
use crate::common::group::{Recorder, open_follower, user_space_count};
use crate::common::hosts::{DEADLINE, fabric, wait_until};
use crate::common::mock_peer::Prepare;

use electrode::Verdict;
use electrode::fabric::Family;

/// The reason why the ingress program passes packets to user space.
#[derive(Copy, Clone, Debug)]
enum Bypass {
    /// The fast-ack offload is disabled.
    OffloadOff,
    /// The frames have the broadcast MAC address.
    Broadcast,
}

fn check_forgeries_are_rejected(family: Family, path: RxPath, bypass: Bypass) {
    let fabric = fabric(N + 1, family);
    let _stubs = path.attach_xdp_stubs(&fabric);
    let (leader, attacker) = (keyed_peer(&fabric, 0), Attacker::new(&fabric, N));
    let mut follower = open_follower(&fabric, N, &|c| {
        path.configure(c, &keys(2));
        c.offloads.fast_ack = matches!(bypass, Bypass::Broadcast);
    });
    let send = |datagrams: &[Vec<u8>]| {
        let mut frames: Vec<_> = datagrams.iter().map(|d| attacker.spoof(0, 1, d)).collect();
        if matches!(bypass, Bypass::Broadcast) {
            frames.iter_mut().for_each(|frame| frame[..6].fill(0xff));
        }
        attacker.send(&frames);
    };
    let pass_verdict = match bypass {
        Bypass::OffloadOff => Verdict::PassOffloadOff,
        Bypass::Broadcast => Verdict::PassHardwareAddress,
    };

    let context = format!("{family:?}, {path:?}, {bypass:?}");
    let mut seen = Recorder::default();
    let (next, commit) = (leader.datagram(&Prepare::op(1)), leader.commit_datagram(1, 1));
    let last_heartbeat = follower.last_leader_ns();
    let mut expected = [0, 0];
    for genuine in [&next, &commit] {
        let forged = forgeries(genuine);
        expected = [expected[0] + forged.len() as u64, expected[1] + 1];
        send(&[forged, vec![with_other_slot(genuine)]].concat());
        let started = Instant::now();
        while [Verdict::DropTag, Verdict::DropKey].map(|v| user_space_count(&follower, v)) != expected {
            assert!(started.elapsed() < DEADLINE, "{context}: {:?}", follower.stats());
            seen.poll(&mut follower);
            std::thread::yield_now();
        }
        assert_eq!((seen.log.len(), seen.commit, follower.last_op().0), (0, 0, 0), "{context}");
        assert_eq!(follower.last_leader_ns(), last_heartbeat, "{context}: counted as a heartbeat");
    }
    send(&[next]);
    seen.poll_until(&mut follower, &context, |s| s.log.len() == 1);
    wait_until(&context, || follower.stats().unwrap().kernel(pass_verdict) > 0);
    assert_eq!(follower.stats().unwrap().logged_by_kernel, 0, "{context}");
}

#[test]
fn user_space_rejects_forgeries_that_bypass_the_program() {
    require!(root);
    for family in [Family::V4, Family::V6] {
        for path in RX_PATHS.into_iter().filter(|path| *path != RxPath::UserSpace) {
            check_forgeries_are_rejected(family, path, Bypass::OffloadOff);
            check_forgeries_are_rejected(family, path, Bypass::Broadcast);
        }
    }
}
