//! Clusters whose network is reconfigured while they serve.

mod fallback;
mod input_rules;
mod jumbo;
mod mtu;
mod rules;

use crate::harness::*;

const MEMBERS: usize = 3;

/// Starts a cluster and writes to it, so that all neighbours are resolved. Also returns the client and the leader.
fn start_and_warm_up(spec: Spec) -> (Cluster, Client, usize) {
    let cluster = start(spec);
    let mut client = cluster.client().unwrap();
    write_and_verify(&cluster, &mut client, 1);
    let leader = leader(&cluster);
    (cluster, client, leader)
}

fn unreachable_member_is_reported(backend: BackendChoice) {
    let cluster = start(virtual_hosts(MEMBERS, backend));
    let leader = leader(&cluster);
    let disconnected = (leader + 1) % MEMBERS;
    under_load(cluster.client().unwrap(), || {
        ip(&cluster, disconnected, "link set eth0 down");
        wait_for_log(&cluster, leader, &format!("replica {disconnected} does not respond"));
        wait_for_log(&cluster, leader, &cluster.config().replicas[disconnected].to_string());
        ip(&cluster, disconnected, "link set eth0 up");
        wait_for_log(&cluster, leader, &format!("replica {disconnected} is reachable again"));
    });
    let acks = write_and_verify(&cluster, &mut cluster.client().unwrap(), 1);
    assert!(backend == BackendChoice::Udp || covers_most_writes(acks), "{acks} acks");
}

over_both_backends!(unreachable_member_is_reported);

/// A firewall input rule drops a member's traffic. The leader must report that member as unreachable. After a restart, the member must
/// report its peers as unreachable.
fn blocked_port_is_reported(backend: BackendChoice) {
    let (mut cluster, mut client, leader) = start_and_warm_up(virtual_hosts(MEMBERS, backend));
    let blocked = (leader + 1) % MEMBERS;
    let address = cluster.config().replicas[blocked];
    let drop_rule = format!(
        "add table inet t; add chain inet t in {{ type filter hook input priority 0; }}; \
         add rule inet t in udp dport {} drop",
        address.port()
    );
    under_load(cluster.client().unwrap(), || {
        nft(&cluster, blocked, &drop_rule);
        wait_for_log(&cluster, leader, &format!("replica {blocked} does not respond"));
        cluster.kill(blocked).unwrap();
        cluster.restart(blocked).unwrap();
        wait_for_log(
            &cluster,
            blocked,
            "does not respond: check that it is running and not overloaded, that firewalls allow UDP in both directions",
        );
        wait_for_log(
            &cluster,
            blocked,
            &format!("Local address {address}, remote address {}", cluster.config().replicas[leader]),
        );
        nft(&cluster, blocked, "delete table inet t");
        await_ready(&mut cluster);
    });
    let acks = write_and_verify(&cluster, &mut client, 2);
    assert!(backend == BackendChoice::Udp || covers_most_writes(acks), "{acks} acks");
}

over_both_backends!(blocked_port_is_reported, ignore = "release tier");

#[cfg(feature = "ebpf")]
#[test]
fn bypassed_fast_path_is_reported() {
    require_root!();
    let mut spec = virtual_hosts(MEMBERS, BackendChoice::Ebpf);
    spec.tc = electrode_server::server::choices::TcChoice::Clsact;
    let cluster = start(spec);
    let mut client = cluster.client().unwrap();
    let follower = (leader(&cluster) + 1) % MEMBERS;
    let tc = |arguments: &[&str]| succeed(host_netns(&cluster, follower).command("tc").args(arguments));
    let mut await_bypassed = |is_bypassed: bool| {
        wait_for("the replica to notice", || {
            client.put(b"key", b"value").unwrap();
            let reason = statuses(&cluster)[follower].node.bypassed.clone();
            (reason.is_some() == is_bypassed).then_some(reason.unwrap_or_default())
        })
    };
    let check = |namespaces: &[&str]| {
        let mut command = host_netns(&cluster, follower).command("unshare");
        stdout(&succeed(command.args(namespaces).arg(program()).arg("check").arg(cluster.config_path())))
    };
    assert!(check(&[]).contains("backend of `auto`: ebpf"), "{}", check(&[]));
    if std::path::Path::new("/proc/self/timens_offsets").exists() {
        let report = check(&["--time", "--monotonic", "100", "--fork"]);
        assert!(report.contains("`auto`: udp") && report.contains("time namespace"), "{report}");
    }
    let load = cluster.client().unwrap();
    // Install an earlier TC filter that returns `TC_ACT_OK` for every packet, so that the replica's program never runs.
    under_load(load, || {
        tc(&["filter", "add", "dev", "eth0", "ingress", "pref", "1", "bpf", "da", "bytecode", "1,6 0 0 0"]);
        let reason = await_bypassed(true);
        assert!(reason.contains("an earlier program ends the TC chain"), "{reason}");
        assert!(check(&[]).contains(&format!("misses the fast path: {reason}")), "{}", check(&[]));
        tc(&["filter", "del", "dev", "eth0", "ingress", "pref", "1"]);
        await_bypassed(false);
        wait_for_log(&cluster, follower, "the kernel fast path is in use again");

        tc(&["qdisc", "del", "dev", "eth0", "clsact"]);
        // The status may show the missed packets up to a second before the thread that follows the network finds their cause.
        await_bypassed(true);
        let warning = "so replication is slower: another process detached the eBPF programs from eth0";
        wait_for_log(&cluster, follower, warning);

        // On a leader, the first symptom of detached programs is that its broadcasts are no longer cloned.
        let leader = leader(&cluster);
        let mut tc = host_netns(&cluster, leader).command("tc");
        assert!(tc.args(["qdisc", "del", "dev", "eth0", "clsact"]).status().unwrap().success());
        wait_for_log(&cluster, leader, "detached the eBPF programs from eth0");
    });
    write_and_verify(&cluster, &mut client, 1);
}

