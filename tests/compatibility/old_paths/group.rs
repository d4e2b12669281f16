//! The 0.1.0 API for configurations, local clusters, data directories and key files.

use std::time::Duration;

use clap::Parser;
use electrode::types::{OpNumber, ReplicaId, View};
use paxos_demo::cli::{BackendChoice, Cli, Command};
use paxos_demo::cluster::{Cluster, Spec};
use paxos_demo::config::{Batching, ClusterConfig, ConfigError, Durability, OffloadChoice, Timeouts};
use paxos_demo::key_file::KeyFile;
use paxos_demo::key_file::edit::{self, Step};
use paxos_demo::log::LogEntry;
use paxos_demo::status::RoleName;
use paxos_demo::stop::Stop;
use paxos_demo::storage::{self, MemoryStorage, StorageError};

const CONFIG: &str = r#"
group = 5
durability = "disk"
batching = "one"
log_slots = 1024
payload_bytes_max = 1372
quorum_window = 512
key_file = "group.key"

[offloads]
quorum = false

[timeouts]
leader_timeout_ms = 500

[[replicas]]
index = 0
address = "10.0.0.1:7000"

[[replicas]]
index = 1
address = "10.0.0.2:7000"
"#;

#[test]
fn config_format_is_stable() {
    let config = ClusterConfig::parse(CONFIG).unwrap();
    let members = (1..=2).map(|host| ([10, 0, 0, host], 7000).into()).collect();
    let expected = ClusterConfig {
        durability: Durability::Disk,
        batching: Batching::One,
        log_slots: 1024,
        payload_bytes_max: 1372,
        quorum_window: 512,
        key_file: Some("group.key".into()),
        offloads: OffloadChoice { quorum: false, ..OffloadChoice::ALL },
        timeouts: Timeouts { leader_timeout_ms: 500, ..Timeouts::default() },
        ..ClusterConfig::new(5, members)
    };
    assert_eq!(config, expected);
    assert_eq!(ClusterConfig::parse(&config.to_toml()).unwrap(), config);
    // Data directories store the first hash, and datagrams carry the second.
    assert_eq!((config.config_hash(), config.wire_hash()), (0x9185_0c5a_136e_8431, 0xb0ed_7f3b_7b1e_ed42));
    let wrong = CONFIG.replace("group = 5", "gruop = 5");
    assert!(matches!(ClusterConfig::parse(&wrong), Err(ConfigError::Line { line: 2, .. })));
}

#[test]
fn command_line_is_stable() {
    let words =
        "paxos-demo replica --config c.toml --id 1 --backend udp --data-dir d --bootstrap --durability disk";
    let Command::Replica(args) = Cli::try_parse_from(words.split(' ')).unwrap().command else { panic!() };
    assert_eq!((args.id, args.backend, args.bootstrap), (1, BackendChoice::Udp, true));
    assert_eq!((args.durability, args.resp), (Some(Durability::Disk), None));
}

#[test]
fn cluster_serves_clients() {
    let mut spec = Spec::new(3).unwrap();
    spec.program = crate::common::program();
    spec.loopback = true;
    spec.backend = BackendChoice::Udp;
    let cluster = Cluster::start(spec, &Stop::default()).unwrap_or_else(|error| panic!("{error}"));
    let mut client = cluster.client().unwrap();
    client.put(b"k", b"v").unwrap();
    assert_eq!(client.get(b"k").unwrap().as_deref(), Some(&b"v"[..]));
    assert!(client.delete(b"k").unwrap());
    let statuses = cluster.statuses(Duration::from_secs(30)).unwrap();
    let leaders = statuses.iter().flatten().filter(|status| status.replica.role == RoleName::Leader);
    assert_eq!((statuses.len(), leaders.count()), (3, 1));
    assert!(statuses.iter().flatten().all(|status| status.node.backend == "udp" && status.node.pid > 0));
}

#[test]
fn data_directory_persists_state() {
    let dir = tempfile::tempdir().unwrap();
    let open = |bootstrap| storage::open(dir.path(), Durability::Disk, ReplicaId(1), 7, bootstrap);
    assert!(matches!(open(false), Err(StorageError::NoState { .. })));
    let entry = LogEntry {
        view: View(3),
        first: OpNumber(1),
        last: OpNumber(2),
        payload: bytes::Bytes::from_static(b"payload"),
    };
    let mut opened = open(true).unwrap();
    assert!(opened.first_life && matches!(open(true), Err(StorageError::Locked { .. })));
    opened.storage.append(&entry).unwrap();
    opened.storage.save_state(View(3), View(3)).unwrap();
    let incarnation = opened.persisted.incarnation;
    drop(opened);
    let opened = open(false).unwrap();
    assert_eq!((opened.log, opened.persisted.view, opened.first_life), (vec![entry], View(3), false));
    assert!(opened.persisted.incarnation > incarnation);

    let mut volatile = MemoryStorage::without_directory(ReplicaId(0), 7);
    assert_eq!(volatile.storage.poll().unwrap().durable, OpNumber(0));
}

#[test]
fn key_rotates_in_steps() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("group.key");
    for (step, sends, accepts) in [
        (Step::New, 1, &[1][..]),
        (Step::Add, 1, &[1, 2]),
        (Step::Send(2), 2, &[1, 2]),
        (Step::Drop(1), 2, &[2]),
    ] {
        let ids = edit::take(&path, step).unwrap();
        assert_eq!((ids.sends, &ids.accepts[..]), (sends, accepts));
        assert_eq!(KeyFile::load(&path).unwrap().ids(), ids);
    }
}
