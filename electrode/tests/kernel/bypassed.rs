//! When packets bypass the ingress program, the endpoint still handles them and reports the reason.

use std::time::{Duration, Instant};

use crate::common::capture::inject;
use crate::common::foreign::{ForeignProgram, command};
use crate::common::group::{Recorder, open_follower};
use crate::common::hosts::{DEADLINE, fabric, wait_until};
use crate::common::mock_peer::{MockPeer, Prepare};
use crate::common::raw::set_option;
use electrode::config::Acks;
use electrode::fabric::{Fabric, Family, NetNs};
use electrode::internal::model::frame;
use electrode::internal::model::frame::Checksum;
use electrode::{Endpoint, Verdict};

const THREE_MONITOR_INTERVALS: Duration = Duration::from_millis(1600);

/// A mock leader on host 0 and a follower on host 1.
struct Pair<'a> {
    leader: MockPeer,
    follower: Endpoint,
    netns: &'a NetNs,
    seen: Recorder,
    op: u64,
    commits_per_op: u64,
}

impl<'a> Pair<'a> {
    fn new(fabric: &'a Fabric) -> Self {
        Self::with_acks(fabric, Acks::OnReceipt)
    }

    fn with_acks(fabric: &'a Fabric, acks: Acks) -> Self {
        let follower = open_follower(fabric, 2, &|config| config.acks = acks);
        let (leader, netns) = (MockPeer::new(fabric, 0), fabric.host(1).netns());
        Self { leader, follower, netns, seen: Recorder::default(), op: 0, commits_per_op: 0 }
    }

    /// Replicates ops until the condition holds.
    fn replicate_until(&mut self, what: &str, condition: impl Fn(&Endpoint) -> bool) {
        let started = Instant::now();
        while !condition(&self.follower) {
            assert!(started.elapsed() < DEADLINE, "{what}: {:?}", self.follower.bypassed());
            self.op += 1;
            self.leader.prepare_ops(self.follower.local_addr(), [self.op]);
            for i in 0..self.commits_per_op {
                let commit = self.leader.commit_datagram(self.op - 1, self.op * self.commits_per_op + i);
                self.leader.socket.send_to(&commit, self.follower.local_addr()).unwrap();
            }
            let Self { follower, seen, op, .. } = self;
            self.netns
                .run(|| seen.poll_until(follower, "the op", |seen| seen.log.len() as u64 == *op))
                .unwrap();
        }
    }

    fn replicate_until_reported(&mut self, text: &str) {
        self.replicate_until(text, |follower| {
            follower.bypassed().is_some_and(|report| report.contains(text))
        });
    }

    /// Asserts that the bypass is reported with `reason`, and that the fast path resumes once it is fixed.
    fn assert_reported(&mut self, reason: &str, fix: impl FnOnce()) {
        self.replicate_until_reported(reason);
        assert_eq!(self.follower.stats().unwrap().logged_by_kernel, 0);
        fix();
        self.replicate_until("the fast path", |follower| follower.bypassed().is_none());
        assert!(self.follower.stats().unwrap().logged_by_kernel > 0);
    }
}

#[test]
fn earlier_program_ends_tc_chain() {
    require!(root, tcx);
    let fabric = fabric(2, Family::V4);
    let earlier = ForeignProgram::attach_tcx_pass(fabric.host(1).netns());
    Pair::new(&fabric).assert_reported("an earlier program ends the TC chain", || drop(earlier));
}

/// Moves host 1's address to a macvlan on `eth0`. Reports a skip and returns false if the kernel lacks macvlan.
fn move_address_to_macvlan(fabric: &Fabric) -> bool {
    let (netns, addr) = (fabric.host(1).netns(), fabric.host(1).addr());
    let output =
        netns.command("ip").args("link add upper link eth0 type macvlan mode bridge".split(' ')).output();
    if !output.unwrap().status.success() {
        electrode_testkit::skip(&electrode_testkit::test_name(), "this kernel has no macvlan");
        return false;
    }
    command(netns, &format!("ip addr add {addr}/24 dev upper"));
    command(netns, "ip link set upper up");
    command(netns, &format!("ip addr del {addr}/24 dev eth0"));
    true
}

