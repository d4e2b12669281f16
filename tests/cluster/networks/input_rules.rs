//! Tests that an input rule cuts a member off, although the kernel programs run before the firewall (F15).
#![cfg(feature = "ebpf")]

use super::*;

fn start_cluster(durability: Durability) -> (Cluster, Client, usize) {
    let cluster =
        start(Spec { durability, read_leases: false, ..virtual_hosts(MEMBERS, BackendChoice::Ebpf) });
    let mut client = cluster.client().unwrap();
    write_keys(&mut client, 10);
    let leader = leader(&cluster);
    (cluster, client, leader)
}

fn block(cluster: &Cluster, host: usize, sender: usize) {
    let rule = format!(
        "add table inet t; add chain inet t in {{ type filter hook input priority 0; }}; \
         add rule inet t in ip saddr {} drop",
        cluster.config().replicas[sender].ip()
    );
    nft(cluster, host, &rule);
}

/// Blocks one direction between the leader and its followers, and waits until these have elected another leader.
fn leader_is_cut_off(durability: Durability, blocks_at_leader: bool, is_loaded: bool) {
    let (cluster, mut client, old) = start_cluster(durability);
    let cut_off = || {
        for follower in (0..MEMBERS).filter(|id| *id != old) {
            if blocks_at_leader { block(&cluster, old, follower) } else { block(&cluster, follower, old) }
        }
        wait_until("another leader", || poll_leader(&cluster).is_some_and(|new| new != old));
    };
    if is_loaded {
        let keys = write_keys_during(cluster.client().unwrap(), cut_off);
        assert_keys(&mut client, keys);
    } else {
        cut_off();
    }
    client.put(b"key", b"value").unwrap();
}

#[test]
fn followers_block_loaded_leader() {
    require_root!();
    leader_is_cut_off(Durability::Disk, false, true);
}

#[test]
fn followers_block_idle_leader() {
    require_root!();
    leader_is_cut_off(Durability::Disk, false, false);
}

#[test]
fn loaded_leader_blocks_followers() {
    require_root!();
    leader_is_cut_off(Durability::Disk, true, true);
}

#[test]
fn idle_leader_blocks_followers() {
    require_root!();
    leader_is_cut_off(Durability::Disk, true, false);
}

#[test]
#[ignore = "release tier"]
fn kernel_acks_do_not_bypass_input_rules() {
    require_root!();
    for durability in [Durability::Process, Durability::Memory] {
        for (blocks_at_leader, is_loaded) in [(false, true), (false, false), (true, true), (true, false)] {
            leader_is_cut_off(durability, blocks_at_leader, is_loaded);
        }
    }
}

/// The other two members keep the view alive, so no view change closes this follower's gate.
#[test]
fn follower_stops_logging_until_its_rule_is_deleted() {
    require_root!();
    let (mut cluster, mut client, leader) = start_cluster(Durability::Memory);
    let follower = (leader + 1) % MEMBERS;
    block(&cluster, follower, leader);
    let mut write_and_count = |verdict: &str| {
        let before = count(&statuses(&cluster)[follower], verdict);
        write_keys(&mut client, 10);
        count(&statuses(&cluster)[follower], verdict) - before
    };
    wait_until("the diversion", || write_and_count("pass_offload_off") > 0 && write_and_count("tx_ack") == 0);
    nft(&cluster, follower, "delete table inet t");
    wait_until("acks from the kernel", || write_and_count("tx_ack") > 0);
    await_agreement(&mut cluster);
}
