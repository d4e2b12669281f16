//! Fuzzes the parser of `cluster.toml`, [`Group::parse`].

use std::collections::BTreeSet;
use std::net::SocketAddr;

use electrode_replica::Group;
use electrode_replica::internal::config::{
    LOG_BYTES_MAX, PAYLOAD_BYTES_MAX_DEFAULT, PAYLOAD_BYTES_MAX_IPV6, PAYLOAD_BYTES_MIN,
};
use electrode_replica::{ConfigError, Durability};

use super::Target;
use crate::memory::bounded;

pub(super) const TARGET: Target = Target {
    name: "cluster_config",
    run,
    seeds,
    dictionary: &[
        b"\n[[replicas]]\nindex = 1\naddress = \"10.0.0.2:7100\"\n",
        b"[timeouts]\n",
        b"[offloads]\n",
        b"log_slots = ",
        b"payload_bytes_max = ",
        b"quorum_window = ",
        b"resend_timeout_ms = ",
        b"leader_timeout_ms = ",
        b"batching = \"one\"\n",
        b"durability = \"disk\"\n",
        b"18446744073709551615",
        b"0x7fffffffffffffff",
        b"1e9",
        b"\"[::1]:1\"",
        b"\"\"\"",
        b"[[[[[[[[",
        b"{a={a={a=",
    ],
    bytes_max: 2048,
    kilo_executions: 1000,
};

fn seeds() -> Vec<Vec<u8>> {
    let config_for = |replicas: Vec<SocketAddr>| {
        let mut config = Group::new(1, replicas);
        config.set_durability(electrode_replica::Durability::Memory);
        config
    };
    let ipv4 = config_for((1u8..=3).map(|i| ([10, 0, 0, i], 7100).into()).collect());
    let ipv6 = config_for((1u16..=5).map(|i| ([0xfd00, 0, 0, 0, 0, 0, 0, i], 7100).into()).collect());
    let mut disk = ipv4.clone();
    disk.durability = Durability::Disk;
    disk.log_slots = 1024;
    disk.quorum_window = 512;
    let mut seeds: Vec<Vec<u8>> = [&ipv4, &ipv6, &disk].map(|config| config.to_toml().into_bytes()).into();
    // Short files with values on either side of each limit.
    let lines = [
        "",
        "log_slots = 1024\nquorum_window = 1024\n",
        "log_slots = 1024\nquorum_window = 2048\n",
        "log_slots = 65536\npayload_bytes_max = 1101\n",
        "log_slots = 16\npayload_bytes_max = 1392\n",
        "payload_bytes_max = 1393\n",
        "payload_bytes_max = 1099\n",
        "quorum_window = 262144\nlog_slots = 262144\n",
        "durability = \"process\"\n",
        "# durability\n",
        "key_file = \"k\"\n",
        "log_slot = 16\n",
        "[timeouts]\nresend_timeout_ms = 600000\nclient_retry_ms = 0\n",
        "[timeouts]\nheartbeat_interval_ms = 300\nleader_timeout_ms = 301\n",
        "[offloads]\nfast_ack = false\n",
    ];
    let addresses =
        ["127.0.0.1:1", "127.0.0.1:0", "[::1%2]:65535", "[ff02::1]:7100", "0.0.0.0:7100", "host:7100"];
    let replica =
        |index: usize, address: &str| format!("[[replicas]]\nindex = {index}\naddress = \"{address}\"\n");
    let file = |lines: &str, replicas: &str| {
        let durability = if lines.contains("durability") { "" } else { "durability = \"memory\"\n" };
        format!("group = 1\n{durability}{lines}{replicas}").into_bytes()
    };
    seeds.extend(lines.map(|lines| file(lines, &replica(0, addresses[0]))));
    seeds.extend(addresses.map(|address| file("", &replica(0, address))));
    let pairs = [(0, "10.0.0.1:1"), (1, "10.0.0.1:1"), (1, "[::1]:1"), (1, "10.0.0.2:1"), (2, "10.0.0.2:1")];
    seeds.extend(pairs.map(|(index, other)| file("", &(replica(0, pairs[0].1) + &replica(index, other)))));
    seeds
}

fn run(input: &[u8]) {
    // Invalid UTF-8 is rejected when the file is read, before parsing.
    let text = String::from_utf8_lossy(input);
    // The allocation limit is large because each dot in a TOML key opens a table, which takes about a kilobyte.
    match bounded(2048 * text.len() + 65536, || Group::parse(&text)) {
        Ok(config) => check(&config),
        Err(ConfigError::Line { path, line, reason }) => {
            assert_eq!(path, None);
            let lines = 1 + text.matches('\n').count();
            assert!((1..=lines).contains(&line), "line {line} of {lines}");
            assert!(!reason.is_empty() && !reason.contains('\n'), "the reason is one line: {reason:?}");
        }
        Err(other) => panic!("parsing does no I/O: {other}"),
    }
}

fn check(config: &Group) {
    assert!((1..=32).contains(&config.replicas.len()));
    assert!(config.replicas.iter().all(|replica| replica.is_ipv6() == config.is_ipv6()), "one family");
    // Parsing does not resolve host names.
    let is_known = |address: &&SocketAddr| !address.ip().is_unspecified();
    let known: BTreeSet<_> = config.replicas.iter().filter(is_known).collect();
    let named: BTreeSet<_> = config.host_names.addresses.values().collect();
    assert_eq!(known.len() + named.len(), config.replicas.len(), "no address twice");
    assert!(config.log_slots.is_power_of_two() && config.quorum_window.is_power_of_two());
    assert!(config.quorum_window <= config.log_slots);
    let payload_bytes = config.payload_bytes_max;
    let limit = if config.is_ipv6() { PAYLOAD_BYTES_MAX_IPV6 } else { PAYLOAD_BYTES_MAX_DEFAULT };
    assert!((PAYLOAD_BYTES_MIN..=limit).contains(&payload_bytes));
    assert!(
        u64::from(config.log_slots) * u64::from(config.prepare_bytes_max()) <= LOG_BYTES_MAX,
        "locked memory is bounded"
    );
    assert!(config.replicas.iter().all(|replica| replica.port() != 0 && !replica.ip().is_multicast()));
    assert!((1..=600_000).contains(&config.timeouts.leader_timeout_ms));
    assert_ne!(config.config_hash(), 0);

    let text = config.to_toml();
    let reparsed = Group::parse(&text).unwrap_or_else(|e| panic!("generated TOML is rejected: {e}\n{text}"));
    assert_eq!(&reparsed, config, "the configuration round-trips");
    assert_eq!(reparsed.config_hash(), config.config_hash());
    assert_eq!(reparsed.to_toml(), text);
}
