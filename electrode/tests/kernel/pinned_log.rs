//! Tests of the kernel log when it is pinned on a BPF file system: after a crash, every acknowledged op is in
//! that log or the caller's storage.

use std::path::PathBuf;

use crate::common::foreign::{ForeignHook, ForeignProgram};
use crate::common::group::{members, open};
use crate::common::hosts::fabric;
use crate::common::mock_peer::{MockPeer, payload_of};
use electrode::config::{Backend, EndpointConfig, Hook, UdpSend};
use electrode::fabric::{BpfFs, Fabric, Family};
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Error, Event, pinned_log};

const VIEW: View = View(0);

/// A mock leader, and a follower with a pinned log.
struct Pair {
    fabric: Fabric,
    logs: BpfFs,
    leader: MockPeer,
    follower: Endpoint,
    stored: Vec<u64>,
}

impl Pair {
    fn new(backend: Backend) -> Self {
        let fabric = fabric(2, Family::V4);
        let leader = MockPeer::new(&fabric, 0);
        let logs = BpfFs::new().unwrap();
        let follower = start(&fabric, &logs, backend, 0);
        Self { fabric, logs, leader, follower, stored: Vec::new() }
    }

    fn log(&self) -> PathBuf {
        self.logs.path().join("1")
    }

    /// Polls once. `Event::Keep` requests that the drained ops be stored, which succeeds only if `can_store` is true.
    fn poll(&mut self, can_store: bool) -> electrode::Result<usize> {
        let mut logged = Vec::new();
        let stored = &mut self.stored;
        self.follower.elec_poll_message(64, &mut |event| match event {
            Event::Logged { first, last, payload, .. } => {
                assert_eq!(payload, payload_of(first.0));
                logged.extend(first.0..=last.0);
            }
            Event::Keep(request) if can_store => {
                stored.append(&mut logged);
                request.done();
            }
            _ => {}
        })
    }

    /// Simulates a crash. Returns the stored and recovered ops, and whether the pinned log was found.
    fn crash(self) -> (Vec<u64>, bool) {
        let (log, last) = (self.log(), self.stored.last().copied().unwrap_or(0));
        drop(self.follower);
        let (recovered, found) = recover(&log, last, VIEW);
        ([self.stored, recovered].concat(), found)
    }
}

fn start(fabric: &Fabric, logs: &BpfFs, backend: Backend, tail: u64) -> Endpoint {
    let mut follower = open(fabric, 2, 1, &|c| c.backend = backend);
    follower.pin_log(&logs.path().join("1")).unwrap();
    follower.gate().follow(VIEW, ReplicaId(0), OpNumber(tail)).unwrap();
    follower
}

fn recover(log: &std::path::Path, from: u64, view: View) -> (Vec<u64>, bool) {
    let mut recovered = Vec::new();
    let found = pinned_log::take(log, OpNumber(from), view, &mut |event| {
        let Event::Logged { first, last, payload, .. } = event else { unreachable!() };
        assert_eq!(payload, payload_of(first.0));
        recovered.extend(first.0..=last.0);
    });
    (recovered, found.unwrap())
}

#[test]
fn acknowledged_ops_survive_the_process() {
    require!(root);
    let mut pair = Pair::new(Backend::Ebpf);
    let to = pair.follower.local_addr();
    pair.leader.prepare_ops(to, 1..=3);
    assert_eq!(pair.leader.acks_up_to(3), [1, 2, 3], "acknowledged without a poll");
    pair.poll(true).unwrap();
    assert_eq!(pair.stored, [1, 2, 3]);
    pair.leader.prepare_ops(to, 4..=9);
    assert_eq!(pair.leader.acks_up_to(9), [4, 5, 6, 7, 8, 9]);
    assert!(pair.follower.pin_log(&pair.log()).is_err(), "pinning fails once the gate has opened");

    let (log, fabric, logs) = (pair.log(), pair.fabric, pair.logs);
    drop(pair.follower);
    assert_eq!(recover(&log, 3, View(1)), (vec![], true), "ops of an earlier view are skipped");
    assert_eq!(recover(&log, 3, VIEW), (vec![4, 5, 6, 7, 8, 9], true));
    assert_eq!(recover(&log, 3, VIEW), (vec![4, 5, 6, 7, 8, 9], true), "recovery is repeatable");
    assert_eq!(recover(&log, 9, VIEW), (vec![], true));
    // The next incarnation pins a new log.
    drop(start(&fabric, &logs, Backend::Ebpf, 9));
    assert_eq!(recover(&log, 9, VIEW), (vec![], true));
    pinned_log::remove(&log).unwrap();
    assert!(!log.exists());
    assert_eq!(recover(&log, 9, VIEW), (vec![], false));
    pinned_log::remove(&log).unwrap();
}

