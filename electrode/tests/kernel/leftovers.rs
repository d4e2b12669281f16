//! Tests that an endpoint leaks no kernel objects after a drop, a failed open or SIGKILL. A clsact filter
//! that is left behind must disable itself when the gate lease expires. That is a deadline which only a live
//! endpoint renews (F2).

use std::time::{Duration, Instant};

use crate::common::bpf_objects::{BpfObjects, hook_listing};
use crate::common::foreign::{clsact_drop, command};
use crate::common::group::{PORT, members};
use crate::common::has_tcx;
use crate::common::hosts::{DEADLINE, fabric, wait_until};
use crate::common::mock_peer::{MockPeer, Prepare, receive, socket};
use crate::common::victim::{Attachment, Victim, config};
use electrode::config::{Backend, TcMechanism, UdpSend};
use electrode::fabric::{Fabric, Family};
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Error, Verdict};
use electrode_testkit::by_tier;

/// All attachments except native XDP, which on veth needs an extra program on the peer end.
const ATTACHMENTS: [Attachment; 3] = [Attachment::Tcx, Attachment::Clsact, Attachment::XdpGeneric];

/// Opens member 1 on host 1, as a follower in view 0.
fn open(fabric: &Fabric, attachment: Attachment) -> Endpoint {
    let config = config(members(fabric, 2), 1, attachment);
    let mut endpoint = fabric.host(1).netns().run(|| Endpoint::open(config)).unwrap().unwrap();
    endpoint.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
    endpoint
}

#[test]
fn dropping_endpoints_leaves_nothing() {
    require!(root, tcx);
    for attachment in ATTACHMENTS {
        // The interface has no qdisc, an empty one, or one with a third-party filter.
        for foreign in ["", "clsact", "clsact and a filter"] {
            let fabric = fabric(2, Family::V4);
            let netns = fabric.host(1).netns();
            if !foreign.is_empty() {
                command(netns, "tc qdisc add dev eth0 clsact");
            }
            if foreign.contains("filter") {
                clsact_drop(netns, "ingress", "10.9.9.9:9".parse().unwrap());
            }
            let before = hook_listing(netns);
            for _ in 0..by_tier(1, 3) {
                let endpoint = open(&fabric, attachment);
                let objects = BpfObjects::in_namespace(netns);
                objects.assert_complete(attachment);
                assert!(!objects.are_freed());
                assert_ne!(hook_listing(netns), before);
                // A second endpoint on the same interface outlives the first.
                let mut config = config(members(&fabric, 2), 1, Attachment::Tcx);
                config.members.iter_mut().for_each(|m| m.set_port(PORT + 1));
                config.tc =
                    if attachment == Attachment::Clsact { TcMechanism::Clsact } else { TcMechanism::Tcx };
                let second = netns.run(|| Endpoint::open(config)).unwrap().unwrap();
                drop(endpoint);
                wait_until("the objects are freed", || objects.are_freed());
                BpfObjects::in_namespace(netns).assert_complete(match attachment {
                    Attachment::Clsact => Attachment::Clsact,
                    _ => Attachment::Tcx,
                });
                drop(second);
                assert_eq!(hook_listing(netns), before, "{attachment:?} with {foreign:?}");
            }
        }
    }
}

#[test]
fn failed_open_leaves_nothing() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let netns = fabric.host(1).netns();
    let first = open(&fabric, Attachment::XdpGeneric);
    let before = hook_listing(netns);
    // Attaching is the last step, so the programs and maps are loaded when it fails.
    let mut second = config(members(&fabric, 2), 1, Attachment::XdpGeneric);
    second.members.iter_mut().for_each(|m| m.set_port(PORT + 1));
    let retry_config = second.clone();
    netns.run(|| Endpoint::open(second)).unwrap().err().expect("the XDP hook is in use");
    assert_eq!(hook_listing(netns), before);
    // The failed endpoint has released its port.
    drop(socket(fabric.host(1), PORT + 1));
    drop(first);
    netns.run(|| Endpoint::open(retry_config)).unwrap().unwrap();
}