/// Sets host 0's neighbour entry for host 1.
fn set_neighbour(fabric: &Fabric, mac: &str) {
    let addr = fabric.host(1).addr();
    command(fabric.host(0).netns(), &format!("ip neigh replace {addr} lladdr {mac} dev eth0 nud permanent"));
}

fn mac_of(fabric: &Fabric, device: &str) -> String {
    let output = command(fabric.host(1).netns(), &format!("ip -brief link show dev {device}"));
    output.split_whitespace().nth(2).unwrap().to_owned()
}

/// A macvlan's parent interface can answer ARP requests for the macvlan's address, and then receives its packets.
#[test]
fn packets_arrive_on_macvlan_parent() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    if !move_address_to_macvlan(&fabric) {
        return;
    }
    set_neighbour(&fabric, &mac_of(&fabric, "eth0"));
    let fix = || set_neighbour(&fabric, &mac_of(&fabric, "upper"));
    Pair::new(&fabric).assert_reported("arrive on another interface", fix);
}

/// With some bonds and bridges, frames arrive with a destination MAC address other than the interface's. The
/// stack accepts such frames, so the program passes them on.
#[test]
fn frames_for_another_mac_address() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    set_neighbour(&fabric, "ff:ff:ff:ff:ff:ff");
    let fix = || set_neighbour(&fabric, &mac_of(&fabric, "eth0"));
    Pair::new(&fabric).assert_reported("not addressed to the MAC address of", fix);
}

#[test]
fn programs_follow_address_to_another_interface() {
    require!(root, tcx);
    let fabric = fabric(2, Family::V4);
    let mut pair = Pair::new(&fabric);
    let logged = |follower: &Endpoint| follower.stats().unwrap().logged_by_kernel;
    pair.replicate_until("the fast path", |follower| logged(follower) > 0);
    if !move_address_to_macvlan(&fabric) {
        return;
    }
    set_neighbour(&fabric, &mac_of(&fabric, "upper"));
    pair.replicate_until_reported("moved to upper from eth0; the programs were reattached");
    let before = logged(&pair.follower);
    pair.replicate_until("the fast path", |follower| logged(follower) > before);
    pair.replicate_until("the end of the report", |follower| follower.bypassed().is_none());
}

/// Makes host 1's `eth0` a port of a bridge that takes its address, and replicates until the programs have followed.
fn move_address_to_bridge(fabric: &Fabric, pair: &mut Pair) {
    let (addr, mac) = (fabric.host(1).addr(), mac_of(fabric, "eth0"));
    command(pair.netns, &format!("ip link add upper address {mac} up type bridge"));
    command(pair.netns, "ip link set eth0 master upper");
    command(pair.netns, &format!("ip addr add {addr}/24 dev upper"));
    command(pair.netns, &format!("ip addr del {addr}/24 dev eth0"));
    pair.replicate_until_reported("moved to upper from eth0; the programs were reattached");
}

/// The program on a bridge's port still gets every packet, but cannot acknowledge. At a low rate of writes, most packets
/// are Commits, which it does handle, so the share of misses does not reveal the move.
#[test]
fn programs_follow_address_to_bridge_under_light_load() {
    require!(root, tcx);
    let fabric = fabric(2, Family::V4);
    let mut pair = Pair { commits_per_op: 2, ..Pair::new(&fabric) };
    let acks = |follower: &Endpoint| follower.stats().unwrap().kernel(Verdict::TxAck);
    pair.replicate_until("the fast path", |follower| acks(follower) > 0);
    move_address_to_bridge(&fabric, &mut pair);
    let before = acks(&pair.follower);
    pair.replicate_until("acks from the kernel", |follower| acks(follower) > before);
    pair.replicate_until("the end of the report", |follower| follower.bypassed().is_none());
}

/// With durability `disk`, the program sends no acks, so no Prepare misses it. It still has to respond to quorum reads.
#[test]
fn programs_follow_address_to_bridge_without_kernel_acks() {
    require!(root, tcx);
    let fabric = fabric(2, Family::V4);
    let mut pair = Pair::with_acks(&fabric, Acks::ByCaller);
    pair.replicate_until("the fast path", |follower| follower.stats().unwrap().logged_by_kernel > 0);
    move_address_to_bridge(&fabric, &mut pair);
    let (request, started) = (pair.leader.ask_tail_datagram(1), Instant::now());
    while pair.follower.stats().unwrap().kernel(Verdict::TxTail) == 0 {
        assert!(started.elapsed() < DEADLINE, "no response from the kernel: {:?}", pair.follower.bypassed());
        pair.leader.socket.send_to(&request, pair.follower.local_addr()).unwrap();
        std::thread::sleep(Duration::from_millis(5));
    }
    pair.replicate_until("the end of the report", |follower| follower.bypassed().is_none());
}

