//! Packets that reach their member without meeting its program: it takes them all the same, and says why they come so.

use std::time::{Duration, Instant};

use crate::common::actor::{Actor, Prepare};
use crate::common::capture::inject;
use crate::common::foreign::{Foreign, command};
use crate::common::group::{Seen, open};
use crate::common::hosts::{DEADLINE, fabric};
use crate::common::raw::set_option;
use crate::common::{has_tcx, privileged};
use electrode::Endpoint;
use electrode::abi::Verdict;
use electrode::config::Backend;
use electrode::fabric::{Fabric, Family, NetNs};
use electrode::model::frame::{self, Checksum};
use electrode::types::{OpNumber, ReplicaId, View};

/// A leader at host 0, and what it and its follower at host 1 have done.
struct Pair<'a> {
    leader: Actor,
    follower: Endpoint,
    netns: &'a NetNs,
    seen: Seen,
    op: u64,
}

impl<'a> Pair<'a> {
    fn new(fabric: &'a Fabric) -> Self {
        let mut follower = open(fabric, 2, 1, &|c| c.backend = Backend::Ebpf);
        follower.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
        let (leader, netns) = (Actor::new(fabric, 0), fabric.host(1).netns());
        Self { leader, follower, netns, seen: Seen::default(), op: 0 }
    }

    /// Op after op arrives, until something holds.
    fn work_until(&mut self, what: &str, holds: impl Fn(&Endpoint) -> bool) {
        let since = Instant::now();
        while !holds(&self.follower) {
            assert!(since.elapsed() < DEADLINE, "{what}: {:?}", self.follower.bypassed());
            self.op += 1;
            self.leader.prepare_ops(self.follower.local_addr(), [self.op]);
            let Self { follower, seen, op, .. } = self;
            self.netns.run(|| seen.until(follower, "the op", |seen| seen.log.len() as u64 == *op)).unwrap();
        }
    }

    /// Without the program, and then with it again.
    fn says_why(&mut self, reason: &str, mend: impl FnOnce()) {
        self.work_until(reason, |follower| follower.bypassed().is_some_and(|why| why.contains(reason)));
        assert_eq!(self.follower.stats().unwrap().logged_by_kernel, 0);
        mend();
        self.work_until("the fast path", |follower| follower.bypassed().is_none());
        assert!(self.follower.stats().unwrap().logged_by_kernel > 0);
    }
}

#[test]
fn a_program_in_front_that_ends_the_line() {
    const NAME: &str = "a_program_in_front_that_ends_the_line";
    if !privileged(NAME) || !has_tcx(NAME) {
        return;
    }
    let fabric = fabric(2, Family::V4);
    let in_front = Foreign::ending_the_line(fabric.host(1).netns());
    Pair::new(&fabric).says_why("an earlier program ends the TC chain", || drop(in_front));
}

/// Gives host 1 a macvlan above `eth0`, and its address to that. Whether this kernel has such devices.
fn address_to_macvlan(fabric: &Fabric) -> bool {
    let (netns, addr) = (fabric.host(1).netns(), fabric.host(1).addr());
    let made =
        netns.command("ip").args("link add upper link eth0 type macvlan mode bridge".split(' ')).output();
    if !made.unwrap().status.success() {
        println!("this kernel has no macvlan");
        return false;
    }
    command(netns, &format!("ip addr add {addr}/24 dev upper"));
    command(netns, "ip link set upper up");
    command(netns, &format!("ip addr del {addr}/24 dev eth0"));
    true
}

/// Where host 0 sends what is for host 1.
fn reach_at(fabric: &Fabric, mac: &str) {
    let addr = fabric.host(1).addr();
    command(fabric.host(0).netns(), &format!("ip neigh replace {addr} lladdr {mac} dev eth0 nud permanent"));
}

fn mac_of(fabric: &Fabric, device: &str) -> String {
    let shown = command(fabric.host(1).netns(), &format!("ip -brief link show dev {device}"));
    shown.split_whitespace().nth(2).unwrap().to_owned()
}

/// The parent answers for the address of a macvlan beside it, and gets its packets.
#[test]
fn a_macvlan_beside_its_parent() {
    if !privileged("a_macvlan_beside_its_parent") {
        return;
    }
    let fabric = fabric(2, Family::V4);
    if !address_to_macvlan(&fabric) {
        return;
    }
    reach_at(&fabric, &mac_of(&fabric, "eth0"));
    let mend = || reach_at(&fabric, &mac_of(&fabric, "upper"));
    Pair::new(&fabric).says_why("arrive on another interface", mend);
}

