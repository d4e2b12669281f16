//! Networks that drop the packets of the kernel programs, and deliver those of sockets (F13).
#![cfg(feature = "ebpf")]

use electrode::fabric::LinkFaults;
use electrode::internal::abi::Kind;
use electrode_replica::{Group, RawClient};

use super::*;

/// The store's command that sets the key `k` to `v`.
const SET: &[u8] = b"\x02\0\x01\0\0\0kv";

fn start_cluster(follower_reads: bool) -> (Cluster, Client, usize) {
    let mut spec = Spec { follower_reads, read_leases: true, ..virtual_hosts(MEMBERS, BackendChoice::Ebpf) };
    (spec.kernel_reads, spec.resp_port) = (true, Some(free_ports(MEMBERS as u16)));
    // A busy machine must not cause an election.
    spec.timeouts.leader_timeout_ms = 2000;
    start_and_warm_up(spec)
}

fn switch_nft(cluster: &Cluster, rules: &str) {
    succeed(cluster.fabric().unwrap().switch().command("nft").arg(rules));
}

/// Makes the switch drop the programs' packets of one kind. It recognises them by their fixed TTL.
fn drop_from_programs(cluster: &Cluster, kind: Kind) {
    for host in cluster.fabric().unwrap().hosts() {
        host.netns().run(|| std::fs::write("/proc/sys/net/ipv4/ip_default_ttl", "63")).unwrap().unwrap();
    }
    let chain = "add table bridge t; add chain bridge t c { type filter hook prerouting priority 0; }";
    // The kind is byte 5 after the UDP header.
    switch_nft(
        cluster,
        &format!("{chain}; add rule bridge t c ip ttl 64 ip protocol udp @th,104,8 {} drop", kind as u8),
    );
}

/// Repeats `request` until a member reports `cause`. Then repairs the network, and waits for the fast path.
fn check_fallback(cluster: &Cluster, kind: Kind, cause: &str, mut request: impl FnMut()) {
    let view = statuses(cluster)[0].replica.view;
    let mut reporter = || {
        (0..10).for_each(|_| request());
        statuses(cluster).iter().position(|status| status.node.bypassed.iter().any(|why| why.contains(cause)))
    };
    drop_from_programs(cluster, kind);
    let member = wait_for("the fallback", &mut reporter);
    wait_for_log(cluster, member, cause);
    switch_nft(cluster, "delete table bridge t");
    wait_until("the fast path", || reporter().is_none());
    assert!(statuses(cluster).iter().all(|status| status.replica.view == view));
}

#[test]
fn socket_takes_over_copies_and_acks() {
    require_root!();
    let (cluster, mut client, _) = start_cluster(false);
    for (kind, cause) in [(Kind::Prepare, "drops the copies"), (Kind::PrepareOk, "do not reach the leader")] {
        check_fallback(&cluster, kind, cause, || client.put(b"k", b"v").unwrap());
        wait_for_fast_path(&cluster, 2);
    }
}

#[test]
fn socket_takes_over_cached_replies() {
    require_root!();
    if electrode::probe::kernel_version() < Some((6, 6)) {
        return electrode_testkit::skip(&electrode_testkit::test_name(), "no read cache before Linux 6.6");
    }
    let (cluster, mut client, _) = start_cluster(false);
    check_fallback(&cluster, Kind::Message, "read cache", || assert_eq!(client.get(b"k").unwrap(), None));
}

/// The retries of a `Writer` differ from its first attempt, so only the replica can recognise them (F14).
#[test]
fn socket_takes_over_encrypted_replies_of_the_client_path() {
    require_root!();
    if electrode::probe::kernel_version() < Some(electrode::probe::TCX) {
        return electrode_testkit::skip_on_this_kernel("the client path needs Linux 6.6");
    }
    let dir = tempfile::tempdir().unwrap();
    let [keys, clients] = ["keys.toml", "clients.toml"].map(|name| dir.path().join(name));
    succeed(cli("key new --encrypt").arg(&keys));
    succeed(cli("key client").args([&keys, &clients]));
    let spec = virtual_hosts(MEMBERS, BackendChoice::Ebpf);
    let mut cluster = start(Spec { authenticated: true, data_dir: Some(dir.path().into()), ..spec });
    let mut group = Group::load(cluster.config_path()).unwrap();
    group.set_client_path(true);
    group.save(&cluster.config_path()).unwrap();
    (0..MEMBERS).for_each(|id| restart(&mut cluster, id));

    let connect = || Vec::from_iter((0..16).map(|_| RawClient::connect(&group).unwrap()));
    let clients = host_netns(&cluster, MEMBERS).run(connect).unwrap();
    let writers = Vec::from_iter(clients.iter().map(RawClient::writer));
    let write_and_count = |counter| {
        let calls = Vec::from_iter(writers.iter().map(|writer| writer.send(SET.to_vec()).wait().unwrap()));
        calls.into_iter().for_each(|call| drop(call.wait().unwrap()));
        total(&statuses(&cluster), counter)
    };
    wait_until("the client path", || write_and_count("client_path_replies") > 16);
    drop_from_programs(&cluster, Kind::Message);
    let before = total(&statuses(&cluster), "client_path_fallbacks");
    wait_until("the fallbacks", || write_and_count("client_path_fallbacks") >= before + 8);
}

#[test]
fn socket_takes_over_tails() {
    require_root!();
    let (cluster, _, leader) = start_cluster(true);
    let [follower, other] = [1, 2].map(|step| (leader + step) % MEMBERS);
    // Without the leader's Tails, the follower depends on those of the other follower.
    let chain = "add table bridge l; add chain bridge l c { type filter hook prerouting priority 0; }";
    let (address, tail) = (cluster.config().replicas[other].ip(), Kind::Tail as u8);
    switch_nft(
        &cluster,
        &format!("{chain}; add rule bridge l c ip saddr != {address} ip protocol udp @th,104,8 {tail} drop"),
    );
    let mut redis = connect_redis(&cluster, follower);
    assert_eq!(redis.call(&["SET", "k", "v"]), "+OK");
    check_fallback(&cluster, Kind::Tail, "quorum reads", || assert_eq!(redis.call(&["GET", "k"]), "v"));
}

#[test]
fn random_loss_and_a_dead_member_keep_the_fast_path() {
    require_root!();
    let (mut cluster, mut client, leader) = start_cluster(false);
    let faults = cluster.fabric().unwrap().faults().unwrap();
    for (from, to) in (0..MEMBERS).flat_map(|from| [1, 2].map(|step| (from, (from + step) % MEMBERS))) {
        faults.set(from, to, &LinkFaults { loss: 0.05, ..LinkFaults::default() }).unwrap();
    }
    write_keys(&mut client, 2000);
    cluster.kill((leader + 1) % MEMBERS).unwrap();
    write_keys(&mut client, 500);
    for log in (0..MEMBERS).map(|member| replica_log(&cluster, member)) {
        assert!(!log.contains("fall back"), "{log}");
    }
}
