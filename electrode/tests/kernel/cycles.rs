//! Repeatedly kills an endpoint under load and runs `elecctl detach`. Each cycle must restore the previous
//! state and leave third-party programs running.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::common::bpf_objects::{BpfObjects, hook_listing};
use crate::common::counting::{AttachPoint, PacketCounter};
use crate::common::foreign::command;
use crate::common::group::members;
use crate::common::hosts::{DEADLINE, attach_xdp_stubs, fabric, wait_until};
use crate::common::mock_peer::{MockPeer, Prepare, receive, socket};
use crate::common::victim::{Attachment, Victim, attachments};
use crate::common::{StopOnDrop, has_tcx};
use electrode::fabric::{Fabric, Family};
use electrode_testkit::by_tier;

/// Overrides the number of cycles, for slow emulated machines.
const CYCLES_VARIABLE: &str = "ELECTRODE_CYCLES";
const HOSTS: usize = 3;
/// The port of unrelated traffic.
const OTHER_PORT: u16 = 9;
/// The number of acks to wait for before the kill.
const ACKS: usize = 50;
const BPFFS: &str = "/sys/fs/bpf";

/// A fabric in which the endpoint runs on host 1 or host 2. On `eth0`, host 1 has third-party programs on all
/// TC hooks, and host 2 has none.
struct Testbed {
    fabric: Fabric,
    counters: [Vec<PacketCounter>; 2],
}

impl Testbed {
    fn new() -> Self {
        let fabric = fabric(HOSTS, Family::V4);
        (0..HOSTS).for_each(|host| fabric.pin_neighbours(host).unwrap());
        let [netns1, netns2] = [1, 2].map(|host| fabric.host(host).netns());
        // Add a non-default root qdisc and a third-party clsact qdisc. Both must survive every cycle.
        command(netns1, "tc qdisc add dev eth0 root pfifo limit 777");
        command(netns1, "tc qdisc add dev eth0 clsact");
        let mut tc = vec![AttachPoint::ClsactIngress, AttachPoint::ClsactEgress];
        if has_tcx() {
            tc.extend([AttachPoint::TcxIngress, AttachPoint::TcxEgress]);
        }
        let mut counters1: Vec<_> =
            tc.into_iter().map(|point| PacketCounter::attach(netns1, point, "eth0")).collect();
        // Both hosts also have third-party programs on `lo`.
        let on_loopback = |netns| {
            command(netns, "ip link set lo up");
            command(netns, "tc qdisc add dev lo clsact");
            let points = [AttachPoint::XdpGeneric, AttachPoint::ClsactIngress, AttachPoint::ClsactEgress];
            points.map(|point| PacketCounter::attach(netns, point, "lo"))
        };
        counters1.extend(on_loopback(netns1));
        let counters2 = on_loopback(netns2).into();
        Self { fabric, counters: [counters1, counters2] }
    }

    /// Sends a packet through each third-party program, and checks that it is counted.
    fn assert_counters_run(&self, host: usize, when: &str) {
        let before: Vec<_> = self.counters[host - 1].iter().map(PacketCounter::count).collect();
        let peer_socket = socket(self.fabric.host(0), OTHER_PORT);
        let host_socket = socket(self.fabric.host(host), OTHER_PORT);
        let local: SocketAddr = (IpAddr::from([127, 0, 0, 1]), OTHER_PORT).into();
        let loopback_socket =
            self.fabric.host(host).netns().run(|| std::net::UdpSocket::bind(local)).unwrap().unwrap();
        for (from, to) in
            [(&peer_socket, &host_socket), (&host_socket, &peer_socket), (&loopback_socket, &loopback_socket)]
        {
            from.send_to(b"?", to.local_addr().unwrap()).unwrap();
            assert!(receive(to, DEADLINE).is_some(), "{when}: a packet got lost");
        }
        for (counter, before) in self.counters[host - 1].iter().zip(before) {
            let PacketCounter { point, interface, .. } = counter;
            assert!(counter.count() > before, "{when}: {point:?} on {interface} does not run");
        }
    }

