//! Tests of an interface whose tcx hooks have no room for another program.

use crate::common::bpf_objects::{BpfObjects, hook_listing};
use crate::common::foreign::{ForeignHook, ForeignProgram, tcx_programs};
use crate::common::group::members;
use crate::common::hosts::{fabric, wait_until};
use electrode::config::{Backend, EndpointConfig};
use electrode::fabric::{Fabric, Family};
use electrode::types::ReplicaId;
use electrode::{Endpoint, Error};

/// The kernel's array has 64 elements, and the last one ends the list.
const PROGRAMS_MAX: usize = 63;

/// Opens member 1 of a group that has its own port.
fn open(fabric: &Fabric, group: usize, backend: Backend) -> electrode::Result<Endpoint> {
    let mut members = members(fabric, 2);
    members.iter_mut().for_each(|member| member.set_port(member.port() + group as u16));
    let mut config = EndpointConfig::new(members, ReplicaId(1));
    (config.protected, config.incarnation) = (false, 1);
    config.backend = backend;
    fabric.host(1).netns().run(|| Endpoint::open(config)).unwrap()
}

/// An endpoint has about 20 descriptors, so 63 of them exceed the usual soft limit of 1024.
fn raise_descriptor_limit() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` is valid for writing.
    assert_eq!(unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) }, 0);
    limit.rlim_cur = limit.rlim_max;
    // SAFETY: `limit` is initialised.
    assert_eq!(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) }, 0);
}

/// Checks that one more endpoint fails or falls back, names the cause, and leaves the hooks as they were.
fn assert_is_full(fabric: &Fabric, direction: &str) {
    let (netns, group) = (fabric.host(1).netns(), PROGRAMS_MAX);
    let cause = format!("the interface's {direction} hook is full: Linux allows {PROGRAMS_MAX} tcx programs");
    let before = hook_listing(netns);

    let error = open(fabric, group, Backend::Ebpf).err().expect("the hook is full");
    assert!(matches!(error, Error::Kernel { .. }) && error.to_string().contains(&cause), "{error}");
    assert_eq!(hook_listing(netns), before);

    let fallback = open(fabric, group, Backend::Auto).unwrap();
    assert_eq!(fallback.choice().backend, "udp");
    assert!(fallback.choice().to_string().contains(&cause), "{}", fallback.choice());
    assert_eq!(hook_listing(netns), before);
}

/// With a full egress hook, the endpoint has already attached its ingress program when it fails.
#[test]
fn third_party_programs_count_towards_the_limit() {
    require!(root, tcx);
    for (hook, direction) in [(ForeignHook::TcxIngress, "ingress"), (ForeignHook::TcxEgress, "egress")] {
        let fabric = fabric(2, Family::V4);
        let unused = (fabric.host(0).addr(), 9).into();
        let attach = |_| ForeignProgram::attach_drop(fabric.host(1).netns(), hook, unused);
        let mut programs: Vec<_> = (0..PROGRAMS_MAX).map(attach).collect();
        assert_is_full(&fabric, direction);

        programs.pop();
        wait_until("the hook has room", || tcx_programs(fabric.host(1).netns(), hook).len() < PROGRAMS_MAX);
        open(&fabric, 0, Backend::Ebpf).unwrap();
    }
}

#[test]
#[ignore = "release tier"]
fn an_interface_carries_63_endpoints() {
    require!(root, tcx);
    raise_descriptor_limit();
    let fabric = fabric(2, Family::V4);
    let netns = fabric.host(1).netns();
    let before = hook_listing(netns);
    let endpoints: Vec<_> =
        (0..PROGRAMS_MAX).map(|group| open(&fabric, group, Backend::Ebpf).unwrap()).collect();
    assert_is_full(&fabric, "ingress");

    let objects = BpfObjects::in_namespace(netns);
    assert_eq!(objects.programs.len(), 2 * PROGRAMS_MAX);
    drop(endpoints);
    assert_eq!(hook_listing(netns), before);
    wait_until("the kernel frees the objects", || objects.are_freed());
}