/// A clsact filter outlives its process if the guard, the cleanup process, is killed too. Once the gate lease
/// expires, the filter passes all packets, and a new endpoint can use the same interface (F2).
#[test]
fn orphaned_clsact_filter_becomes_inert() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let netns = fabric.host(1).netns();
    let to = members(&fabric, 2)[1];
    let leader = MockPeer::new(&fabric, 0);
    let child = Victim::start(&fabric, 2, 1, Attachment::Clsact);
    BpfObjects::in_namespace(netns).assert_complete(Attachment::Clsact);
    leader.prepare_ops(to, [1]);
    assert_eq!(leader.acks_up_to(1), [1]);
    child.kill_guards();
    child.kill();
    BpfObjects::in_namespace(netns).assert_complete(Attachment::Clsact);

    // Send duplicates until the filter stops acknowledging them.
    let started = Instant::now();
    while {
        leader.prepare_ops(to, [1]);
        leader.next_ack(Duration::from_millis(50)).is_some()
    } {
        assert!(started.elapsed() < DEADLINE, "acks go on after the process died");
    }
    let next = socket(fabric.host(1), PORT);
    leader.prepare_ops(to, [1, 2]);
    for op in [1, 2] {
        assert_eq!(receive(&next, DEADLINE).expect("the packet passes").0, leader.datagram(&Prepare::op(op)));
    }
    assert_eq!(leader.acks_so_far(), [0u64; 0]);
    drop(next);

    let mut successor = open(&fabric, Attachment::Clsact);
    let (mut logged, mut acks, started) = (0, vec![], Instant::now());
    while acks.last() != Some(&2) {
        assert!(started.elapsed() < DEADLINE, "acknowledged: {acks:?}");
        // Polling renews the gate lease, which can expire while this process is descheduled.
        successor.elec_poll_message(64, &mut |_| logged += 1).unwrap();
        leader.prepare(to, &Prepare::op(acks.last().map_or(1, |op| op + 1)));
        acks.extend(leader.next_ack(Duration::from_millis(100)).map(|ack| ack.last().0));
        acks.dedup();
    }
    successor.elec_poll_message(64, &mut |_| logged += 1).unwrap();
    assert_eq!((logged, acks), (2, vec![1, 2]));
    assert!(successor.stats().unwrap().kernel(Verdict::TxAck) > 0);
    drop(successor);
    let hooks = hook_listing(netns).concat();
    assert!(!hooks.contains("elec_"), "the new endpoint removes the orphans too: {hooks}");
}

/// An orphaned filter can acknowledge ops until its lease expires, so the new incarnation must delay its
/// recovery, whichever backend it uses (D4).
#[test]
fn restart_waits_for_orphaned_filter_lease() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let open = |backend, tc| {
        let mut config = config(members(&fabric, 2), 1, Attachment::Clsact);
        (config.backend, config.tc) = (backend, tc);
        let started = Instant::now();
        loop {
            match fabric.host(1).netns().run(|| Endpoint::open(config.clone())).unwrap() {
                // A child that another test has just forked holds the previous socket until it calls `exec`.
                Err(Error::Bind { source, .. })
                    if source.kind() == std::io::ErrorKind::AddrInUse && started.elapsed() < DEADLINE =>
                {
                    std::thread::sleep(Duration::from_millis(1));
                }
                opened => return opened.unwrap(),
            }
        }
    };
    let mut setups = vec![(Backend::Udp(UdpSend::Mmsg), TcMechanism::Auto)];
    if has_tcx() {
        setups.push((Backend::Ebpf, TcMechanism::Tcx));
    }
    for (backend, tc) in &setups {
        let endpoint = open(*backend, *tc);
        assert!(
            endpoint.previous_incarnation_expiry_ns() <= endpoint.now_ns(),
            "{backend:?}: there is no orphaned filter"
        );
    }
    setups.push((Backend::Ebpf, TcMechanism::Clsact));
    for (backend, tc) in setups {
        let child = Victim::start(&fabric, 2, 1, Attachment::Clsact);
        child.kill_guards();
        child.kill();
        let before_ns = electrode::internal::clock::monotonic_ns();
        // The wait covers the 500 ms gate lease, plus two 10 ms ticks by which the filter's clock can lag.
        assert!(open(backend, tc).previous_incarnation_expiry_ns() >= before_ns + 520_000_000, "{backend:?}");
    }
}

#[test]
#[ignore = "child process of `Victim`"]
fn child_with_an_endpoint() {
    crate::common::victim::run();
}
