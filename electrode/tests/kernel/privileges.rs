//! Tests of opening an endpoint with limited capabilities, and of using it with none.
//!
//! Capabilities are per thread, so the tests of opening drop them on one thread. An open endpoint is tested
//! in a child process whose threads are all unprivileged.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use crate::common::group::{Recorder, members};
use crate::common::has_tcx;
use crate::common::hosts::fabric;
use crate::common::mock_peer::{MockPeer, Prepare};
use crate::common::victim::guards_of;
use electrode::config::{Backend, EndpointConfig, Hook, TcMechanism};
use electrode::fabric::{Fabric, Family, NetNs};
use electrode::types::{ReplicaId, View};
use electrode::{Endpoint, Result, Verdict, privileges};

const CAP_NET_ADMIN: u32 = 12;
const CAP_PERFMON: u32 = 38;
const CAP_BPF: u32 = 39;

/// Limits this thread to these capabilities.
fn keep_only(capabilities: &[u32]) {
    #[repr(C)]
    struct Header {
        version: u32,
        pid: i32,
    }
    #[repr(C)]
    #[derive(Copy, Clone, Default)]
    struct Data {
        effective: u32,
        permitted: u32,
        inheritable: u32,
    }
    const VERSION_3: u32 = 0x2008_0522;
    let header = Header { version: VERSION_3, pid: 0 };
    let mut data = [Data::default(); 2];
    for capability in capabilities {
        let bit = 1 << (capability % 32);
        let word = &mut data[*capability as usize / 32];
        (word.effective, word.permitted) = (word.effective | bit, word.permitted | bit);
    }
    // SAFETY: the header and the two data words have the layout of capability version 3.
    let result = unsafe { libc::syscall(libc::SYS_capset, &raw const header, data.as_ptr()) };
    assert_eq!(result, 0, "capset: {}", std::io::Error::last_os_error());
}

/// Opens member 1 on a thread with only these capabilities, and passes the result to `callback` on that thread.
fn open_with<T: Send>(
    fabric: &Fabric,
    capabilities: &[u32],
    adjust: impl FnOnce(&mut EndpointConfig),
    callback: impl FnOnce(Result<Endpoint>) -> T + Send,
) -> T {
    let mut config = EndpointConfig::new(members(fabric, 2), ReplicaId(1));
    (config.protected, config.incarnation) = (false, 1);
    (config.log_slots, config.quorum_window) = (64, 64);
    adjust(&mut config);
    let work = || {
        keep_only(capabilities);
        callback(Endpoint::open(config))
    };
    fabric.host(1).netns().run(work).unwrap()
}

/// The error names the missing capability, and `auto` reports it as the reason for falling back.
#[test]
fn missing_capability_is_named() {
    require!(isolated, root);
    let fabric = fabric(2, Family::V4);
    for (kept, missing) in [
        (&[][..], "CAP_BPF"),
        (&[CAP_NET_ADMIN], "CAP_BPF"),
        (&[CAP_NET_ADMIN, CAP_PERFMON], "CAP_BPF"),
        (&[CAP_BPF, CAP_PERFMON], "CAP_NET_ADMIN"),
        (&[CAP_BPF, CAP_NET_ADMIN], "CAP_PERFMON"),
    ] {
        for (hook, tc) in attachments().into_iter().map(|(_, hook, tc)| (hook, tc)) {
            let adjust =
                |backend| move |c: &mut EndpointConfig| (c.backend, c.hook, c.tc) = (backend, hook, tc);
            let text = open_with(&fabric, kept, adjust(Backend::Ebpf), |opened| {
                opened.err().unwrap_or_else(|| panic!("opened with {kept:?}")).to_string()
            });
            assert!(text.contains(missing) && text.contains("root"), "{kept:?} {hook:?} {tc:?}: {text}");
            let choice =
                open_with(&fabric, kept, adjust(Backend::Auto), |opened| opened.unwrap().choice().clone());
            assert_eq!((choice.backend, choice.hook), ("udp", "none"));
            let reason = choice.reason.expect("a reason");
            assert!(reason.contains(missing), "{kept:?} {hook:?} {tc:?}: {reason}");
        }
    }
}