/// A network manager may delete and recreate an interface. The programs must be attached to the new one.
fn recreated_interface_is_reattached(backend: BackendChoice) {
    let (cluster, mut client, leader) = start_and_warm_up(virtual_hosts(MEMBERS, backend));
    let fabric = cluster.fabric().unwrap();
    for (round, host) in [(leader + 1) % MEMBERS, leader].into_iter().enumerate() {
        let (port, addr) = (fabric.port_name(host), fabric.host(host).addr());
        let mac = fabric.host(host).mac().map(|byte| format!("{byte:02x}")).join(":");
        let switch = fabric.switch().path();
        let peer = format!("type veth peer name {port} netns {}", switch.display());
        let attach_to_bridge = format!("link set {port} master {} up", fabric.bridge_name());
        under_load(cluster.client().unwrap(), || {
            ip(&cluster, host, "link delete eth0");
            ip(&cluster, host, &format!("link add eth0 address {mac} {peer}"));
            ip(&cluster, host, &format!("address add {addr}/24 dev eth0"));
            ip(&cluster, host, "link set eth0 up");
            assert!(
                fabric.switch().command("ip").args(attach_to_bridge.split(' ')).status().unwrap().success()
            );
        });
        if backend == BackendChoice::Udp {
            write_and_verify(&cluster, &mut client, 2 + round as u8);
            continue;
        }
        wait_for_log(&cluster, host, "eth0 was removed or re-created");
        wait_until("the fast path to be back", || {
            let acks = write_and_verify(&cluster, &mut client, 2 + round as u8);
            covers_most_writes(acks)
        });
        wait_until("the status to report it", || statuses(&cluster)[host].node.bypassed.is_none());
    }
}

over_both_backends!(recreated_interface_is_reattached);

/// Neighbour updates overflow the replica's netlink socket, and the relevant update is among the lost ones.
fn neighbours_resync_after_netlink_overflow(backend: BackendChoice) {
    let (cluster, mut client, leader) = start_and_warm_up(virtual_hosts(MEMBERS, backend));
    let fabric = cluster.fabric().unwrap();
    let (netns, follower) = (fabric.host(leader).netns(), fabric.host((leader + 1) % MEMBERS));
    let neighbour =
        |addr: &str, mac: &str| format!("neigh replace {addr} lladdr {mac} dev eth0 nud permanent\n");
    let addr = follower.addr().to_string();
    let correct_mac = follower.mac().map(|byte| format!("{byte:02x}")).join(":");
    let others = (0..4000).map(|n| {
        neighbour(&format!("10.76.0.{}", 100 + n % 100), &format!("02:00:00:00:00:{:02x}", n % 256))
    });
    let batch = tempfile::NamedTempFile::new().unwrap();
    let lines: String = [neighbour(&addr, "02:00:00:00:00:01")].into_iter().chain(others).collect();
    std::fs::write(batch.path(), lines + &neighbour(&addr, &correct_mac)).unwrap();

    let replica = cluster.pid(leader).unwrap();
    under_load(cluster.client().unwrap(), || {
        signal(replica, libc::SIGSTOP);
        let status = netns.command("ip").arg("-batch").arg(batch.path()).status();
        signal(replica, libc::SIGCONT);
        assert!(status.unwrap().success());
    });
    if backend == BackendChoice::Ebpf {
        // The columns are sk, Eth, Pid, Groups, Rmem, Wmem, Dump, Locks, Drops and Inode.
        let sockets =
            netns.run(|| std::fs::read_to_string("/proc/thread-self/net/netlink")).unwrap().unwrap();
        let drops = |line: &str| line.split_whitespace().nth(8).is_some_and(|drops| drops.parse() != Ok(0));
        assert!(sockets.lines().skip(1).any(drops), "no netlink socket overflowed: {sockets}");
    }
    let acks = write_and_verify(&cluster, &mut client, 2);
    assert!(backend == BackendChoice::Udp || covers_most_writes(acks), "{acks} acks");
}