/// Returns a pair whose follower has its address on `lo`, so that its route to the leader selects the interface.
fn pair_with_address_on_lo(fabric: &Fabric) -> Pair<'_> {
    let (netns, addr) = (fabric.host(1).netns(), fabric.host(1).addr());
    command(netns, &format!("ip addr add {addr}/32 dev lo"));
    command(netns, &format!("ip addr del {addr}/24 dev eth0"));
    command(netns, &format!("ip route add {} dev eth0", fabric.host(0).addr()));
    let mut pair = Pair::new(fabric);
    pair.replicate_until("the fast path", |follower| follower.stats().unwrap().logged_by_kernel > 0);
    pair
}

#[test]
fn programs_are_attached_once_a_route_appears() {
    require!(root, tcx);
    let fabric = fabric(2, Family::V4);
    let (netns, addr) = (fabric.host(1).netns(), fabric.host(1).addr());
    command(netns, &format!("ip addr add {addr}/32 dev lo"));
    command(netns, &format!("ip addr del {addr}/24 dev eth0"));
    let mut pair = Pair::new(&fabric);
    wait_until("the report", || {
        pair.seen.poll(&mut pair.follower);
        pair.follower.bypassed().is_some_and(|report| report.contains("started without a route"))
    });
    command(netns, &format!("ip route add {} dev eth0", fabric.host(0).addr()));
    pair.replicate_until("acks from the kernel", |follower| {
        follower.stats().unwrap().kernel(Verdict::TxAck) > 0
    });
    pair.replicate_until("the end of the report", |follower| follower.bypassed().is_none());
}

#[test]
fn names_that_are_not_utf8_and_changing_interfaces_fail_no_start() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let (netns, batch) = (fabric.host(1).netns(), tempfile::NamedTempFile::new().unwrap());
    let mut lines = b"link add \xff type veth peer name other\nlink set eth0 alias \xff\n\
        link property add dev eth0 altname \xfe\naddr add 10.200.0.1/32 dev \xff\n"
        .to_vec();
    lines.extend(
        (0..3000)
            .flat_map(|n| format!("addr add 10.201.{}.{}/32 dev other\n", n / 250, n % 250).into_bytes()),
    );
    std::fs::write(&batch, lines).unwrap();
    command(netns, &format!("ip -batch {}", batch.path().display()));
    assert_eq!(
        netns.run(electrode::Interface::all).unwrap().unwrap().iter().filter(|it| it.name == "?").count(),
        1
    );

    std::fs::write(
        &batch,
        "addr add 10.202.0.1/32 dev other\naddr del 10.202.0.1/32 dev other\n".repeat(50_000),
    )
    .unwrap();
    let mut changes = netns.command("ip").arg("-batch").arg(batch.path()).spawn().unwrap();
    let pair = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| Pair::new(&fabric)));
    changes.kill().and_then(|()| changes.wait()).unwrap();
    pair.unwrap().replicate_until("the fast path", |follower| follower.stats().unwrap().logged_by_kernel > 0);
}

#[test]
fn programs_stay_while_routes_are_withdrawn() {
    require!(root, tcx);
    let fabric = fabric(2, Family::V4);
    let Pair { mut follower, netns, mut seen, .. } = pair_with_address_on_lo(&fabric);
    command(netns, &format!("ip route del {}", fabric.host(0).addr()));
    let started = Instant::now();
    let test = || {
        while started.elapsed() < THREE_MONITOR_INTERVALS {
            std::thread::sleep(Duration::from_millis(5));
            seen.poll(&mut follower);
            assert_eq!(follower.bypassed(), None);
        }
    };
    netns.run(test).unwrap();
}

