//! Tests of writes and failover on macvlan, ipvlan, VLAN and bond interfaces, and with IPsec.
//!
//! If the kernel lacks a feature, its test reports a skip. `scripts/kernels` runs the tests on
//! kernels that have all these features.
#![cfg(feature = "ebpf")]

use electrode_testkit::skip_on_this_kernel;

use crate::harness::*;

const MEMBERS: usize = 3;

fn start_cluster() -> (tempfile::TempDir, Cluster) {
    let temp = tempfile::tempdir().unwrap();
    let program = interface_detecting_program(temp.path());
    let cluster = start(Spec { program, ..virtual_hosts(MEMBERS, BackendChoice::Ebpf) });
    write_and_verify(&cluster, &mut cluster.client().unwrap(), 1);
    (temp, cluster)
}

/// Kills and restarts the leader under load.
fn fail_over_under_load(cluster: &mut Cluster) {
    under_load(cluster.client().unwrap(), || {
        let dead = leader(cluster);
        cluster.kill(dead).unwrap();
        wait_for("another leader", || poll_leader(cluster));
        restart(cluster, dead);
    });
}

/// Creates the interface `upper` with the given `ip` commands, and moves every host's address to it while the group runs.
fn move_to_interface(ip_commands: &[&str]) {
    require_root!();
    let (_temp, mut cluster) = start_cluster();
    // The last host runs the clients.
    for host in 0..=MEMBERS {
        let addr = cluster.fabric().unwrap().host(host).addr();
        for line in ip_commands {
            if let Err(error) = try_ip(&cluster, host, line) {
                assert!(host == 0 && error.contains("Unknown device type"), "{line}: {error}");
                return skip_on_this_kernel(format_args!("this kernel cannot `{line}`"));
            }
        }
        ip(&cluster, host, "address flush dev eth0");
        ip(&cluster, host, "link set upper up");
        ip(&cluster, host, &format!("address add {addr}/24 dev upper"));
        let netns = host_netns(&cluster, host);
        netns.run(|| std::fs::write("/proc/sys/net/ipv4/conf/all/arp_ignore", "1")).unwrap().unwrap();
    }
    for host in 0..=MEMBERS {
        ip(&cluster, host, "neigh flush all");
    }
    if electrode::probe::kernel_version().is_none_or(|version| version < electrode::probe::TCX) {
        // Without tcx, the programs move to another interface only on restart.
        for id in 0..MEMBERS {
            restart(&mut cluster, id);
        }
    }
    wait_for_fast_path(&cluster, 2);
    fail_over_under_load(&mut cluster);
    wait_for_fast_path(&cluster, 2);
}

#[test]
fn runs_on_macvlan() {
    move_to_interface(&["link add upper link eth0 type macvlan mode bridge"]);
}

#[test]
fn runs_on_ipvlan() {
    move_to_interface(&["link add upper link eth0 type ipvlan mode l2"]);
}

#[test]
fn runs_on_vlan() {
    move_to_interface(&["link add upper link eth0 type vlan id 7"]);
}

#[test]
fn runs_on_bond() {
    let bond = [
        "link add upper type bond mode active-backup miimon 10",
        "link set eth0 down",
        "link set eth0 master upper",
    ];
    move_to_interface(&bond);
}

/// Two of the three members use IPsec between them. The third must stay on the fast path.
#[test]
fn runs_with_ipsec() {
    require_root!();
    let (_temp, mut cluster) = start_cluster();
    let initial_leader = leader(&cluster);
    let hosts = [initial_leader, (initial_leader + 1) % MEMBERS];
    let addrs = hosts.map(|host| cluster.config().replicas[host].ip());
    let associations = [(1, addrs), (2, [addrs[1], addrs[0]])];
    for (host, (spi, [from, to])) in
        hosts.into_iter().flat_map(|host| associations.map(|association| (host, association)))
    {
        let key = format!("0x{}", "0123456789abcdef".repeat(2) + "01234567");
        let state = format!("xfrm state add src {from} dst {to} proto esp spi {spi} mode transport");
        if let Err(error) = try_ip(&cluster, host, &format!("{state} aead rfc4106(gcm(aes)) {key} 128")) {
            return skip_on_this_kernel(format_args!("this kernel has no ESP ({})", error.trim()));
        }
    }
    for (host, [own, peer]) in [(hosts[0], addrs), (hosts[1], [addrs[1], addrs[0]])] {
        for (direction, [from, to]) in [("out", [own, peer]), ("in", [peer, own])] {
            let policy = format!("xfrm policy add src {from} dst {to} dir {direction}");
            ip(&cluster, host, &format!("{policy} tmpl src {from} dst {to} proto esp mode transport"));
        }
    }
    let acked = |cluster: &Cluster, host: usize| count(&statuses(cluster)[host], "tx_ack");
    let without_ipsec = (initial_leader + 2) % MEMBERS;
    let before = acked(&cluster, without_ipsec);
    write_and_verify(&cluster, &mut cluster.client().unwrap(), 2);
    assert!(
        acked(&cluster, without_ipsec) >= before + u64::from(VERIFIED_KEYS),
        "the member without IPsec stays on the fast path"
    );
    fail_over_under_load(&mut cluster);
    write_and_verify(&cluster, &mut cluster.client().unwrap(), 3);
}

#[test]
fn state_transfer_is_paced_by_fq() {
    require_root!();
    let (_temp, mut cluster) = start_cluster();
    let add_fq = |host| {
        let mut tc = host_netns(&cluster, host).command("tc");
        tc.args("qdisc replace dev eth0 root fq".split(' ')).output().unwrap().status.success()
    };
    let has_fq = (0..MEMBERS).all(add_fq);
    let mut client = cluster.client().unwrap();
    (0..200u8).for_each(|key| client.put(&[key], &[key; 10_000]).unwrap());
    let follower = (leader(&cluster) + 1) % MEMBERS;
    under_load(client, || restart(&mut cluster, follower));
    assert_eq!(
        (0..MEMBERS).any(|id| replica_log(&cluster, id).contains("paced by the interface's fq")),
        has_fq
    );
    if !has_fq {
        skip_on_this_kernel("this kernel has no fq, so the transfer ran without it");
    }
}
