//! A group on networks as people have them: the fast path fits itself to them.

/// The two tests of a scenario: over kernel UDP, and on the fast path.
macro_rules! over_both {
    ($scenario:ident: $udp:ident, $ebpf:ident) => {
        #[test]
        #[ignore = "full tier"]
        fn $udp() {
            if privileged(stringify!($udp)) {
                $scenario(BackendChoice::Udp);
            }
        }

        #[cfg(feature = "ebpf")]
        #[test]
        fn $ebpf() {
            if privileged(stringify!($ebpf)) {
                $scenario(BackendChoice::Ebpf);
            }
        }
    };
}

mod jumbo;
mod mtu;
mod rules;

use std::process::Command;

use crate::common::network::{
    count, hear, ip, is_each, leader, nft, of_any_interface, statuses, under_load, work,
};
use crate::common::{PATIENCE, Redis, free_ports, privileged, program, signal, start, wait_for};
use paxos_demo::cli::BackendChoice;
use paxos_demo::cluster::{Cluster, Spec};
use paxos_demo::stop::Stop;

const MEMBERS: usize = 3;

fn cluster(backend: BackendChoice) -> Cluster {
    let mut spec = Spec::new(MEMBERS).unwrap();
    (spec.program, spec.backend) = (program(), backend);
    start(spec)
}

