//! A leader that sends on two threads: every member gets what it would get of one, in that order.

use std::time::Instant;

use crate::common::group::{PORT, commit_together, group, keys};
use crate::common::hosts::{DEADLINE, fabric};
use crate::common::privileged;
use electrode::abi::Verdict;
use electrode::config::{Backend, UdpSend};
use electrode::fabric::Family;

#[test]
fn both_threads_send_and_nothing_is_lost_or_doubled() {
    if !privileged("both_threads_send_and_nothing_is_lost_or_doubled") {
        return;
    }
    for (members, backend, has_keys, trains) in [
        (3, Backend::Ebpf, false, false),
        (4, Backend::Ebpf, true, true),
        (5, Backend::Udp(UdpSend::Mmsg), true, true),
    ] {
        let fabric = fabric(members, Family::V4);
        (0..members).for_each(|host| fabric.pin_neighbours(host).unwrap());
        let mut endpoints = group(&fabric, members, |c| (c.backend, c.keys) = (backend, has_keys.then(keys)));
        endpoints[0].send_on_two_threads(true).unwrap();
        endpoints[0].send_trains(trains);
        // Which thread comes first is the scheduler's choice.
        let since = Instant::now();
        while endpoints[0].stats().unwrap().socket.sent_beside < 1000 {
            assert!(since.elapsed() < DEADLINE, "{:?}", endpoints[0].stats());
            commit_together(&mut endpoints, &[900, 1000, 950, 20].repeat(8));
        }

        let leader = endpoints[0].stats().unwrap();
        assert_eq!((leader.carriers_lost, leader.kernel(Verdict::Carrier)), (0, leader.carriers));
        assert_eq!(leader.kernel(Verdict::CloneSent), leader.carried);
        for follower in &endpoints[1..] {
            let stats = follower.stats().unwrap();
            let by_program = stats.kernel(Verdict::DropLogged) + stats.kernel(Verdict::TxAck);
            assert_eq!(by_program + stats.heard.prepares, follower.held().0, "{stats:?}");
            assert_eq!(stats.kernel(Verdict::TxAckRepeated) + stats.kernel(Verdict::PassGap), 0);
        }
        // The thread has a copy of the socket.
        drop(endpoints);
        crate::common::actor::socket(fabric.host(0), PORT);
    }
}
