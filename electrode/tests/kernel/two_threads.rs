//! With a TX thread, every member receives the same packets in the same order as without one.

use std::time::Instant;

use crate::common::group::{PORT, commit_in_one_flush, group, keys};
use crate::common::hosts::{DEADLINE, fabric};
use electrode::Verdict;
use electrode::config::{Backend, UdpSend};
use electrode::fabric::Family;

#[test]
fn both_threads_send_and_nothing_is_lost_or_doubled() {
    require!(root);
    for (members, backend, has_keys, gso) in [
        (3, Backend::Ebpf, false, false),
        (4, Backend::Ebpf, true, true),
        (5, Backend::Udp(UdpSend::Mmsg), true, true),
    ] {
        let fabric = fabric(members, Family::V4);
        (0..members).for_each(|host| fabric.pin_neighbours(host).unwrap());
        let mut endpoints = group(&fabric, members, |c| (c.backend, c.keys) = (backend, has_keys.then(keys)));
        endpoints[0].send_on_two_threads(true).unwrap();
        endpoints[0].set_gso(gso);
        // The scheduler decides which thread sends, so repeat until the TX thread has sent 1000 datagrams (`sent_beside`).
        let started = Instant::now();
        while endpoints[0].stats().unwrap().socket.sent_beside < 1000 {
            assert!(started.elapsed() < DEADLINE, "{:?}", endpoints[0].stats());
            commit_in_one_flush(&mut endpoints, &[900, 1000, 950, 20].repeat(8));
        }

        let leader = endpoints[0].stats().unwrap();
        // `carriers` counts the datagrams sent to the egress program for cloning, and `carried` the clones requested.
        assert_eq!((leader.carriers_lost, leader.kernel(Verdict::Carrier)), (0, leader.carriers));
        assert_eq!(leader.kernel(Verdict::CloneSent), leader.carried);
        for follower in &endpoints[1..] {
            let stats = follower.stats().unwrap();
            let by_program = stats.kernel(Verdict::DropLogged) + stats.kernel(Verdict::TxAck);
            // Each Prepare was received exactly once: by the program, with an ack or without (`DropLogged`),
            // or by user space (`heard`).
            assert_eq!(by_program + stats.heard.prepares, follower.last_op().0, "{stats:?}");
            assert_eq!(stats.kernel(Verdict::TxAckRepeated) + stats.kernel(Verdict::PassGap), 0);
        }
        // Closing must also release the TX thread's copy of the socket.
        drop(endpoints);
        crate::common::mock_peer::socket(fabric.host(0), PORT);
    }
}
