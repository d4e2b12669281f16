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
