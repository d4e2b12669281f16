//! Members that a host must not send to, or not in clear.

use super::*;

/// With a policy of IPsec for a member, no Prepare goes there but through the stack, which here has no key and sends nothing.
fn what_is_to_be_encrypted_does_not_leave_in_clear(backend: BackendChoice) {
    let cluster = cluster(backend);
    let mut client = cluster.client().unwrap();
    work(&cluster, &mut client, 1);
    let leader = leader(&cluster);
    let far = (leader + 1) % MEMBERS;
    let [from, to] = [leader, far].map(|id| cluster.config().replicas[id].ip());
    let acked = || count(&statuses(&cluster)[far], "tx_ack");
    let policy = format!("xfrm policy add src {from} dst {to} dir out");
    let before = under_load(cluster.client().unwrap(), || {
        ip(&cluster, leader, &format!("{policy} tmpl src {from} dst {to} proto esp mode transport"));
        // The leader learns of the policy asynchronously. After the first write that misses the member, none may reach it.
        wait_for("the policy to take effect", || {
            let before = acked();
            client.put(b"probe", b"").unwrap();
            (acked() == before).then_some(())
        });
        acked()
    });
    assert_eq!(acked(), before, "it heard of something in clear");
    under_load(cluster.client().unwrap(), || {
        ip(&cluster, leader, &format!("xfrm policy delete src {from} dst {to} dir out"));
    });
    let acks = work(&cluster, &mut client, 2);
    assert!(backend == BackendChoice::Udp || is_each(acks), "{acks} acks");
}

over_both!(what_is_to_be_encrypted_does_not_leave_in_clear: what_is_to_be_encrypted_does_not_leave_in_clear_over_udp, what_is_to_be_encrypted_does_not_leave_in_clear_on_the_fast_path);

/// Copies that the program addresses would get past a rule that names a member, and so would the broadcast that they are made of.
fn a_member_that_an_output_rule_names_gets_nothing(backend: BackendChoice) {
    let cluster = cluster(backend);
    let mut client = cluster.client().unwrap();
    work(&cluster, &mut client, 1);
    let leader = leader(&cluster);
    let shut_out = (leader + 1) % MEMBERS;
    let to = cluster.config().replicas[shut_out];
    let acked = || count(&statuses(&cluster)[shut_out], "tx_ack");
    let rule = format!(
        "add table inet t; add chain inet t out {{ type filter hook output priority 0; }}; \
         add rule inet t out ip daddr {} udp dport {} drop",
        to.ip(),
        to.port()
    );
    let before = under_load(cluster.client().unwrap(), || {
        nft(&cluster, leader, &rule);
        hear(&cluster, leader, &format!("this host cannot send to replica {shut_out} at {to}"));
        acked()
    });
    assert_eq!(acked(), before, "it heard of what was not for it");
    under_load(cluster.client().unwrap(), || {
        nft(&cluster, leader, "delete table inet t");
        hear(&cluster, leader, &format!("this host can send to replica {shut_out} again"));
    });
    let acks = work(&cluster, &mut client, 2);
    assert!(backend == BackendChoice::Udp || is_each(acks), "{acks} acks");
}

over_both!(a_member_that_an_output_rule_names_gets_nothing: a_member_that_an_output_rule_names_gets_nothing_over_udp, a_member_that_an_output_rule_names_gets_nothing_on_the_fast_path);
