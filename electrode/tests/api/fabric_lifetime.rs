//! Tests that threads and processes enter the right namespace, and that nothing outlives its fabric (a network of virtual hosts).

use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};

use crate::common::hosts::{fabric, has_interface, interfaces, wait_until};
use electrode::fabric::{Fabric, Family, NetNs, netns};
use electrode_testkit::KillOnDrop;
use libc::NETLINK_ROUTE;
use netlink_packet_core::{Emitable, NLM_F_CREATE, NLM_F_REQUEST, NetlinkMessage};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkInfo, LinkMessage};

#[test]
fn threads_and_commands_run_inside() {
    electrode_testkit::require_root!();
    let outside = NetNs::current().unwrap().inode().unwrap();
    let namespace = NetNs::new().unwrap();
    let inside = namespace.inode().unwrap();
    assert_ne!(inside, outside);
    assert_eq!(namespace.run(|| NetNs::current().unwrap().inode().unwrap()).unwrap(), inside);
    // Entering by path is irreversible, so use a separate thread.
    let path = namespace.path();
    let by_path = std::thread::spawn(move || {
        netns::enter_path(&path).unwrap();
        NetNs::current().unwrap().inode().unwrap()
    });
    assert_eq!(by_path.join().unwrap(), inside);
    assert_eq!(NetNs::current().unwrap().inode().unwrap(), outside);

    let output = namespace.command("readlink").arg("/proc/self/ns/net").output().unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap().trim(), format!("net:[{inside}]"));
    // Other kinds of namespace are rejected.
    assert!(netns::enter_path("/proc/self/ns/mnt".as_ref()).is_err());
}

#[test]
fn panic_propagates_to_caller() {
    electrode_testkit::require_root!();
    let namespace = NetNs::new().unwrap();
    let caught = std::panic::catch_unwind(|| namespace.run(|| panic!("inside")));
    assert_eq!(*caught.unwrap_err().downcast::<&str>().unwrap(), "inside");
}

/// Spawns a process that outlasts the test unless it is killed.
fn sleep(namespace: &NetNs) -> Child {
    namespace.command("sleep").arg("120").stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap()
}

#[test]
fn a_command_dies_with_the_thread_that_started_it() {
    electrode_testkit::require_root!();
    let namespace = NetNs::new().unwrap();
    let start = || sleep(&namespace);
    let mut child = KillOnDrop(std::thread::scope(|scope| scope.spawn(start).join().unwrap()));
    wait_until("the child dies", || !is_running(child.0.id()));
    assert_eq!(child.0.wait().unwrap().signal(), Some(libc::SIGKILL));
}

/// A netlink subscription to a namespace's link events.
struct LinkWatch(netlink_sys::Socket);

impl LinkWatch {
    fn new(namespace: &NetNs) -> Self {
        const RTMGRP_LINK: u32 = 1;
        let socket = namespace.run(|| netlink_sys::Socket::new(NETLINK_ROUTE)).unwrap().unwrap();
        socket.bind(&netlink_sys::SocketAddr::new(0, RTMGRP_LINK)).unwrap();
        socket.set_nonblocking(true).unwrap();
        Self(socket)
    }

    /// Returns whether an event has mentioned this link since the last call.
    fn saw_link(&self, name: &str) -> bool {
        let mut seen = false;
        let name = [name.as_bytes(), b"\0"].concat();
        while let Ok((message, _)) = self.0.recv_from_full() {
            seen |= message.windows(name.len()).any(|window| window == name);
        }
        seen
    }
}

#[test]
fn callers_namespace_is_untouched() {
    electrode_testkit::require_root!();
    let own = NetNs::new().unwrap();
    let watch = LinkWatch::new(&own);
    own.run(|| {
        let fabric = fabric(2, Family::V6);
        let names = |namespace| interfaces(namespace).into_iter().map(|(name, _)| name).collect::<Vec<_>>();
        for name in ["switch0", "port0", "port1"] {
            assert!(names(fabric.switch()).iter().any(|n| n == name), "no {name} in the switch");
        }
        for name in ["switch0", "port0", "port1", "eth0"] {
            assert!(!names(&own).iter().any(|n| n == name), "{name} in the namespace of the caller");
            assert!(!watch.saw_link(name), "{name} was in the namespace of the caller for a moment");
        }
        // Check that the watch does receive events.
        let watch = LinkWatch::new(fabric.switch());
        fabric.set_host_link(1, false).unwrap();
        assert!(watch.saw_link(&fabric.port_name(1)));
    })
    .unwrap();
}