    fn detach(&self, host: usize) -> Output {
        let netns = self.fabric.host(host).netns().path();
        let output = Command::new(env!("CARGO_BIN_EXE_elecctl-for-tests"))
            .arg("--netns")
            .arg(netns)
            .arg("detach")
            .output();
        let output = output.unwrap();
        assert!(output.status.success(), "{output:?}");
        output
    }

    /// Starts and kills one endpoint. With `kill_guard`, this first kills the helper process that would clean up after it.
    fn cycle(&self, host: usize, attachment: Attachment, kill_guard: bool, name: &str) {
        let netns = self.fabric.host(host).netns();
        let before = hook_listing(netns);
        let leader = MockPeer::new(&self.fabric, 0);
        let to = members(&self.fabric, HOSTS)[host];
        let victim = Victim::start(&self.fabric, HOSTS, host, attachment);
        let objects = BpfObjects::by_process(netns, victim.pid());
        objects.assert_complete(attachment);

        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let end = StopOnDrop(&stop);
            // Generate load by repeating one Prepare. The kernel acknowledges every duplicate.
            let load = scope.spawn(|| {
                let datagram = leader.datagram(&Prepare::op(1));
                let mut sent = 0u64;
                while !stop.load(Ordering::Relaxed) {
                    leader.socket.send_to(&datagram, to).unwrap();
                    sent += 1;
                    if sent.is_multiple_of(64) {
                        std::thread::sleep(Duration::from_micros(200));
                    }
                }
            });
            for _ in 0..ACKS {
                assert!(leader.next_ack(DEADLINE).is_some(), "{name}: the kernel does not acknowledge");
            }
            self.assert_counters_run(host, &format!("{name}, attached"));
            if kill_guard && attachment.has_guard() {
                victim.kill_guards();
            }
            victim.kill();
            drop(end);
            load.join().unwrap();
        });

        // The victim's guard removes its clsact filters. If the guard was killed too, `detach` removes them
        // once they have timed out and disabled themselves (F2).
        wait_until(&format!("{name}: everything is as before"), || {
            self.detach(host);
            hook_listing(netns) == before
        });
        wait_until(&format!("{name}: the kernel frees {:?}", objects.remaining()), || objects.are_freed());
        assert_eq!(hook_listing(netns), before, "{name}");
        self.assert_counters_run(host, &format!("{name}, gone"));
    }
}

/// Mounts a BPF file system that only this thread and its children see.
fn mount_bpffs() {
    // SAFETY: all pointers are null or static C strings. The calls affect only this thread's mount namespace.
    let result = unsafe {
        let none = std::ptr::null();
        match libc::unshare(libc::CLONE_NEWNS) {
            0 => match libc::mount(none, c"/".as_ptr(), none, libc::MS_REC | libc::MS_PRIVATE, none.cast()) {
                0 => libc::mount(c"bpf".as_ptr(), c"/sys/fs/bpf".as_ptr(), c"bpf".as_ptr(), 0, none.cast()),
                error => error,
            },
            error => error,
        }
    };
    assert_eq!(result, 0, "mount a bpffs: {}", std::io::Error::last_os_error());
}

fn pins(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries.map(|path| path.display().to_string()).collect()
}

#[test]
fn repeated_crashes_leave_nothing() {
    require!(root);
    mount_bpffs();
    let pinned = pins(BPFFS.as_ref());
    let testbed = Testbed::new();
    let _stubs = attach_xdp_stubs(&testbed.fabric);
    let started = Instant::now();
    let cycles = std::env::var(CYCLES_VARIABLE).map_or(by_tier(16, 100), |value| value.parse().unwrap());
    let attachments = attachments();
    for number in 0..cycles {
        let attachment = attachments[number % attachments.len()];
        let host = 1 + number / attachments.len() % 2;
        // Toggle `kill_guard` after each pass over all attachments on both hosts.
        let kill_guard = (number / (2 * attachments.len())).is_multiple_of(2);
        let name = format!("cycle {number}, {attachment:?} at host {host}, guard killed: {kill_guard}");
        testbed.cycle(host, attachment, kill_guard, &name);
        assert_eq!(pins(BPFFS.as_ref()), pinned, "cycle {number}");
    }
    println!("{cycles} cycles in {:.1} s", started.elapsed().as_secs_f64());
}
