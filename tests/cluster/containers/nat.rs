//! Members that reach each other only through a router that translates their addresses and ports.

use std::net::UdpSocket;

use electrode_replica::Group;

use super::manifest;
use super::pods::Testbed;
use crate::harness::*;

/// Host 5 is the router. Member N is advertised at 10.99.0.N:720N, but cannot reach itself there.
fn configure_nat(testbed: &Testbed, durability: Durability) {
    let shell = |host: usize, script: &str| {
        let status = testbed.fabric.host(host).netns().command("sh").args(["-ec", script]).status().unwrap();
        assert!(status.success(), "{script}");
    };
    let mut config = manifest::cluster_toml().replace("\"disk\"", &format!("\"{durability}\""));
    let (router, mut dnat, mut snat) = (testbed.fabric.host(5).addr(), String::new(), String::new());
    for id in 0..3 {
        let (private, public, port) = (testbed.fabric.host(id).addr(), format!("10.99.0.{id}"), 7200 + id);
        shell(id, &format!("ip route add 10.99.0.0/24 via {router}"));
        dnat += &format!("ip saddr != {private} ip daddr {public} udp dport {port} dnat to {private}:7100;");
        snat += &format!(
            "ip saddr {private} udp sport 7100 snat to {public}:{port}; ip saddr {private} snat to {public};"
        );
        let listen = if id == 0 { private.to_string() } else { "0.0.0.0".into() };
        let entry = format!("'{public}:{port}'\nlisten_address = '{listen}:7100'");
        config = config.replace(&format!("\"electrode-{id}.electrode:7100\""), &entry);
    }
    shell(
        5,
        "cd /proc/sys/net/ipv4; echo 1 > ip_forward; for file in conf/*/send_redirects; do echo 0 > $file; done",
    );
    shell(
        5,
        &format!(
            "nft 'table ip nat {{ chain inbound {{ type nat hook prerouting priority -100; {dnat} }}; \
             chain outbound {{ type nat hook postrouting priority 100; {snat} }}; }}'"
        ),
    );
    testbed.configure(&config);
}

fn behind_nat(backend: BackendChoice) {
    let has_capabilities = backend == BackendChoice::Ebpf;
    let testbed = if has_capabilities { Testbed::new() } else { Testbed::without_capabilities() };
    // In `memory` mode, the kernel also sends the acknowledgements.
    configure_nat(&testbed, Durability::Memory);
    let mut pods = testbed.bootstrap();
    pods.iter().for_each(|pod| pod.assert_serves());
    if has_capabilities {
        let mut redis = pods[2].redis();
        // The counters of the three offloads: broadcast copies, acks, and completed quorums (with and without a wake-up).
        for verdicts in [&["clone_sent"][..], &["tx_ack"], &["pass_quorum", "drop_quorum_quiet"]] {
            wait_until(verdicts[0], || {
                assert!(redis.call(&["INCR", "count"]).starts_with(':'));
                let counts =
                    pods.iter().flat_map(|pod| verdicts.iter().map(|verdict| pod.sum_metrics(verdict)));
                counts.sum::<u64>() > 20
            });
        }
    }
    for pod in &pods {
        assert_eq!(pod.sum_metrics("drop_source") + pod.sum_metrics("drop_checksum"), 0);
        assert!(has_capabilities || pod.sum_metrics("tx_ack") == 0);
    }
    assert!(pods[1].exec("member save").contains("up to date"), "members report their advertised addresses");
    assert!(pods[0].exec("check cluster.toml").contains("can restart here: replica 0"));
    assert!(pods[1].exec("reload").starts_with("Replica 1: "));
    // Replicas 1 and 2 have the same listen address and PID in their containers. `stop` must not mistake one for the other.
    pods[1].try_exec("stop --id 2 --force").unwrap_err();

    wait_until("the first leader to stop", || {
        // The command is killed together with its container.
        let _ = pods[0].try_exec("stop --id 0");
        pods[0].has_exited()
    });
    assert_eq!(pods[1].redis().call(&["INCR", "votes"]), ":1");
    testbed.start(0, 0).assert_serves();
}

over_both_backends!(behind_nat);

#[test]
fn recover_finds_the_local_member() {
    require_root!();
    let testbed = Testbed::without_capabilities();
    configure_nat(&testbed, Durability::Disk);
    let [first, survivor, last] = testbed.bootstrap();
    wait_until("the survivor to have the write", || {
        let mut redis = survivor.redis();
        redis.call(&["READONLY"]);
        redis.call(&["EXISTS", "key"]) == ":1"
    });
    drop([first, last]);
    [0, 2].into_iter().for_each(|id| testbed.lose_disk(id));
    let replacements = [0, 2].map(|id| testbed.start(id, id));
    let report = survivor.exec("recover");
    assert!(report.contains("from the log of replica 1") && !report.contains("fenced"), "{report}");
    replacements.iter().for_each(|pod| pod.await_ready());
}

#[test]
fn library_node_binds_listen_address() {
    let [advertised, listen] = Group::loopback(2).unwrap().replicas[..] else { panic!() };
    let mut group = Group::new(1, vec![advertised]);
    group.set_durability(Durability::Memory);
    group.set_listen_address(0, listen);
    let node = electrode_store::node_builder(group, 0).start().unwrap();
    assert!(UdpSocket::bind(listen).is_err() && UdpSocket::bind(advertised).is_ok());
    assert_eq!(node.local_transport().1.members(), [listen]);
}
