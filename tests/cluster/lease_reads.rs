//! Reads with and without leader leases.

use crate::harness::*;

/// Performs 1000 reads and returns how many the leader served under its lease.
fn lease_reads(read_leases: bool) -> u64 {
    let mut spec = without_retries(loopback(3));
    spec.read_leases = read_leases;
    let cluster = start(spec);
    let mut client = cluster.client().unwrap();
    for round in 0..50_u8 {
        client.put(b"k", &[round]).unwrap();
        for _ in 0..20 {
            assert_eq!(client.get(b"k").unwrap(), Some(vec![round]));
        }
    }
    statuses(&cluster).iter().map(|status| status.replica.counters.reads_by_lease).sum()
}

#[test]
fn leader_uses_lease_unless_disabled() {
    // Each time the lease expires, one read takes the ReadIndex path instead. The bound is safe on a slow
    // machine, because 500 expiries would take minutes.
    let reads = lease_reads(true);
    assert!(reads > 500, "{reads}");
    assert_eq!(lease_reads(false), 0);
}

#[test]
fn followers_grant_leases_whatever_their_own_setting() {
    let mut cluster =
        start(without_retries(Spec { read_leases: true, durability: Durability::Disk, ..loopback(3) }));
    let (mut client, leader) = (cluster.client().unwrap(), leader(&cluster));
    client.put(b"k", b"v").unwrap();
    let mut config = cluster.config().clone();
    config.read_leases = false;
    std::fs::write(cluster.config_path(), config.to_toml()).unwrap();
    [1, 2].into_iter().for_each(|offset| restart(&mut cluster, (leader + offset) % 3));
    wait_until("a read under the lease", || {
        assert_eq!(client.get(b"k").unwrap(), Some(b"v".into()));
        statuses(&cluster)[leader].replica.counters.reads_by_lease > 0
    });
}
