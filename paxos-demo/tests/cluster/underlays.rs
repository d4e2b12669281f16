//! Load and failover on macvlan, ipvlan, VLAN and bond interfaces, and with IPsec. A test prints a note if
//! the kernel lacks its feature. `scripts/kernels` runs kernels that have them all.
#![cfg(feature = "ebpf")]

use crate::common::network::{
    count, covers_most_writes, interface_detecting_program, ip, leader, statuses, try_ip, under_load,
    write_and_verify,
};
use crate::common::{TIMEOUT, privileged, start, wait_for};
use paxos_demo::cli::BackendChoice;
use paxos_demo::cluster::{Cluster, Spec};
use paxos_demo::status::RoleName;
use paxos_demo::stop::Stop;

const MEMBERS: usize = 3;

fn group() -> (tempfile::TempDir, Cluster) {
    let temp = tempfile::tempdir().unwrap();
    let mut spec = Spec::new(MEMBERS).unwrap();
    (spec.program, spec.backend) = (interface_detecting_program(temp.path()), BackendChoice::Ebpf);
    let cluster = start(spec);
    write_and_verify(&cluster, &mut cluster.client().unwrap(), 1);
    (temp, cluster)
}

/// Kills and restarts the leader under load.
fn fail_over_under_load(cluster: &mut Cluster) {
    under_load(cluster.client().unwrap(), || {
        let dead = leader(cluster);
        cluster.kill(dead).unwrap();
        wait_for("another leader", || {
            let all = cluster.statuses(std::time::Duration::from_millis(500)).unwrap();
            all.iter().flatten().any(|status| status.replica.role == RoleName::Leader).then_some(())
        });
        cluster.restart(dead).unwrap();
        cluster.await_ready(TIMEOUT, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
    });
}

/// Waits until writes are broadcast and acknowledged in the kernel.
fn wait_for_fast_path(cluster: &Cluster) {
    let mut client = cluster.client().unwrap();
    let copies = || statuses(cluster).iter().map(|status| count(status, "clone_sent")).sum::<u64>();
    wait_for("the fast path", || {
        let before = copies();
        let acks = write_and_verify(cluster, &mut client, 2);
        (covers_most_writes(acks) && covers_most_writes(copies() - before)).then_some(())
    });
}

/// Creates the interface `upper` with the given `ip` commands, and moves every host's address to it while the group runs.
fn move_to_interface(test: &str, ip_commands: &[&str]) {
    if !privileged(test) {
        return;
    }
    let (_temp, mut cluster) = group();
    // The last host runs the clients.
    for host in 0..=MEMBERS {
        let addr = cluster.fabric().unwrap().host(host).addr();
        for line in ip_commands {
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
        // Without tcx, the programs move to another interface only on restart.
        for id in 0..MEMBERS {
            cluster.kill(id).unwrap();
            cluster.restart(id).unwrap();
            cluster.await_ready(TIMEOUT, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
        }
    }
    wait_for_fast_path(&cluster);
    fail_over_under_load(&mut cluster);
    wait_for_fast_path(&cluster);
}

#[test]
fn runs_on_macvlan() {
    move_to_interface("a_group_on_macvlans", &["link add upper link eth0 type macvlan mode bridge"]);
}

#[test]
fn runs_on_ipvlan() {
    move_to_interface("a_group_on_ipvlans", &["link add upper link eth0 type ipvlan mode l2"]);
}

#[test]
fn runs_on_vlan() {
    move_to_interface("runs_on_vlan", &["link add upper link eth0 type vlan id 7"]);
}

#[test]
fn runs_on_bond() {
    let bond = [
        "link add upper type bond mode active-backup miimon 10",
        "link set eth0 down",
        "link set eth0 master upper",
    ];
    move_to_interface("a_group_on_bonds", &bond);
}

/// Two of the three members use IPsec between them. The third must stay on the fast path.
#[test]
fn runs_with_ipsec() {
    if !privileged("a_group_with_ipsec") {
        return;
    }
    let (_temp, mut cluster) = group();
    let first = leader(&cluster);
    let hosts = [first, (first + 1) % MEMBERS];
    let addrs = hosts.map(|host| cluster.config().replicas[host].ip());
    let associations = [(1, addrs), (2, [addrs[1], addrs[0]])];
    for (host, spi) in hosts.into_iter().flat_map(|host| associations.map(|association| (host, association)))
    {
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
    let without_ipsec = (first + 2) % MEMBERS;
    let before = acked(&cluster, without_ipsec);
    write_and_verify(&cluster, &mut cluster.client().unwrap(), 2);
    assert!(
        acked(&cluster, without_ipsec) >= before + u64::from(crate::common::network::KEYS),
        "the member without IPsec stays on the fast path"
    );
    fail_over_under_load(&mut cluster);
    write_and_verify(&cluster, &mut cluster.client().unwrap(), 3);
}

#[test]
fn state_transfer_is_paced_by_fq() {
    if !privileged("state_transfer_is_paced_by_fq") {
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
    let follower = (leader(&cluster) + 1) % MEMBERS;
    under_load(client, || {
        cluster.kill(follower).unwrap();
        cluster.restart(follower).unwrap();
        cluster.await_ready(TIMEOUT, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
    });
    let log = |id| {
        std::fs::read_to_string(cluster.config_path().with_file_name(format!("replica-{id}.log"))).unwrap()
    };
    assert_eq!((0..MEMBERS).any(|id| log(id).contains("paced by the interface's fq")), has_fq);
    println!("fq: {has_fq}");
}
