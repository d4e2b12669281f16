//! Every kind of client stamps its sessions, so that a late copy of a first write is never applied (W6).

use std::collections::BTreeSet;

use electrode::types::ReplicaId;
use electrode_replica::internal::storage;
use electrode_replica::internal::wire::batch;

use crate::harness::*;

#[test]
fn command_line_load_generator_and_redis_write_only_with_stamps() {
    let spec = Spec { durability: Durability::Disk, resp_port: Some(free_ports(3)), ..loopback(3) };
    let mut cluster = start(with_long_timeouts(spec));
    let config = cluster.config_path();
    succeed(cli("client").arg("--config").arg(&config).args(["put", "key", "value"]));
    succeed(cli("load --clients 2 --seconds 1").arg("--config").arg(&config));
    for id in 0..3 {
        assert_eq!(connect_redis(&cluster, id).call(&["SET", "key", "value"]), "+OK");
    }
    await_applied(&cluster);

    cluster.kill(0).unwrap();
    let (dir, hash) = (config.with_file_name("replica-0"), cluster.config().config_hash());
    let log = storage::open(&dir, Durability::Disk, ReplicaId(0), hash, false).unwrap().log;
    let entries = log.iter().flat_map(|entry| batch::open(&entry.payload).unwrap().1).map(Result::unwrap);
    let writes: Vec<_> = entries.filter(|entry| entry.client != 0).collect();
    assert!(writes.iter().map(|write| write.client).collect::<BTreeSet<_>>().len() >= 6);
    assert!(writes.iter().all(|write| write.request >> 60 != 0), "{writes:?}");
}