over_both_backends!(neighbours_resync_after_netlink_overflow);

/// The leader's address moves to a bridge over `eth0`, the next member's to `lo` (as with BGP), and the last
/// member's to a macvlan.
fn addresses_move_to_other_devices(backend: BackendChoice) {
    let temp = tempfile::tempdir().unwrap();
    let spec = Spec { program: interface_detecting_program(temp.path()), ..virtual_hosts(MEMBERS, backend) };
    let (mut cluster, mut client, leader) = start_and_warm_up(spec);
    let devices: [(&[&str], &str, &str); MEMBERS] = [
        (&["link add upper type bridge", "link set eth0 master upper"], "upper", "upper"),
        (&[], "lo", "eth0"),
        (&["link add upper link eth0 type macvlan mode bridge"], "upper", "upper"),
    ];
    for (round, (ip_commands, address_device, route_device)) in devices.into_iter().enumerate() {
        let host = (leader + round) % MEMBERS;
        let addr = cluster.config().replicas[host].ip();
        under_load(cluster.client().unwrap(), || {
            ip_commands.iter().for_each(|line| ip(&cluster, host, line));
            ip(&cluster, host, &format!("link set {address_device} up"));
            ip(&cluster, host, &format!("address add {addr}/32 dev {address_device}"));
            ip(&cluster, host, &format!("address del {addr}/24 dev eth0"));
            ip(&cluster, host, &format!("route replace 10.76.0.0/24 dev {route_device} src {addr}"));
            if address_device == "upper" {
                // Without `arp_ignore`, the parent device would answer ARP requests for the macvlan's address.
                let netns = host_netns(&cluster, host);
                let set_arp_ignore = || std::fs::write("/proc/sys/net/ipv4/conf/all/arp_ignore", "1");
                netns.run(set_arp_ignore).unwrap().unwrap();
            }
            for other in (0..=MEMBERS).filter(|other| *other != host) {
                ip(&cluster, other, "neigh flush all");
            }
        });
        if backend == BackendChoice::Ebpf {
            wait_for_fast_path(&cluster, 2 + round as u8);
        }
        write_and_verify(&cluster, &mut client, 12 + round as u8);
    }
    // Restarted replicas detect the new interfaces too.
    for id in 0..MEMBERS {
        let check = host_netns(&cluster, id)
            .command(program())
            .arg("check")
            .arg(cluster.config_path())
            .output()
            .unwrap();
        let device = if id == (leader + 1) % MEMBERS { "eth0" } else { "upper" };
        let report = String::from_utf8_lossy(&check.stdout);
        assert!(report.contains(&format!("local, on {device} (MTU")), "{report}");
        under_load(cluster.client().unwrap(), || restart(&mut cluster, id));
    }
    let acks = write_and_verify(&cluster, &mut client, 30);
    assert!(backend == BackendChoice::Udp || covers_most_writes(acks), "{acks} acks");
}

over_both_backends!(addresses_move_to_other_devices, ignore = "release tier");

/// With policy routing, only packets with the host's own source address have a route.
fn source_based_routes_are_followed(backend: BackendChoice) {
    let spec = Spec { resp_port: Some(free_ports(MEMBERS as u16)), ..virtual_hosts(MEMBERS, backend) };
    let (cluster, mut client, _) = start_and_warm_up(spec);
    for host in 0..MEMBERS {
        let address = cluster.config().replicas[host].ip();
        under_load(cluster.client().unwrap(), || {
            ip(&cluster, host, "route add 10.76.0.0/24 dev eth0 table 100");
            ip(&cluster, host, &format!("rule add from {address} lookup 100"));
            ip(&cluster, host, "route del 10.76.0.0/24 dev eth0");
            ip(&cluster, host, "route add unreachable 10.76.0.0/24");
        });
        let mut redis = connect_redis(&cluster, host);
        assert_eq!(redis.call(&["SET", "key", &host.to_string()]), "+OK", "clients at host {host}");
    }
    write_and_verify(&cluster, &mut client, 2);
    let acks = write_and_verify(&cluster, &mut client, 3);
    assert!(backend == BackendChoice::Udp || covers_most_writes(acks), "{acks} acks");
}

over_both_backends!(source_based_routes_are_followed);
