//! Tests that the broadcast program bypasses neither IPsec policies nor output firewall rules.
//!
//! The counter `tx_ack` counts the Prepares that a member's kernel received and acknowledged.

use super::*;

/// Prepares to a member with an IPsec policy must go through the network stack. The test installs no security
/// association, so the stack drops them, and any ack reveals a bypass.
fn ipsec_policy_is_not_bypassed(backend: BackendChoice) {
    let (cluster, mut client, leader) = start_and_warm_up(virtual_hosts(MEMBERS, backend));
    let protected = (leader + 1) % MEMBERS;
    let [from, to] = [leader, protected].map(|id| cluster.config().replicas[id].ip());
    let acked = || count(&statuses(&cluster)[protected], "tx_ack");
    let policy = format!("xfrm policy add src {from} dst {to} dir out");
    let before = under_load(cluster.client().unwrap(), || {
        ip(&cluster, leader, &format!("{policy} tmpl src {from} dst {to} proto esp mode transport"));
        // The leader learns of the policy asynchronously. Once one write has failed to reach the member, no
        // later write may reach it.
        wait_until("the policy to take effect", || {
            let before = acked();
            client.put(b"probe", b"").unwrap();
            acked() == before
        });
        acked()
    });
    assert_eq!(acked(), before, "a Prepare was sent unencrypted");
    under_load(cluster.client().unwrap(), || {
        ip(&cluster, leader, &format!("xfrm policy delete src {from} dst {to} dir out"));
    });
    let acks = write_and_verify(&cluster, &mut client, 2);
    assert!(backend == BackendChoice::Udp || covers_most_writes(acks), "{acks} acks");
}

over_both_backends!(ipsec_policy_is_not_bypassed);

/// The TC egress program clones broadcasts after netfilter, so its copies would evade an output rule for a
/// member's address. The leader must detect the rule and stop cloning for that member.
fn output_rule_is_not_bypassed(backend: BackendChoice) {
    let (cluster, mut client, leader) = start_and_warm_up(virtual_hosts(MEMBERS, backend));
    let blocked = (leader + 1) % MEMBERS;
    let to = cluster.config().replicas[blocked];
    let acked = || count(&statuses(&cluster)[blocked], "tx_ack");
    let rule = format!(
        "add table inet t; add chain inet t out {{ type filter hook output priority 0; }}; \
         add rule inet t out ip daddr {} udp dport {} drop",
        to.ip(),
        to.port()
    );
    let before = under_load(cluster.client().unwrap(), || {
        nft(&cluster, leader, &rule);
        wait_for_log(&cluster, leader, &format!("this host cannot send to replica {blocked} at {to}"));
        acked()
    });
    assert_eq!(acked(), before, "a Prepare bypassed the rule");
    under_load(cluster.client().unwrap(), || {
        nft(&cluster, leader, "delete table inet t");
        wait_for_log(&cluster, leader, &format!("this host can send to replica {blocked} again"));
    });
    let acks = write_and_verify(&cluster, &mut client, 2);
    assert!(backend == BackendChoice::Udp || covers_most_writes(acks), "{acks} acks");
}

over_both_backends!(output_rule_is_not_bypassed);