/// Ops that user space logs must be stored before they are acknowledged, and before the kernel resumes logging.
#[test]
fn unstored_ops_are_not_acknowledged() {
    require!(root);
    for backend in [Backend::Ebpf, Backend::Udp(UdpSend::Mmsg)] {
        let mut pair = Pair::new(backend);
        let to = pair.follower.local_addr();
        pair.leader.prepare_ops(to, [1, 3]);
        pair.poll(true).unwrap();
        pair.leader.prepare_ops(to, [2]);
        pair.poll(true).unwrap();
        assert_eq!(pair.stored, [1, 2, 3], "{backend:?}");
        assert_eq!(pair.leader.acks_up_to(3).last(), Some(&3), "{backend:?}");
        pair.leader.prepare_ops(to, 4..=5);
        if backend == Backend::Ebpf {
            assert_eq!(pair.leader.acks_up_to(5), [4, 5]);
            assert_eq!(pair.crash(), (vec![1, 2, 3, 4, 5], true));
        } else {
            assert!(pair.leader.acks_so_far().is_empty());
        }

        let mut pair = Pair::new(backend);
        pair.leader.prepare_ops(to, [2, 1]);
        // The kernel acknowledges op 1. Op 2 cannot be stored (`NotKept`), so it is never acknowledged.
        assert!(matches!(pair.poll(false), Err(Error::NotKept)), "{backend:?}");
        let expected: &[u64] = if backend == Backend::Ebpf { &[1] } else { &[] };
        assert_eq!(pair.leader.acks_so_far(), expected, "{backend:?}");
        pair.leader.prepare_ops(to, [3]);
        assert!(pair.leader.acks_so_far().is_empty(), "{backend:?}: the gate is frozen");
        assert_eq!(pair.crash(), (expected.to_vec(), backend == Backend::Ebpf));
    }
}

#[test]
fn pinning_outside_bpffs_fails() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let dir = tempfile::tempdir().unwrap();
    let mut follower = open(&fabric, 2, 1, &|c| c.backend = Backend::Ebpf);
    let error = follower.pin_log(&dir.path().join("1")).unwrap_err().to_string();
    assert!(error.contains("mount -t bpf") && error.contains("bind-mount the host's"), "{error}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

/// A third-party program occupies the XDP hook. If the endpoint attached first, it would report that conflict
/// instead of the invalid directory.
#[test]
fn log_directory_is_validated_before_attaching() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let netns = fabric.host(1).netns();
    let _foreign = ForeignProgram::attach_xdp_pass(netns, ForeignHook::Xdp);
    let (dir, bpffs) = (tempfile::tempdir().unwrap(), BpfFs::new().unwrap());
    let (unusable, usable) = (dir.path().join("1"), bpffs.path().join("1"));
    let mut ports = 7001..;
    let mut open = |backend, hook, log| {
        let mut config = EndpointConfig::new(members(&fabric, 2), ReplicaId(1));
        (config.protected, config.incarnation) = (false, 1);
        (config.backend, config.hook) = (backend, hook);
        // Use a new port each time, because a child that another test has just forked can briefly keep the previous socket open.
        config.members[1].set_port(ports.next().unwrap());
        netns.run(|| Endpoint::open_with_pinned_log(config, log)).unwrap()
    };
    for backend in [Backend::Ebpf, Backend::Auto] {
        let error = open(backend, Hook::Xdp, &unusable).err().expect("an error").to_string();
        assert!(error.contains("no BPF file system"), "{backend:?}: {error}");
    }
    assert!(open(Backend::Udp(UdpSend::Mmsg), Hook::Auto, &unusable).unwrap().is_log_pinned());
    assert_eq!(open(Backend::Auto, Hook::Xdp, &usable).unwrap().choice().backend, "udp");
    assert!(!usable.exists());
    assert!(open(Backend::Auto, Hook::Auto, &usable).unwrap().logs_in_kernel());
    assert!(usable.exists());
}