/// As some bonds have it, and bridges: the stack takes such frames, and the program leaves them to it.
#[test]
fn frames_for_another_hardware_address() {
    if !privileged("frames_for_another_hardware_address") {
        return;
    }
    let fabric = fabric(2, Family::V4);
    reach_at(&fabric, "ff:ff:ff:ff:ff:ff");
    let mend = || reach_at(&fabric, &mac_of(&fabric, "eth0"));
    Pair::new(&fabric).says_why("not addressed to the MAC address of", mend);
}

#[test]
fn an_address_that_goes_to_another_interface_takes_the_programs_along() {
    const NAME: &str = "an_address_that_goes_to_another_interface_takes_the_programs_along";
    if !privileged(NAME) || !has_tcx(NAME) {
        return;
    }
    let fabric = fabric(2, Family::V4);
    let mut pair = Pair::new(&fabric);
    let logged = |follower: &Endpoint| follower.stats().unwrap().logged_by_kernel;
    pair.work_until("the fast path", |follower| logged(follower) > 0);
    if !address_to_macvlan(&fabric) {
        return;
    }
    reach_at(&fabric, &mac_of(&fabric, "upper"));
    let said = "moved to upper from eth0; the programs were reattached";
    pair.work_until(said, |follower| follower.bypassed().is_some_and(|why| why.contains(said)));
    let before = logged(&pair.follower);
    pair.work_until("the fast path", |follower| logged(follower) > before);
    pair.work_until("its end", |follower| follower.bypassed().is_none());
}

/// Valid packets keep arriving between the corrupt ones, as retransmissions do.
#[test]
fn steady_checksum_drops_are_reported_until_they_stop() {
    if !privileged("steady_checksum_drops_are_reported_until_they_stop") {
        return;
    }
    let fabric = fabric(2, Family::V4);
    let mut pair = Pair::new(&fabric);
    let macs = [0, 1].map(|host| fabric.host(host).mac());
    let (from, to) = (pair.leader.socket.local_addr().unwrap(), pair.follower.local_addr());
    let mut corrupt = [frame::build(macs, from, to, &pair.leader.datagram(&Prepare::op(1)), Checksum::Full)];
    *corrupt[0].last_mut().unwrap() ^= 1;
    pair.work_until("the report", |follower| {
        inject(fabric.host(0).netns(), fabric.host(0).interface(), &corrupt);
        follower.bypassed().is_some_and(|why| why.contains("drop_checksum"))
    });
    pair.work_until("the end of the report", |follower| follower.bypassed().is_none());
}

/// An idle leader receives nothing but such batches of messages.
#[test]
fn coalesced_prepares_are_reported_but_coalesced_messages_are_not() {
    if !privileged("coalesced_prepares_are_reported_but_coalesced_messages_are_not") {
        return;
    }
    const THREE_CHECKS: Duration = Duration::from_millis(1600);
    let fabric = fabric(2, Family::V4);
    let Pair { leader, mut follower, netns, mut seen, .. } = Pair::new(&fabric);
    let to = follower.local_addr();
    let send = |batch: [Vec<u8>; 2]| {
        set_option(&leader.socket, libc::SOL_UDP, libc::UDP_SEGMENT, batch[0].len() as i32);
        leader.socket.send_to(&batch.concat(), to).unwrap();
        std::thread::sleep(Duration::from_millis(5));
    };
    let test = || {
        let since = Instant::now();
        while since.elapsed() < THREE_CHECKS {
            send([b"one", b"two"].map(|payload| leader.message_datagram(payload)));
            seen.messages.clear();
            seen.until(&mut follower, "the messages", |seen| seen.messages.len() == 2);
            assert_eq!(follower.bypassed(), None);
        }
        assert!(follower.stats().unwrap().kernel(Verdict::PassFraming) > 0);

        while !follower.bypassed().is_some_and(|why| why.contains("coalesced")) {
            assert!(since.elapsed() < DEADLINE, "{:?}", follower.bypassed());
            send([1, 1].map(|op| leader.datagram(&Prepare::op(op))));
            seen.poll(&mut follower);
        }
    };
    netns.run(test).unwrap();
}
