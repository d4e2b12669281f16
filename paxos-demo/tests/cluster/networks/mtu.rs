//! Networks that hold less than hosts believe, or than they did.

use super::*;

fn fits_itself_to_the_mtu(backend: BackendChoice) {
    let mut cluster = cluster(backend);
    let is_fast = |acks: u64| backend == BackendChoice::Udp || is_each(acks);
    let mut client = cluster.client().unwrap();
    assert!(is_fast(work(&cluster, &mut client, 1)));
    let leader = leader(&cluster);

    // The network gets narrower while the group runs: first for one member alone, then for its leader, then for all.
    for (round, host) in [(leader + 1) % MEMBERS, leader, (leader + 2) % MEMBERS].into_iter().enumerate() {
        under_load(cluster.client().unwrap(), || ip(&cluster, host, "link set eth0 mtu 1400"));
        work(&cluster, &mut client, 2 + round as u8);
        let acks = work(&cluster, &mut client, 12 + round as u8);
        assert!(is_fast(acks), "host {host} has another MTU: {acks} acks");
        // A new client knows nothing of that, and the last part of this value is short.
        cluster.client().unwrap().put(b"in parts", &[7; 3000]).unwrap();
    }
    // Whoever starts there finds the way, too.
    for id in 0..MEMBERS {
        under_load(cluster.client().unwrap(), || come_back(&mut cluster, id));
        work(&cluster, &mut client, 20 + id as u8);
    }
    let acks = work(&cluster, &mut client, 30);
    assert!(is_fast(acks), "{acks} acks");
}

over_both!(fits_itself_to_the_mtu: a_group_over_udp_fits_itself_to_the_mtu, the_fast_path_fits_itself_to_the_mtu);

/// As in a tunnel whose hosts have too large an MTU: what is too long for it vanishes, and no kernel hears of that.
fn a_network_that_swallows_long_packets(backend: BackendChoice) {
    let mut spec = Spec::new(MEMBERS).unwrap();
    (spec.program, spec.backend) = (program(), backend);
    // What goes in pieces has tags of its own.
    spec.authenticated = backend == BackendChoice::Ebpf;
    let mut cluster = start(spec);
    let mut client = cluster.client().unwrap();
    work(&cluster, &mut client, 1);
    let holds = |cluster: &Cluster, mtu: &str| {
        let fabric = cluster.fabric().unwrap();
        for host in 0..MEMBERS {
            let mut ip = fabric.switch().command("ip");
            ip.args(["link", "set", &fabric.port_name(host), "mtu", mtu]);
            assert!(ip.status().unwrap().success());
        }
    };
    let follower = (leader(&cluster) + 1) % MEMBERS;
    under_load(cluster.client().unwrap(), || {
        holds(&cluster, "1400");
        cluster.kill(follower).unwrap();
        cluster.restart(follower).unwrap();
        hear(&cluster, follower, "large packets are lost between this replica and replica");
        wait_for("its status to say so", || {
            (!statuses(&cluster)[follower].node.narrow.is_empty()).then_some(())
        });
        cluster.await_ready(PATIENCE, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
    });
    work(&cluster, &mut client, 2);
    let acks = work(&cluster, &mut client, 3);
    assert!(backend == BackendChoice::Udp || is_each(acks), "{acks} acks");
    under_load(cluster.client().unwrap(), || {
        holds(&cluster, "1500");
        hear(&cluster, follower, "large packets reach replica");
    });
}

over_both!(a_network_that_swallows_long_packets: a_network_that_swallows_long_packets_is_found_out_over_udp, a_network_that_swallows_long_packets_is_found_out_over_ebpf);