/// The programs follow the outgoing route. If no packet arrives there, the report of the move must not hide that.
#[test]
fn useless_reattachment_is_reported() {
    require!(root, tcx);
    let fabric = fabric(2, Family::V4);
    let mut pair = pair_with_address_on_lo(&fabric);
    for device in ["all", "eth0"] {
        let path = format!("/proc/sys/net/ipv4/conf/{device}/rp_filter");
        pair.netns.run(|| std::fs::write(path, "0")).unwrap().unwrap();
    }
    command(pair.netns, "ip link add eth1 up type veth peer name uplink");
    command(pair.netns, "ip link set uplink up");
    command(pair.netns, &format!("ip route replace {} dev eth1", fabric.host(0).addr()));
    for expected in ["moved to eth1 from eth0", "arrive on another interface"] {
        pair.replicate_until_reported(expected);
    }
}

/// The drops must be reported even though valid packets, such as retransmissions, arrive between the corrupt ones.
#[test]
fn steady_checksum_drops_are_reported_until_they_stop() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let mut pair = Pair::new(&fabric);
    let macs = [0, 1].map(|host| fabric.host(host).mac());
    let (from, to) = (pair.leader.socket.local_addr().unwrap(), pair.follower.local_addr());
    let mut corrupt = [frame::build(macs, from, to, &pair.leader.datagram(&Prepare::op(1)), Checksum::Full)];
    *corrupt[0].last_mut().unwrap() ^= 1;
    pair.replicate_until("the report", |follower| {
        inject(fabric.host(0).netns(), fabric.host(0).interface(), &corrupt);
        follower.bypassed().is_some_and(|report| report.contains("drop_checksum"))
    });
    pair.replicate_until("the end of the report", |follower| follower.bypassed().is_none());
}

/// Coalesced Message packets must not be reported as bypassing the program, because they may be the only
/// traffic that an idle leader receives.
#[test]
fn only_coalesced_prepares_are_reported() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let Pair { leader, mut follower, netns, mut seen, .. } = Pair::new(&fabric);
    let to = follower.local_addr();
    let send = |batch: [Vec<u8>; 2]| {
        set_option(&leader.socket, libc::SOL_UDP, libc::UDP_SEGMENT, batch[0].len() as i32);
        leader.socket.send_to(&batch.concat(), to).unwrap();
        std::thread::sleep(Duration::from_millis(5));
    };
    let test = || {
        let started = Instant::now();
        while started.elapsed() < THREE_MONITOR_INTERVALS {
            send([b"one", b"two"].map(|payload| leader.message_datagram(payload)));
            seen.messages.clear();
            seen.poll_until(&mut follower, "the messages", |seen| seen.messages.len() == 2);
            assert_eq!(follower.bypassed(), None);
        }
        assert!(follower.stats().unwrap().kernel(Verdict::PassFraming) > 0);

        while !follower.bypassed().is_some_and(|report| report.contains("coalesced")) {
            assert!(started.elapsed() < DEADLINE, "{:?}", follower.bypassed());
            send([1, 1].map(|op| leader.datagram(&Prepare::op(op))));
            seen.poll(&mut follower);
        }
    };
    netns.run(test).unwrap();
}

/// With rx-gro-list, only the Prepares that happen to arrive alone take the fast path.
#[test]
fn mostly_coalesced_prepares_are_reported_to_the_tools_too() {
    require!(root);
    let fabric = fabric(2, Family::V4);
    let Pair { leader, mut follower, netns, mut seen, .. } = Pair::new(&fabric);
    let (to, started) = (follower.local_addr(), Instant::now());
    let test = || {
        while !follower.bypassed().is_some_and(|report| report.contains("rx-gro-list")) {
            assert!(started.elapsed() < DEADLINE, "{:?}", follower.bypassed());
            let prepare = leader.datagram(&Prepare::op(1));
            set_option(&leader.socket, libc::SOL_UDP, libc::UDP_SEGMENT, prepare.len() as i32);
            for count in [1, 10] {
                leader.socket.send_to(&prepare.repeat(count), to).unwrap();
            }
            std::thread::sleep(Duration::from_millis(5));
            seen.poll(&mut follower);
        }
        assert!(follower.stats().unwrap().kernel(Verdict::TxAckRepeated) > 0);
        let report = electrode::probe::probe().to_string();
        assert!(report.contains(&format!("the endpoint at {to} misses the fast path: packets")), "{report}");
    };
    netns.run(test).unwrap();
}