/// Even a replica started by root has dropped CAP_NET_BIND_SERVICE by the time it binds.
#[test]
fn low_port_error_names_capability() {
    require!(isolated, root);
    let fabric = fabric(2, Family::V4);
    let low = |c: &mut EndpointConfig| c.members.iter_mut().for_each(|member| member.set_port(700));
    let text = open_with(&fabric, &[CAP_BPF, CAP_NET_ADMIN, CAP_PERFMON], low, |opened| {
        opened.err().expect("the port is privileged").to_string()
    });
    assert!(text.contains("CAP_NET_BIND_SERVICE") && text.contains(":700"), "{text}");
}

const ATTACHMENTS: [(&str, Hook, TcMechanism); 3] = [
    ("tcx", Hook::Tc, TcMechanism::Tcx),
    ("clsact", Hook::Tc, TcMechanism::Clsact),
    ("xdp-generic", Hook::XdpGeneric, TcMechanism::Auto),
];

/// Returns the attachments that this kernel supports.
fn attachments() -> Vec<(&'static str, Hook, TcMechanism)> {
    ATTACHMENTS.into_iter().filter(|(.., tc)| has_tcx() || *tc != TcMechanism::Tcx).collect()
}

/// Passes the attachment's name to [`child_that_drops_all`].
const ATTACHMENT: &str = "ELECTRODE_TEST_ATTACHMENT";
const NOBODY: u32 = 65534;
/// How often the test disables and re-enables the eBPF programs. It is large enough that the epoch, which
/// counts these cycles, wraps around.
const EPOCHS: u64 = 8200;

/// Switches to the user `nobody`, as a service manager would. Only the calling thread keeps the needed capabilities.
fn become_nobody() {
    // SAFETY: the only pointer is a null group list of length 0.
    unsafe {
        assert_eq!(libc::prctl(libc::PR_SET_KEEPCAPS, 1 as libc::c_ulong, 0, 0, 0), 0);
        assert_eq!(libc::setgroups(0, std::ptr::null()), 0);
        assert_eq!(libc::setresgid(NOBODY, NOBODY, NOBODY), 0);
        assert_eq!(libc::setresuid(NOBODY, NOBODY, NOBODY), 0);
    }
    // CAP_SETPCAP is permitted but not effective by now.
    privileges::keep_needed().unwrap();
    let status = std::fs::read_to_string("/proc/thread-self/status").unwrap();
    assert!(status.contains("CapBnd:\t0000000000000000"), "{status}");
}

/// Returns the value of `field` in each thread's `/proc` status file.
fn thread_status_values(field: &str) -> Vec<String> {
    let read = |task: std::fs::DirEntry| std::fs::read_to_string(task.path().join("status")).unwrap();
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    let value = |status: String| {
        let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("the field");
        line.trim_start_matches(':').split_whitespace().next().unwrap().to_owned()
    };
    tasks.map(|task| value(read(task.unwrap()))).collect()
}