fn come_back(cluster: &mut Cluster, id: usize) {
    cluster.kill(id).unwrap();
    cluster.restart(id).unwrap();
    cluster.await_ready(PATIENCE, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
}

fn a_member_that_cannot_be_reached(backend: BackendChoice) {
    let cluster = cluster(backend);
    let leader = leader(&cluster);
    let cut = (leader + 1) % MEMBERS;
    under_load(cluster.client().unwrap(), || {
        ip(&cluster, cut, "link set eth0 down");
        hear(&cluster, leader, &format!("replica {cut} does not respond"));
        hear(&cluster, leader, &cluster.config().replicas[cut].to_string());
        ip(&cluster, cut, "link set eth0 up");
        hear(&cluster, leader, &format!("replica {cut} is reachable again"));
    });
    let acks = work(&cluster, &mut cluster.client().unwrap(), 1);
    assert!(backend == BackendChoice::Udp || is_each(acks), "{acks} acks");
}

over_both!(a_member_that_cannot_be_reached: a_member_that_cannot_be_reached_is_named_over_udp, a_member_that_cannot_be_reached_is_named_over_ebpf);

/// A filter closes the port of a member: what its kernel acknowledges passes, all else does not. Its leader names it, and it names
/// the others when it starts.
fn a_closed_port_is_named(backend: BackendChoice) {
    let mut cluster = cluster(backend);
    let mut client = cluster.client().unwrap();
    work(&cluster, &mut client, 1);
    let leader = leader(&cluster);
    let closed = (leader + 1) % MEMBERS;
    let own = cluster.config().replicas[closed];
    let shut = format!(
        "add table inet t; add chain inet t in {{ type filter hook input priority 0; }}; \
         add rule inet t in udp dport {} drop",
        own.port()
    );
    under_load(cluster.client().unwrap(), || {
        nft(&cluster, closed, &shut);
        hear(&cluster, leader, &format!("replica {closed} does not respond"));
        cluster.kill(closed).unwrap();
        cluster.restart(closed).unwrap();
        hear(
            &cluster,
            closed,
            "does not respond: check that it is running, that firewalls allow UDP in both directions",
        );
        hear(
            &cluster,
            closed,
            &format!("Local address {own}, remote address {}", cluster.config().replicas[leader]),
        );
        nft(&cluster, closed, "delete table inet t");
        cluster.await_ready(PATIENCE, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
    });
    let acks = work(&cluster, &mut client, 2);
    assert!(backend == BackendChoice::Udp || is_each(acks), "{acks} acks");
}

over_both!(a_closed_port_is_named: a_closed_port_is_named_over_udp, a_closed_port_is_named_over_ebpf);

#[cfg(feature = "ebpf")]
#[test]
fn a_fast_path_that_somebody_takes_away_is_missed() {
    if !privileged("a_fast_path_that_somebody_takes_away_is_missed") {
        return;
    }
    let mut spec = Spec::new(MEMBERS).unwrap();
    (spec.program, spec.backend) = (program(), BackendChoice::Ebpf);
    spec.tc = paxos_demo::cli::TcChoice::Clsact;
    let cluster = start(spec);
    let mut client = cluster.client().unwrap();
    let followers =
        |status: &paxos_demo::node::NodeStatus| status.replica.role == paxos_demo::status::RoleName::Follower;
    let robbed = statuses(&cluster).iter().position(followers).unwrap();
    let tc = |arguments: &[&str]| {
        let mut tc = cluster.fabric().unwrap().host(robbed).netns().command("tc");
        assert!(tc.args(arguments).status().unwrap().success(), "{arguments:?}");
    };
    let mut until = |is_bypassed: bool| {
        wait_for("the replica to notice", || {
            client.put(b"key", b"value").unwrap();
            let reason = statuses(&cluster)[robbed].node.bypassed.clone();
            (reason.is_some() == is_bypassed).then_some(reason.unwrap_or_default())
        })
    };
    let load = cluster.client().unwrap();
    // A filter that gives everything to the stack: `return TC_ACT_OK`.
    under_load(load, || {
        tc(&["filter", "add", "dev", "eth0", "ingress", "pref", "1", "bpf", "da", "bytecode", "1,6 0 0 0"]);
        let reason = until(true);
        assert!(reason.contains("an earlier program ends the TC chain"), "{reason}");
        tc(&["filter", "del", "dev", "eth0", "ingress", "pref", "1"]);
        until(false);
        hear(&cluster, robbed, "the kernel fast path is in use again");

        tc(&["qdisc", "del", "dev", "eth0", "clsact"]);
        let reason = until(true);
        assert!(reason.contains("detached the eBPF programs from eth0"), "{reason}");
        hear(&cluster, robbed, "the kernel fast path is not in use");

        // What a leader misses first is that nobody copies its broadcasts.
        let leader = leader(&cluster);
        let mut tc = cluster.fabric().unwrap().host(leader).netns().command("tc");
        assert!(tc.args(["qdisc", "del", "dev", "eth0", "clsact"]).status().unwrap().success());
        hear(&cluster, leader, "detached the eBPF programs from eth0");
    });
    work(&cluster, &mut client, 1);
}

/// As a network manager does that sets everything up anew: the programs go with the interface, and come back on the new one.
fn an_interface_can_be_made_again(backend: BackendChoice) {
    let cluster = cluster(backend);
    let mut client = cluster.client().unwrap();
    work(&cluster, &mut client, 1);
    let leader = leader(&cluster);
    let fabric = cluster.fabric().unwrap();
    for (round, host) in [(leader + 1) % MEMBERS, leader].into_iter().enumerate() {
        let (port, addr) = (fabric.port_name(host), fabric.host(host).addr());
        let mac = fabric.host(host).mac().map(|byte| format!("{byte:02x}")).join(":");
        let switch = fabric.switch().path();
        let peer = format!("type veth peer name {port} netns {}", switch.display());
        let plug = format!("link set {port} master {} up", fabric.bridge_name());
        under_load(cluster.client().unwrap(), || {
            ip(&cluster, host, "link delete eth0");
            ip(&cluster, host, &format!("link add eth0 address {mac} {peer}"));
            ip(&cluster, host, &format!("address add {addr}/24 dev eth0"));
            ip(&cluster, host, "link set eth0 up");
            assert!(fabric.switch().command("ip").args(plug.split(' ')).status().unwrap().success());
        });
        if backend == BackendChoice::Udp {
            work(&cluster, &mut client, 2 + round as u8);
            continue;
        }
        hear(&cluster, host, "eth0 was removed or re-created");
        wait_for("the fast path to be back", || {
            let acks = work(&cluster, &mut client, 2 + round as u8);
            is_each(acks).then_some(())
        });
        wait_for("the replica to say so", || statuses(&cluster)[host].node.bypassed.is_none().then_some(()));
    }
}

over_both!(an_interface_can_be_made_again: an_interface_can_be_made_again_over_udp, an_interface_that_is_made_again_gets_its_programs_back);

/// More changes of neighbours at once than a replica can hear of. What counts is among those that get lost.
fn a_storm_of_changes_leaves_the_right_neighbours(backend: BackendChoice) {
    let cluster = cluster(backend);
    let mut client = cluster.client().unwrap();
    work(&cluster, &mut client, 1);
    let leader = leader(&cluster);
    let fabric = cluster.fabric().unwrap();
    let (netns, follower) = (fabric.host(leader).netns(), fabric.host((leader + 1) % MEMBERS));
    let neighbour =
        |addr: &str, mac: &str| format!("neigh replace {addr} lladdr {mac} dev eth0 nud permanent\n");
    let addr = follower.addr().to_string();
    let right = follower.mac().map(|byte| format!("{byte:02x}")).join(":");
    let others = (0..4000).map(|n| {
        neighbour(&format!("10.76.0.{}", 100 + n % 100), &format!("02:00:00:00:00:{:02x}", n % 256))
    });
    let batch = tempfile::NamedTempFile::new().unwrap();
    let lines: String = [neighbour(&addr, "02:00:00:00:00:01")].into_iter().chain(others).collect();
    std::fs::write(batch.path(), lines + &neighbour(&addr, &right)).unwrap();

    let replica = cluster.pid(leader).unwrap();
    under_load(cluster.client().unwrap(), || {
        signal(replica, libc::SIGSTOP);
        let storm = netns.command("ip").arg("-batch").arg(batch.path()).status();
        signal(replica, libc::SIGCONT);
        assert!(storm.unwrap().success());
    });
    if backend == BackendChoice::Ebpf {
        // sk, Eth, Pid, Groups, Rmem, Wmem, Dump, Locks, Drops, Inode.
        let sockets =
            netns.run(|| std::fs::read_to_string("/proc/thread-self/net/netlink")).unwrap().unwrap();
        let drops = |line: &str| line.split_whitespace().nth(8).is_some_and(|drops| drops.parse() != Ok(0));
        assert!(sockets.lines().skip(1).any(drops), "nothing got lost: {sockets}");
    }
    let acks = work(&cluster, &mut client, 2);
    assert!(backend == BackendChoice::Udp || is_each(acks), "{acks} acks");
}

over_both!(a_storm_of_changes_leaves_the_right_neighbours: a_storm_of_changes_harms_no_group_over_udp, a_storm_of_changes_leaves_the_fast_path_its_neighbours);

/// While the group serves its hosts are set up anew: the leader's address goes to a bridge that `eth0` becomes a port of, that of the
/// next one to `lo`, as hosts have it that announce theirs by BGP, and the last one's to a macvlan.
fn a_group_goes_to_other_devices(backend: BackendChoice) {
    let temp = tempfile::tempdir().unwrap();
    let mut spec = Spec::new(MEMBERS).unwrap();
    (spec.program, spec.backend) = (of_any_interface(temp.path()), backend);
    let mut cluster = start(spec);
    let mut client = cluster.client().unwrap();
    work(&cluster, &mut client, 1);
    let leader = leader(&cluster);
    let copies = |cluster: &Cluster| count(&statuses(cluster)[leader], "clone_sent");
    let devices: [(&[&str], &str, &str); MEMBERS] = [
        (&["link add upper type bridge", "link set eth0 master upper"], "upper", "upper"),
        (&[], "lo", "eth0"),
        (&["link add upper link eth0 type macvlan mode bridge"], "upper", "upper"),
    ];
    for (turn, (made, holds, leads)) in devices.into_iter().enumerate() {
        let host = (leader + turn) % MEMBERS;
        let addr = cluster.config().replicas[host].ip();
        under_load(cluster.client().unwrap(), || {
            made.iter().for_each(|line| ip(&cluster, host, line));
            ip(&cluster, host, &format!("link set {holds} up"));
            ip(&cluster, host, &format!("address add {addr}/32 dev {holds}"));
            ip(&cluster, host, &format!("address del {addr}/24 dev eth0"));
            ip(&cluster, host, &format!("route replace 10.76.0.0/24 dev {leads} src {addr}"));
            if holds == "upper" {
                // Otherwise the parent of a macvlan answers for it.
                let netns = cluster.fabric().unwrap().host(host).netns();
                let strict = || std::fs::write("/proc/sys/net/ipv4/conf/all/arp_ignore", "1");
                netns.run(strict).unwrap().unwrap();
            }
            for other in (0..=MEMBERS).filter(|other| *other != host) {
                ip(&cluster, other, "neigh flush all");
            }
        });
        if backend == BackendChoice::Ebpf {
            wait_for("the fast path to be back", || {
                let before = copies(&cluster);
                let acks = work(&cluster, &mut client, 2 + turn as u8);
                (is_each(acks) && is_each(copies(&cluster) - before)).then_some(())
            });
        }
        work(&cluster, &mut client, 12 + turn as u8);
    }
    // Whoever starts there finds the way, too.
    for id in 0..MEMBERS {
        let mut check = Command::new("nsenter");
        check.arg(format!("--net={}", cluster.fabric().unwrap().host(id).netns().path().display()));
        let check = check.arg(program()).arg("check").arg(cluster.config_path()).output().unwrap();
        let by = if id == (leader + 1) % MEMBERS { "eth0" } else { "upper" };
        let said = String::from_utf8_lossy(&check.stdout);
        assert!(said.contains(&format!("local, on {by} (MTU")), "{said}");
        under_load(cluster.client().unwrap(), || come_back(&mut cluster, id));
    }
    let acks = work(&cluster, &mut client, 30);
    assert!(backend == BackendChoice::Udp || is_each(acks), "{acks} acks");
}

over_both!(a_group_goes_to_other_devices: a_group_over_udp_goes_to_other_devices, the_fast_path_goes_to_other_devices);

/// Whose routes go by who sends: what a host sends in its own name has another way than all else, which here has none.
fn routes_that_go_by_the_sender_are_followed(backend: BackendChoice) {
    let mut spec = Spec::new(MEMBERS).unwrap();
    (spec.program, spec.backend, spec.resp_port) = (program(), backend, Some(free_ports(MEMBERS as u16)));
    let cluster = start(spec);
    let mut client = cluster.client().unwrap();
    work(&cluster, &mut client, 1);
    for host in 0..MEMBERS {
        let own = cluster.config().replicas[host].ip();
        under_load(cluster.client().unwrap(), || {
            ip(&cluster, host, "route add 10.76.0.0/24 dev eth0 table 100");
            ip(&cluster, host, &format!("rule add from {own} lookup 100"));
            ip(&cluster, host, "route del 10.76.0.0/24 dev eth0");
            ip(&cluster, host, "route add unreachable 10.76.0.0/24");
        });
        let mut redis = Redis::connect(cluster.resp_address(host).expect("asked for"));
        assert_eq!(redis.call(&["SET", "key", &host.to_string()]), "+OK", "clients at host {host}");
    }
    work(&cluster, &mut client, 2);
    let acks = work(&cluster, &mut client, 3);
    assert!(backend == BackendChoice::Udp || is_each(acks), "{acks} acks");
}

over_both!(routes_that_go_by_the_sender_are_followed: routes_that_go_by_the_sender_are_followed_over_udp, routes_that_go_by_the_sender_are_followed_by_the_fast_path);
