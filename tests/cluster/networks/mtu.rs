//! MTU changes and path MTU black holes.

use super::*;

fn adapts_to_lower_mtu(backend: BackendChoice) {
    let mut cluster = start(virtual_hosts(MEMBERS, backend));
    let is_fast = |acks: u64| backend == BackendChoice::Udp || covers_most_writes(acks);
    let mut client = cluster.client().unwrap();
    wait_until("the fast path", || is_fast(write_and_verify(&cluster, &mut client, 1)));
    let leader = leader(&cluster);

    // Lower the MTU of one follower, then of the leader, then of the other follower.
    for (round, host) in [(leader + 1) % MEMBERS, leader, (leader + 2) % MEMBERS].into_iter().enumerate() {
        under_load(cluster.client().unwrap(), || ip(&cluster, host, "link set eth0 mtu 1400"));
        // A follower that has missed a Prepare stays in user space until it has caught up.
        wait_until("the fast path", || is_fast(write_and_verify(&cluster, &mut client, 2 + round as u8)));
        // Also write with a new client, which does not know the path MTU yet. The value needs two full-size
        // fragments and a short one.
        cluster.client().unwrap().put(b"in parts", &[7; 3000]).unwrap();
    }
    // Restarted replicas detect the MTU too.
    for id in 0..MEMBERS {
        under_load(cluster.client().unwrap(), || restart(&mut cluster, id));
        write_and_verify(&cluster, &mut client, 20 + id as u8);
    }
    wait_until("the fast path", || is_fast(write_and_verify(&cluster, &mut client, 30)));
}

over_both_backends!(adapts_to_lower_mtu);

/// As in a misconfigured tunnel, oversized packets are dropped without an ICMP error.
fn mtu_black_hole_is_detected(backend: BackendChoice) {
    let mut spec = virtual_hosts(MEMBERS, backend);
    // This also covers the authentication of fragments.
    spec.authenticated = backend == BackendChoice::Ebpf;
    let (mut cluster, mut client, leader) = start_and_warm_up(spec);
    let follower = (leader + 1) % MEMBERS;
    under_load(cluster.client().unwrap(), || {
        set_switch_mtu(&cluster, "1400");
        cluster.kill(follower).unwrap();
        cluster.restart(follower).unwrap();
        wait_for_log(&cluster, follower, "large packets are lost between this host and replica");
        wait_until("the status to report the black hole", || {
            !statuses(&cluster)[follower].node.black_holes.is_empty()
        });
        await_ready(&mut cluster);
    });
    write_and_verify(&cluster, &mut client, 2);
    let acks = write_and_verify(&cluster, &mut client, 3);
    assert!(backend == BackendChoice::Udp || covers_most_writes(acks), "{acks} acks");
    under_load(cluster.client().unwrap(), || {
        set_switch_mtu(&cluster, "1500");
        wait_for_log(&cluster, follower, "large packets reach replica");
    });
}

over_both_backends!(mtu_black_hole_is_detected);

/// Clouds limit or drop IP fragments, so neither a forwarding follower nor a client may cause any.
#[test]
fn requests_fit_the_path_mtu() {
    require_root!();
    let cluster =
        start(Spec { resp_port: Some(free_ports(3)), ..virtual_hosts(MEMBERS, BackendChoice::Udp) });
    let follower = (leader(&cluster) + 1) % MEMBERS;
    // The last host is the clients'.
    (0..=MEMBERS).for_each(|host| ip(&cluster, host, "link set eth0 mtu 1460"));
    let fragmented = |host| {
        let read = || std::fs::read_to_string("/proc/thread-self/net/snmp");
        let table = host_netns(&cluster, host).run(read).unwrap().unwrap();
        let [names, values] = [0, 1].map(|line| table.lines().nth(line).unwrap().split(' '));
        names.zip(values).find(|(name, _)| *name == "FragOKs").unwrap().1.to_owned()
    };
    let (mut redis, value) = (connect_redis(&cluster, follower), "v".repeat(16_000));
    wait_until("the follower to notice the MTU", || {
        let before = fragmented(follower);
        assert_eq!(redis.call(&["SET", "k", &value]), "+OK");
        fragmented(follower) == before
    });
    let group = cluster.group();
    let mut client = host_netns(&cluster, MEMBERS).run(|| Client::open(group)).unwrap().unwrap();
    client.put(b"k", value.as_bytes()).unwrap();
    assert_eq!(fragmented(MEMBERS), "0");
}
