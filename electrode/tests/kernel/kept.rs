//! `Endpoint::keep_log`: what was acknowledged is there after the process, in the kernel's log or with the caller.

use std::path::PathBuf;

use crate::common::actor::{Actor, payload_of};
use crate::common::foreign::{Foreign, Place};
use crate::common::group::{members, open};
use crate::common::hosts::fabric;
use crate::common::privileged;
use electrode::config::{Backend, EndpointConfig, Hook, UdpSend};
use electrode::fabric::{BpfFs, Fabric, Family};
use electrode::types::{OpNumber, ReplicaId, View};
use electrode::{Endpoint, Error, Event, kept};

const VIEW: View = View(0);

/// A follower whose log outlives it, its leader, and where the log is.
struct Pair {
    fabric: Fabric,
    logs: BpfFs,
    leader: Actor,
    follower: Endpoint,
    kept: Vec<u64>,
}

impl Pair {
    fn new(backend: Backend) -> Self {
        let fabric = fabric(2, Family::V4);
        let leader = Actor::new(&fabric, 0);
        let logs = BpfFs::new().unwrap();
        let follower = start(&fabric, &logs, backend, 0);
        Self { fabric, logs, leader, follower, kept: Vec::new() }
    }

    fn log(&self) -> PathBuf {
        self.logs.path().join("1")
    }

    /// One poll. The caller keeps what it gets, or fails to.
    fn poll(&mut self, keeps: bool) -> electrode::Result<usize> {
        let mut logged = Vec::new();
        let kept = &mut self.kept;
        self.follower.elec_poll_message(64, &mut |event| match event {
            Event::Logged { first, last, payload, .. } => {
                assert_eq!(payload, payload_of(first.0));
                logged.extend(first.0..=last.0);
            }
            Event::Keep(keeping) if keeps => {
                kept.append(&mut logged);
                keeping.done();
            }
            _ => {}
        })
    }

    /// The process dies, and the next life asks for what is missing.
    fn dies(self) -> (Vec<u64>, bool) {
        let (log, last) = (self.log(), self.kept.last().copied().unwrap_or(0));
        drop(self.follower);
        let (left, is_there) = left(&log, last, VIEW);
        ([self.kept, left].concat(), is_there)
    }
}

fn start(fabric: &Fabric, logs: &BpfFs, backend: Backend, held: u64) -> Endpoint {
    let mut follower = open(fabric, 2, 1, &|c: &mut EndpointConfig| c.backend = backend);
    follower.keep_log(&logs.path().join("1")).unwrap();
    follower.gate().follow(VIEW, ReplicaId(0), OpNumber(held)).unwrap();
    follower
}

fn left(log: &std::path::Path, from: u64, view: View) -> (Vec<u64>, bool) {
    let mut left = Vec::new();
    let is_there = kept::take(log, OpNumber(from), view, &mut |event| {
        let Event::Logged { first, last, payload, .. } = event else { unreachable!() };
        assert_eq!(payload, payload_of(first.0));
        left.extend(first.0..=last.0);
    });
    (left, is_there.unwrap())
}

#[test]
fn what_the_kernel_acknowledged_outlives_the_process() {
    if !privileged("what_the_kernel_acknowledged_outlives_the_process") {
        return;
    }
    let mut pair = Pair::new(Backend::Ebpf);
    let to = pair.follower.local_addr();
    pair.leader.prepare_ops(to, 1..=3);
    assert_eq!(pair.leader.acks_up_to(3), [1, 2, 3], "at once");
    pair.poll(true).unwrap();
    assert_eq!(pair.kept, [1, 2, 3]);
    pair.leader.prepare_ops(to, 4..=9);
    assert_eq!(pair.leader.acks_up_to(9), [4, 5, 6, 7, 8, 9]);
    assert!(pair.follower.keep_log(&pair.log()).is_err(), "too late");

    let (log, fabric, logs) = (pair.log(), pair.fabric, pair.logs);
    drop(pair.follower);
    assert_eq!(left(&log, 3, View(1)), (vec![], true), "of a view that was left");
    assert_eq!(left(&log, 3, VIEW), (vec![4, 5, 6, 7, 8, 9], true));
    assert_eq!(left(&log, 3, VIEW), (vec![4, 5, 6, 7, 8, 9], true), "until it is removed");
    assert_eq!(left(&log, 9, VIEW), (vec![], true));
    // The next life has a log of its own.
    drop(start(&fabric, &logs, Backend::Ebpf, 9));
    assert_eq!(left(&log, 9, VIEW), (vec![], true));
    kept::remove(&log).unwrap();
    assert!(!log.exists());
    assert_eq!(left(&log, 9, VIEW), (vec![], false));
    kept::remove(&log).unwrap();
}