const OBSERVER_LINK: &str = "plug";

/// Connects `observer` to the switch by a veth pair, which disappears together with the switch.
fn connect_observer(fabric: &Fabric, observer: &NetNs) {
    let mut peer = LinkMessage::default();
    peer.attributes.push(LinkAttribute::IfName("socket".into()));
    let mut link = LinkMessage::default();
    link.attributes = vec![
        LinkAttribute::IfName(OBSERVER_LINK.into()),
        LinkAttribute::NetNsFd(observer.as_fd().as_raw_fd()),
        LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(vec![InfoVeth::Peer(peer)])),
        ]),
    ];
    let mut request = NetlinkMessage::from(RouteNetlinkMessage::NewLink(link));
    request.header.flags = NLM_F_REQUEST | NLM_F_CREATE;
    let mut bytes = Vec::new();
    request.emit(&mut bytes).unwrap();
    // The kernel executes the request before `send` returns.
    let create_veth = || netlink_sys::Socket::new(NETLINK_ROUTE).unwrap().send(&bytes, 0).unwrap();
    fabric.switch().run(create_veth).unwrap();
    assert!(has_interface(observer, OBSERVER_LINK));
}

#[test]
fn drop_removes_the_switch() {
    electrode_testkit::require_root!();
    let observer = NetNs::new().unwrap();
    let fabric = fabric(3, Family::V4);
    connect_observer(&fabric, &observer);
    drop(fabric);
    wait_until("the switch is removed", || !has_interface(&observer, OBSERVER_LINK));
}

#[test]
fn leaked_namespace_loses_its_link() {
    electrode_testkit::require_root!();
    let fabric = fabric(2, Family::V4);
    // This descriptor keeps the namespace alive, as a leftover process would.
    let leaked = NetNs::open(&fabric.host(0).netns().path()).unwrap();
    assert!(has_interface(&leaked, "eth0"));
    drop(fabric);
    wait_until("the link is removed", || !has_interface(&leaked, "eth0"));
}

const OBSERVER: &str = "ELECTRODE_TEST_OBSERVER";
const READY: &str = "READY ";

/// Not a test: the process that `sigkill_leaves_nothing` kills.
#[test]
#[ignore = "started by sigkill_leaves_nothing"]
fn child_with_a_fabric() {
    let Some(observer) = std::env::var_os(OBSERVER) else { return };
    let fabric = fabric(3, Family::V4);
    connect_observer(&fabric, &NetNs::open(observer.as_ref()).unwrap());
    let mut sleeper = sleep(fabric.host(0).netns());
    println!("{READY}{}", sleeper.id());
    std::io::stdout().flush().unwrap();
    // End of input means that the parent test has died.
    std::io::stdin().read_to_end(&mut Vec::new()).unwrap();
    sleeper.kill().unwrap();
    sleeper.wait().unwrap();
}

fn is_running(pid: u32) -> bool {
    let Ok(stat) = std::fs::read_to_string(format!("/proc/{pid}/stat")) else { return false };
    // The state follows the name, which is in parentheses. A zombie holds no namespace.
    let (_, rest) = stat.rsplit_once(") ").unwrap();
    !rest.starts_with(['Z', 'X'])
}

#[test]
fn sigkill_leaves_nothing() {
    electrode_testkit::require_root!();
    let observer = NetNs::new().unwrap();
    let child = Command::new(std::env::current_exe().unwrap())
        .args(electrode_testkit::single_test_args("fabric_lifetime::child_with_a_fabric"))
        .env(OBSERVER, observer.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut child = KillOnDrop(child);
    let lines = BufReader::new(child.0.stdout.take().unwrap()).lines();
    let sleeper = lines
        .map(|line| line.unwrap())
        .find_map(|line| line.split_once(READY).map(|(_, pid)| pid.trim().parse::<u32>().unwrap()))
        .expect("the child has its fabric");
    assert!(has_interface(&observer, OBSERVER_LINK));
    assert!(is_running(sleeper));

    child.0.kill().unwrap();
    assert_eq!(child.0.wait().unwrap().signal(), Some(libc::SIGKILL));
    wait_until("the process in host 0 dies", || !is_running(sleeper));
    wait_until("the switch is removed", || !has_interface(&observer, OBSERVER_LINK));
}
