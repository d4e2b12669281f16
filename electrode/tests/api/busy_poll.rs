//! Tests of when an endpoint busy-polls. This depends on the number of events in all polls since its last wait.

use std::time::Duration;

use electrode::config::{Backend, UdpSend};
use electrode::types::ReplicaId;
use electrode::{Endpoint, WakePolicy};

const SHORT: Duration = Duration::from_millis(1);

fn on_loopback(send: UdpSend) -> [Endpoint; 2] {
    crate::loopback_group(|config| (config.backend, config.busy_poll) = (Backend::Udp(send), SHORT))
}

/// Returns the number of system calls in a wait that follows `datagrams` messages and an empty poll.
fn wait_syscalls([mut sender, mut receiver]: [Endpoint; 2], datagrams: usize) -> u64 {
    for _ in 0..datagrams {
        sender.send_to_member(ReplicaId(1), b"hello").unwrap();
    }
    sender.flush().unwrap();
    let mut events = 0;
    while events < datagrams {
        events += receiver.elec_poll_message(256, &mut |_| {}).unwrap();
    }
    assert_eq!(receiver.elec_poll_message(256, &mut |_| {}).unwrap(), 0);
    let before = receiver.stats().unwrap().waits;
    receiver.wait(SHORT, WakePolicy::Eager).unwrap();
    receiver.stats().unwrap().waits - before
}

#[test]
fn busy_polls_under_light_load() {
    for send in [UdpSend::Mmsg, UdpSend::Sendto] {
        for datagrams in [1, 4] {
            assert!(wait_syscalls(on_loopback(send), datagrams) > 1, "{send:?}: no busy-polling");
        }
    }
}

#[test]
fn udp_backend_sleeps_when_loaded_or_idle() {
    for send in [UdpSend::Mmsg, UdpSend::Sendto] {
        assert_eq!(wait_syscalls(on_loopback(send), 5), 1, "{send:?}");
        assert_eq!(wait_syscalls(on_loopback(send), 0), 1, "{send:?}: an idle endpoint must not busy-poll");
    }
}

#[test]
#[cfg(all(feature = "fabric", feature = "ebpf"))]
fn ebpf_backend_busy_polls_under_load() {
    use crate::common::{group::open, hosts::fabric};
    use electrode::fabric::Family;

    electrode_testkit::require_root!();
    let fabric = fabric(2, Family::V4);
    let pair =
        || [0, 1].map(|me| open(&fabric, 2, me, &|c| (c.backend, c.busy_poll) = (Backend::Ebpf, SHORT)));
    assert!(wait_syscalls(pair(), 16) > 1);
    assert_eq!(wait_syscalls(pair(), 0), 1, "an idle endpoint must not busy-poll");
}
