//! A program that leaves XDP because of VLANs.

use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant};

use super::*;
use crate::config::{Backend, EndpointConfig, TcMechanism, UdpSend};
use crate::endpoint::{Event, Round};
use crate::fabric::{Fabric, FabricConfig};
use crate::net::ethtool;
use crate::privileges::limit_to;
use crate::probe::{TCX, kernel_at_least};
use crate::types::{OpNumber, ReplicaId, View};
use crate::{PassStub, attach_pass_stub};

const ETHTOOL_SGRO: u32 = 0x2c;
const PATIENCE: Duration = Duration::from_secs(30);

/// A leader over sockets, and a follower with its program at XDP, on a device that joins packets.
struct Pair {
    leader: Endpoint,
    follower: Endpoint,
    ops: u64,
    fabric: Fabric,
    _stub: PassStub,
}

impl Pair {
    fn new(test: &str, tc: TcMechanism) -> Option<Self> {
        let Ok(fabric) = Fabric::new(FabricConfig { hosts: 2, ..FabricConfig::default() }) else {
            electrode_testkit::skip(test, "it needs root");
            return None;
        };
        fabric.host(1).netns().run(|| ethtool("eth0", ETHTOOL_SGRO, 1)).unwrap().unwrap();
        // Native XDP on a virtual cable needs a program at its other end.
        let stub = fabric.switch().run(|| attach_pass_stub(&fabric.port_name(1))).unwrap().unwrap();
        let members: Vec<SocketAddr> = (0..2).map(|host| (fabric.host(host).addr(), 7000).into()).collect();
        let open = |host: usize, backend| {
            let mut config = EndpointConfig::new(members.clone(), ReplicaId(host as u8));
            (config.backend, config.tc) = (backend, tc);
            // `auto` takes XDP on what seems to be a network card.
            let card = |config: &_| Ok(Interface { kind: None, ..Interface::carrying(config)? });
            fabric.host(host).netns().run(|| Endpoint::open_on(config, card)).unwrap().unwrap()
        };
        let (mut leader, mut follower) = (open(0, Backend::Udp(UdpSend::Mmsg)), open(1, Backend::Ebpf));
        leader.gate().lead(View(0), OpNumber(0)).unwrap();
        follower.gate().follow(View(0), ReplicaId(0), OpNumber(0)).unwrap();
        let mut pair = Self { leader, follower, ops: 0, fabric, _stub: stub };
        pair.commit();
        assert_eq!((pair.follower.choice().hook, pair.takes_joined()), ("xdp", true));
        Some(pair)
    }

    fn commit(&mut self) {
        self.ops += 1;
        let op = OpNumber(self.ops);
        self.follower.elec_poll_message(10, &mut |_| {}).unwrap();
        let round = Round::majority(2, ReplicaId(0), op..=op, OpNumber(self.ops - 1));
        self.leader.elec_broadcast(&round, b"an op").unwrap();
        let (since, mut done) = (Instant::now(), false);
        while !done {
            assert!(since.elapsed() < PATIENCE, "op {op}");
            self.leader
                .elec_poll_message(10, &mut |event| done |= matches!(event, Event::Quorum { .. }))
                .unwrap();
            self.follower.elec_poll_message(10, &mut |_| {}).unwrap();
        }
    }

    /// VLANs come, and the process has given up its capabilities. What it says.
    fn meet_vlans(&mut self) -> String {
        let netns = self.fabric.host(1).netns();
        let follower = &mut self.follower;
        let vlan = "link add upper link eth0 type vlan id 7".split(' ');
        let has_vlans = netns.command("ip").args(vlan).output().unwrap().status.success();
        let notice = || {
            limit_to(0).unwrap();
            if !has_vlans {
                println!("this kernel has no VLANs");
                follower.leave_xdp();
            }
            let since = Instant::now();
            while follower.bypassed().is_none() {
                assert!(since.elapsed() < PATIENCE, "the VLAN is not noticed");
                follower.look_around();
                std::thread::sleep(Duration::from_millis(5));
            }
            follower.bypassed().unwrap().to_owned()
        };
        netns.run(notice).unwrap()
    }

    fn takes_joined(&self) -> bool {
        let (mut joined, mut bytes): (libc::c_int, _) = (0, size_of::<libc::c_int>() as libc::socklen_t);
        let fd = self.follower.socket.socket().as_raw_fd();
        // SAFETY: room for an int, and its size.
        let got = unsafe {
            libc::getsockopt(fd, libc::SOL_UDP, libc::UDP_GRO, (&raw mut joined).cast(), &raw mut bytes)
        };
        assert_eq!(got, 0);
        joined != 0
    }

    fn acked_by_kernel(&self) -> u64 {
        self.follower.stats().unwrap().kernel(Verdict::TxAck)
    }
}

#[test]
fn a_program_goes_from_xdp_to_tc() {
    if !kernel_at_least(TCX) {
        return;
    }
    let Some(mut pair) = Pair::new("a_program_goes_from_xdp_to_tc", TcMechanism::Auto) else { return };
    let said = pair.meet_vlans();
    assert!(said.contains("VLANs that eth0 carries") && said.contains("attached again"), "{said}");
    assert_eq!((pair.follower.choice().hook, pair.takes_joined()), ("tc", false));
    pair.commit();
    assert_eq!(pair.acked_by_kernel(), 2);
    pair.follower.look_for_bypass();
    assert_eq!(pair.follower.bypassed(), None);
}

/// A filter takes privileges.
#[test]
fn where_there_are_no_links_a_program_comes_off_xdp() {
    const NAME: &str = "where_there_are_no_links_a_program_comes_off_xdp";
    let Some(mut pair) = Pair::new(NAME, TcMechanism::Clsact) else { return };
    let said = pair.meet_vlans();
    assert!(said.contains("VLANs that eth0 carries") && said.contains("started again"), "{said}");
    let acked = pair.acked_by_kernel();
    (0..2 * ENOUGH).for_each(|_| pair.commit());
    assert_eq!(pair.acked_by_kernel(), acked);
    pair.follower.look_for_bypass();
    assert_eq!(pair.follower.bypassed(), Some(&*said), "nobody took it off");
}