/// What the process logs itself is acknowledged once it is kept, and only then the kernel goes on.
#[test]
fn nothing_is_acknowledged_that_would_be_lost() {
    if !privileged("nothing_is_acknowledged_that_would_be_lost") {
        return;
    }
    for backend in [Backend::Ebpf, Backend::Udp(UdpSend::Mmsg)] {
        let mut pair = Pair::new(backend);
        let to = pair.follower.local_addr();
        pair.leader.prepare_ops(to, [1, 3]);
        pair.poll(true).unwrap();
        pair.leader.prepare_ops(to, [2]);
        pair.poll(true).unwrap();
        assert_eq!(pair.kept, [1, 2, 3], "{backend:?}");
        assert_eq!(pair.leader.acks_up_to(3).last(), Some(&3), "{backend:?}");
        pair.leader.prepare_ops(to, 4..=5);
        if backend == Backend::Ebpf {
            assert_eq!(pair.leader.acks_up_to(5), [4, 5]);
            assert_eq!(pair.dies(), (vec![1, 2, 3, 4, 5], true));
        } else {
            assert!(pair.leader.acks_so_far().is_empty());
        }

        let mut pair = Pair::new(backend);
        pair.leader.prepare_ops(to, [2, 1]);
        // The kernel has the first one; whoever cannot keep them says nothing of the second.
        assert!(matches!(pair.poll(false), Err(Error::NotKept)), "{backend:?}");
        let expected: &[u64] = if backend == Backend::Ebpf { &[1] } else { &[] };
        assert_eq!(pair.leader.acks_so_far(), expected, "{backend:?}");
        pair.leader.prepare_ops(to, [3]);
        assert!(pair.leader.acks_so_far().is_empty(), "{backend:?}: the gate is frozen");
        assert_eq!(pair.dies(), (expected.to_vec(), backend == Backend::Ebpf));
    }
}

#[test]
fn a_place_that_keeps_nothing_is_refused() {
    if !privileged("a_place_that_keeps_nothing_is_refused") {
        return;
    }
    let fabric = fabric(2, Family::V4);
    let dir = tempfile::tempdir().unwrap();
    let mut follower = open(&fabric, 2, 1, &|c: &mut EndpointConfig| c.backend = Backend::Ebpf);
    let error = follower.keep_log(&dir.path().join("1")).unwrap_err().to_string();
    assert!(error.contains("mount -t bpf") && error.contains("bind-mount the host's"), "{error}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

/// The XDP hook is taken, so an attempt to attach fails with another error.
#[test]
fn the_log_directory_is_validated_before_attaching() {
    if !privileged("the_log_directory_is_validated_before_attaching") {
        return;
    }
    let fabric = fabric(2, Family::V4);
    let netns = fabric.host(1).netns();
    let _foreign = Foreign::passing(netns, Place::Xdp);
    let (dir, bpffs) = (tempfile::tempdir().unwrap(), BpfFs::new().unwrap());
    let (unusable, usable) = (dir.path().join("1"), bpffs.path().join("1"));
    let mut ports = 7001..;
    let mut open = |backend, hook, log| {
        let mut config = EndpointConfig::new(members(&fabric, 2), ReplicaId(1));
        (config.backend, config.hook) = (backend, hook);
        // A process that another test forks can hold the previous socket for a moment.
        config.members[1].set_port(ports.next().unwrap());
        netns.run(|| Endpoint::open_with_pinned_log(config, log)).unwrap()
    };
    for backend in [Backend::Ebpf, Backend::Auto] {
        let error = open(backend, Hook::Xdp, &unusable).err().expect("an error").to_string();
        assert!(error.contains("no BPF file system"), "{backend:?}: {error}");
    }
    assert!(open(Backend::Udp(UdpSend::Mmsg), Hook::Auto, &unusable).unwrap().keeps_log());
    assert_eq!(open(Backend::Auto, Hook::Xdp, &usable).unwrap().choice().backend, "udp");
    assert!(!usable.exists());
    assert!(open(Backend::Auto, Hook::Auto, &usable).unwrap().logs_in_kernel());
    assert!(usable.exists());
}
