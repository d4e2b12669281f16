//! Tests of the server's real memory use, with its own allocator settings.

use super::{connect, free_ports, loopback, request, start};
use paxos_demo::lab::cluster::Cluster;

/// Reads a field of the first replica's status in `/proc`.
pub(crate) fn memory_kib(cluster: &Cluster, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(0).unwrap())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}

/// Operators delete keys when memory is short, and that starts the store's compaction.
#[test]
fn deleting_keys_takes_no_further_memory() {
    const KEYS: usize = 100_000;
    const PIPELINE: usize = 200;
    let mut spec = loopback(1);
    spec.resp_port = Some(free_ports(1));
    let cluster = start(spec);
    let mut client = connect(&cluster, 0);
    let mut send_all = |requests: Vec<Vec<u8>>, reply: &str| {
        for batch in requests.chunks(PIPELINE) {
            client.send(&batch.concat());
            batch.iter().for_each(|_| assert_eq!(client.reply(), reply));
        }
    };
    send_all((0..KEYS).map(|key| request(&[b"SET", &key.to_le_bytes(), &[7; 1000]])).collect(), "+OK");
    let full = memory_kib(&cluster, "VmHWM:");
    let deleted = (0..KEYS).filter(|key| key % 16 != 0);
    send_all(deleted.map(|key| request(&[b"DEL", &key.to_le_bytes()])).collect(), ":1");
    let peak = memory_kib(&cluster, "VmHWM:");
    assert!(peak < full + full / 8, "the replica grew from {full} to {peak} KiB");
}
