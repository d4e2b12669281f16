//! Whole groups on the kinds of interface that hosts have their address on, and with IPsec: under load, with a leader that dies. A
//! kernel without one of them says so; `scripts/kernels` has some with all of them.
#![cfg(feature = "ebpf")]

use crate::common::network::{
    count, ip, is_each, leader, of_any_interface, statuses, try_ip, under_load, work,
};
use crate::common::{PATIENCE, privileged, start, wait_for};
use paxos_demo::cli::BackendChoice;
use paxos_demo::cluster::{Cluster, Spec};
use paxos_demo::status::RoleName;
use paxos_demo::stop::Stop;

const MEMBERS: usize = 3;

fn group() -> (tempfile::TempDir, Cluster) {
    let temp = tempfile::tempdir().unwrap();
    let mut spec = Spec::new(MEMBERS).unwrap();
    (spec.program, spec.backend) = (of_any_interface(temp.path()), BackendChoice::Ebpf);
    let cluster = start(spec);
    work(&cluster, &mut cluster.client().unwrap(), 1);
    (temp, cluster)
}

/// Somebody writes while the leader is killed and comes back.
fn survives_its_leader(cluster: &mut Cluster) {
    under_load(cluster.client().unwrap(), || {
        let dead = leader(cluster);
        cluster.kill(dead).unwrap();
        wait_for("another leader", || {
            let all = cluster.statuses(std::time::Duration::from_millis(500)).unwrap();
            all.iter().flatten().any(|status| status.replica.role == RoleName::Leader).then_some(())
        });
        cluster.restart(dead).unwrap();
        cluster.await_ready(PATIENCE, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
    });
}

/// Kernels copy each write and acknowledge it, if not at once.
fn takes_the_fast_path(cluster: &Cluster) {
    let mut client = cluster.client().unwrap();
    let copies = || statuses(cluster).iter().map(|status| count(status, "clone_sent")).sum::<u64>();
    wait_for("the fast path", || {
        let before = copies();
        let acks = work(cluster, &mut client, 2);
        (is_each(acks) && is_each(copies() - before)).then_some(())
    });
}

/// While the group serves, all hosts' addresses go from `eth0` to `upper`, made as these lines say.
fn goes_to(test: &str, made: &[&str]) {
    if !privileged(test) {
        return;
    }
    let (_temp, mut cluster) = group();
    // The last one is the clients'.
    for host in 0..=MEMBERS {
        let addr = cluster.fabric().unwrap().host(host).addr();
        for line in made {
            if let Err(error) = try_ip(&cluster, host, line) {
                assert_eq!(host, 0, "{line}: {error}");
                return println!("this kernel has no `{line}`: {error}");
            }
        }
        ip(&cluster, host, "address flush dev eth0");
        ip(&cluster, host, "link set upper up");
        ip(&cluster, host, &format!("address add {addr}/24 dev upper"));
        let netns = cluster.fabric().unwrap().host(host).netns();
        netns.run(|| std::fs::write("/proc/sys/net/ipv4/conf/all/arp_ignore", "1")).unwrap().unwrap();
    }
    for host in 0..=MEMBERS {
        ip(&cluster, host, "neigh flush all");
    }
    if electrode::probe::kernel_version().is_none_or(|version| version < electrode::probe::TCX) {
        // There programs go to another interface with their replica.
        for id in 0..MEMBERS {
            cluster.kill(id).unwrap();
            cluster.restart(id).unwrap();
            cluster.await_ready(PATIENCE, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
        }
    }
    takes_the_fast_path(&cluster);
    survives_its_leader(&mut cluster);
    takes_the_fast_path(&cluster);
}

#[test]
fn a_group_on_macvlans() {
    goes_to("a_group_on_macvlans", &["link add upper link eth0 type macvlan mode bridge"]);
}

#[test]
fn a_group_on_ipvlans() {
    goes_to("a_group_on_ipvlans", &["link add upper link eth0 type ipvlan mode l2"]);
}

#[test]
fn a_group_on_a_vlan() {
    goes_to("a_group_on_a_vlan", &["link add upper link eth0 type vlan id 7"]);
}

#[test]
fn a_group_on_bonds() {
    let bond = [
        "link add upper type bond mode active-backup miimon 10",
        "link set eth0 down",
        "link set eth0 master upper",
    ];
    goes_to("a_group_on_bonds", &bond);
}

/// Two of the three encrypt what they say to each other; the third one's copies are made by the program.
#[test]
fn a_group_with_ipsec() {
    if !privileged("a_group_with_ipsec") {
        return;
    }
    let (_temp, mut cluster) = group();
    let first = leader(&cluster);
    let hosts = [first, (first + 1) % MEMBERS];
    let addrs = hosts.map(|host| cluster.config().replicas[host].ip());
    let ways = [(1, addrs), (2, [addrs[1], addrs[0]])];
    for (host, spi) in hosts.into_iter().flat_map(|host| ways.map(|way| (host, way))) {
        let (spi, [from, to]) = spi;
        let key = format!("0x{}", "0123456789abcdef".repeat(2) + "01234567");
        let state = format!("xfrm state add src {from} dst {to} proto esp spi {spi} mode transport");
        if let Err(error) = try_ip(&cluster, host, &format!("{state} aead rfc4106(gcm(aes)) {key} 128")) {
            return println!("this kernel has no ESP: {error}");
        }
    }
    for (host, [own, peer]) in [(hosts[0], addrs), (hosts[1], [addrs[1], addrs[0]])] {
        for (direction, [from, to]) in [("out", [own, peer]), ("in", [peer, own])] {
            let policy = format!("xfrm policy add src {from} dst {to} dir {direction}");
            ip(&cluster, host, &format!("{policy} tmpl src {from} dst {to} proto esp mode transport"));
        }
    }
    let acked = |cluster: &Cluster, host: usize| count(&statuses(cluster)[host], "tx_ack");
    let in_clear = (first + 2) % MEMBERS;
    let before = acked(&cluster, in_clear);
    work(&cluster, &mut cluster.client().unwrap(), 2);
    assert!(
        acked(&cluster, in_clear) >= before + u64::from(crate::common::network::KEYS),
        "its copies are as fast as ever"
    );
    survives_its_leader(&mut cluster);
    work(&cluster, &mut cluster.client().unwrap(), 3);
}

#[test]
fn a_state_is_paced_by_an_fq_that_is_there() {
    if !privileged("a_state_is_paced_by_an_fq_that_is_there") {
        return;
    }
    let (_temp, mut cluster) = group();
    let add_fq = |host| {
        let mut tc = cluster.fabric().unwrap().host(host).netns().command("tc");
        tc.args("qdisc replace dev eth0 root fq".split(' ')).output().unwrap().status.success()
    };
    let has_fq = (0..MEMBERS).all(add_fq);
    let mut client = cluster.client().unwrap();
    (0..200u8).for_each(|key| client.put(&[key], &[key; 10_000]).unwrap());
    let lost = (leader(&cluster) + 1) % MEMBERS;
    under_load(client, || {
        cluster.kill(lost).unwrap();
        cluster.restart(lost).unwrap();
        cluster.await_ready(PATIENCE, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
    });
    let log = |id| {
        std::fs::read_to_string(cluster.config_path().with_file_name(format!("replica-{id}.log"))).unwrap()
    };
    assert_eq!((0..MEMBERS).any(|id| log(id).contains("paced by the interface's fq")), has_fq);
    println!("fq: {has_fq}");
}