/// The child process, which runs as an ordinary user and drops all capabilities once its endpoint is open.
#[test]
#[ignore = "child process of another test"]
fn child_that_drops_all() {
    let Some(name) = std::env::var_os(ATTACHMENT) else { return };
    let (_, hook, tc) = ATTACHMENTS.into_iter().find(|(attachment, ..)| name == *attachment).unwrap();
    let fabric = fabric(2, Family::V4);
    let leader = MockPeer::new(&fabric, 0);
    fabric.host(1).netns().enter_current_thread().unwrap();
    become_nobody();
    let mut config = EndpointConfig::new(members(&fabric, 2), ReplicaId(1));
    (config.protected, config.incarnation) = (false, 1);
    (config.log_slots, config.quorum_window) = (64, 64);
    (config.backend, config.hook, config.tc) = (Backend::Ebpf, hook, tc);
    let mut follower = Endpoint::open(config).unwrap();
    assert!(thread_status_values("CapPrm").len() >= 3, "the test, harness and next-hop threads");
    privileges::drop_all().unwrap();
    for set in ["CapEff", "CapPrm", "CapInh", "CapAmb"] {
        assert!(thread_status_values(set).iter().all(|set| set == "0000000000000000"), "{set}");
    }
    assert!(thread_status_values("NoNewPrivs").iter().all(|set| set == "1"));
    assert!(thread_status_values("Uid").iter().all(|uid| *uid == NOBODY.to_string()));
    // Dropping twice is allowed, and attaching is now refused.
    privileges::drop_all().unwrap();
    assert!(electrode::internal::attach_pass_stub("eth0").is_err(), "attaching is still permitted");

    let (to, mut seen) = (follower.local_addr(), Recorder::default());
    let mut rounds = |follower: &mut Endpoint, view: u64| {
        let tail = follower.last_op();
        follower.gate().follow(View(view), ReplicaId(0), tail).unwrap();
        let prepare = |op| Prepare { view, ..Prepare::op(op) };
        leader.prepare(to, &prepare(tail.0 + 1));
        assert_eq!(leader.acks_up_to(tail.0 + 1).last(), Some(&(tail.0 + 1)));
        // A gap makes user space append to the log.
        leader.prepare(to, &prepare(tail.0 + 3));
        seen.poll_until(follower, "the gap", |s| s.gaps.last() == Some(&(tail.0 + 1, tail.0 + 2)));
        leader.prepare(to, &prepare(tail.0 + 2));
        seen.poll_until(follower, "all", |s| s.log.len() as u64 == tail.0 + 3);
        follower.gate().freeze(&mut |event| seen.record(&event)).unwrap();
    };
    (0..3).for_each(|view| rounds(&mut follower, view));
    // When the epoch wraps around, the endpoint waits for all running programs to finish (U1). That must also
    // work without privileges.
    let (mut last, mut wraps) = (follower.gate().epoch(), 0);
    for view in 3..3 + EPOCHS {
        let tail = follower.last_op();
        let epoch = follower.gate().follow(View(view), ReplicaId(0), tail).unwrap();
        (wraps, last) = (wraps + u32::from(epoch < last), epoch);
        follower.gate().freeze(&mut |_| ()).unwrap();
    }
    assert_eq!(wraps, 1, "the epoch is {last:?}");
    rounds(&mut follower, 3 + EPOCHS);
    let stats = follower.stats().unwrap();
    assert!(stats.kernel(Verdict::TxAck) >= 4, "{stats:?}");

    // Stay alive while the parent checks for leftovers.
    drop(follower);
    println!("CLOSED {}", fabric.host(1).netns().path().display());
    std::io::stdin().read_line(&mut String::new()).unwrap();
}

/// The documented capabilities suffice to open an endpoint. Appending, draining, freezing, reopening, reading
/// counters and closing then work without any capabilities.
#[test]
fn open_endpoint_needs_no_privileges() {
    require!(isolated, root);
    for (attachment, ..) in attachments() {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(electrode_testkit::single_test_args("privileges::child_that_drops_all"))
            .env(ATTACHMENT, attachment)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let path =
            lines.find_map(|line| line.unwrap().split_once("CLOSED ").map(|(_, path)| path.to_owned()));
        let remaining = path.map(|path| {
            let netns = NetNs::open(path.as_ref()).unwrap();
            let qdiscs = crate::common::foreign::command(&netns, "tc qdisc show");
            assert!(!qdiscs.contains("clsact"), "{attachment}: {qdiscs}");
            netns.run(|| electrode::inspect::attachments().unwrap()).unwrap()
        });
        assert_eq!(guards_of(child.id()), [0u32; 0], "{attachment}");
        child.stdin.take().unwrap().write_all(b"\n").unwrap();
        assert!(child.wait().unwrap().success(), "{attachment}");
        assert_eq!(remaining, Some(vec![]), "{attachment}: after it was closed");
    }
}
