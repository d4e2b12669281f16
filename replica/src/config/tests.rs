//! Tests of `cluster.toml` parsing, validation and hashing.

use super::*;
use proptest::prelude::*;

const VALID: &str = r#"
group = 7
durability = "memory"

[[replicas]]
index = 1
address = "10.0.0.2:7100"

[[replicas]]
index = 0
address = "10.0.0.1:7100"

[[replicas]]
index = 2
address = "10.0.0.3:7100"
"#;

fn in_memory(group: u32, replicas: Vec<SocketAddr>) -> Group {
    Group { is_memory_explicit: true, ..Group::new(group, replicas) }
}

fn three_replicas() -> Group {
    Group::parse(VALID).expect("a good file")
}

/// Returns the line and reason with which `text` is rejected.
fn parse_error(text: &str) -> (usize, String) {
    match Group::parse(text) {
        Err(ConfigError::Line { line, reason, .. }) => (line, reason),
        other => panic!("expected a refused line, got {other:?}"),
    }
}

#[track_caller]
fn assert_rejected(text: &str, line: usize, expected: &str) {
    let (at, reason) = parse_error(text);
    assert!(reason.contains(expected), "reason is '{reason}', expected '{expected}' in it");
    assert_eq!(at, line, "{reason}");
}

#[test]
fn replicas_are_ordered_by_index_and_defaults_fill_the_rest() {
    let config = three_replicas();
    assert_eq!(config.group, 7);
    assert_eq!(config.replicas[0], "10.0.0.1:7100".parse().unwrap());
    assert_eq!(config.replicas[2], "10.0.0.3:7100".parse().unwrap());
    assert_eq!(config, in_memory(7, config.replicas.clone()));
}

#[test]
fn unknown_keys_are_rejected() {
    assert_rejected(&VALID.replace("group = 7", "group = 7\ngroop = 8"), 3, "unknown field `groop`");
    assert_rejected(&VALID.replace("index = 2", "index = 2\ndurability = 'disk'"), 15, "move it above");
    assert_rejected(&VALID.replace("index = 2", "index = 2\nweight = 1"), 15, "unknown field `weight`");
    assert_rejected(
        &format!("{VALID}\n[timeouts]\nresend_timeout = 3\n"),
        18,
        "unknown field `resend_timeout`",
    );
    assert_rejected(&format!("{VALID}\n[offloads]\nfastack = true\n"), 18, "unknown field `fastack`");
}

#[test]
fn wrong_types_and_syntax_name_their_line() {
    assert_rejected(&VALID.replace("group = 7", "group = \"seven\""), 2, "expected u32");
    assert_rejected(&VALID.replace("group = 7", "group = -1"), 2, "expected u32");
    assert_rejected(&VALID.replace("group = 7", "group = "), 2, "");
    assert_rejected(&VALID.replace("\"memory\"", "\"tape\""), 3, "unknown variant `tape`");
    assert_rejected("group = 1\n", 1, "missing field `replicas`");
}

/// This also covers key files, which use the same text decoder.
#[test]
fn encoding_problems_are_diagnosed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.toml");
    let load = |bytes: &[u8]| {
        std::fs::write(&path, bytes).unwrap();
        Group::load_partial(&path).map_err(|error| error.to_string())
    };
    assert_eq!(load(format!("\u{feff}{VALID}").as_bytes()), Ok(three_replicas()));
    let utf16: Vec<u8> = format!("\u{feff}{VALID}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let cases = [
        (utf16, "line 1: the file is UTF-16"),
        (VALID.replace("group = 7", "group =\u{a0}7").into_bytes(), "line 2: a non-breaking space"),
        ([VALID.as_bytes(), b"# \xe4"].concat(), "line 16: invalid UTF-8"),
        (vec![b'#'; (64 << 10) + 1], "exceeds the 64 KiB limit"),
    ];
    for (bytes, expected) in cases {
        let error = load(&bytes).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    // A file larger than memory is rejected by its size, without being read.
    std::fs::File::create(&path).unwrap().set_len(1 << 42).unwrap();
    assert!(Group::load_partial(&path).unwrap_err().to_string().contains("exceeds the 64 KiB limit"));
}

#[test]
fn durability_modes_parse() {
    for (name, mode) in
        [("memory", Durability::Memory), ("process", Durability::Process), ("disk", Durability::Disk)]
    {
        let text = VALID.replace("\"memory\"", &format!("\"{name}\""));
        assert_eq!(Group::parse(&text).unwrap().durability, mode);
    }
}

#[test]
fn client_key_requires_member_key() {
    let with = |more: &str| VALID.replace("group = 7", &format!("group = 7\n{more}"));
    let both = with("key_file = \"k\"\nclient_key_file = \"c\"");
    let config = Group::parse(&both).unwrap();
    assert_eq!(config.client_key_file, Some("c".into()));
    assert_eq!(Group::parse(&config.to_toml()).unwrap(), config);
    assert_rejected(&with("client_key_file = \"c\""), 3, "set both");
    assert_rejected(&both.replace("\"c\"", "\"\""), 4, "set both");
}

#[test]
fn invisible_character_in_address_is_reported() {
    let address = VALID.find("address = \"").unwrap() + 11;
    let line = 1 + VALID[..address].matches('\n').count();
    let text = format!("{}\u{a0}{}", &VALID[..address], &VALID[address..]);
    assert_rejected(&text, line, "contains an invisible character");
}

#[test]
fn optional_settings_round_trip() {
    let mut config = Group::parse(VALID).unwrap();
    assert!(config.protected && !config.read_leases);
    (config.protected, config.read_leases, config.kernel_reads) = (false, true, false);
    (config.follower_reads, config.leader_threads) = (true, 2);
    config.log_level = LogLevel::Warn;
    assert_eq!(Group::parse(&config.to_toml()).unwrap(), config);
}

#[test]
fn key_file_is_relative_to_config() {
    let with = |name: &str| VALID.replace("group = 7", &format!("group = 7\nkey_file = \"{name}\""));
    assert_rejected(&with(""), 3, "key_file is empty");
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.toml");
    for (name, found) in [("k.toml", dir.path().join("k.toml")), ("/etc/k", "/etc/k".into())] {
        std::fs::write(&path, with(name)).unwrap();
        assert_eq!(Group::load_partial(&path).unwrap().key_file, Some(found));
    }
}

#[test]
fn state_bytes_max_is_per_member() {
    let with = |bytes: &str| VALID.replace("group = 7", &format!("group = 7\nstate_bytes_max = {bytes}"));
    assert_rejected(&with("4194303"), 3, "must be at least 4194304");
    assert_rejected(&with("-1"), 3, "expected u64");
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.toml");
    for (text, expected) in [(VALID.to_owned(), None), (with("4_194_304"), Some(4 << 20))] {
        std::fs::write(&path, text).unwrap();
        let member = group::Group::load(&path).unwrap();
        assert_eq!(member, Group { state_bytes_max: expected, ..three_replicas() });
    }
}

#[test]
fn sync_settings_round_trip_and_must_agree() {
    let with = |lines: &str| {
        file::parse(&VALID.replace("group = 7", &format!("group = 7\n{lines}")), &mut hosts::system)
    };
    for (line, expected) in [
        ("", (true, false)),
        ("adaptive_sync = false", (false, false)),
        ("auto_recover = true", (true, true)),
    ] {
        let group = with(line).unwrap();
        assert_eq!((group.adaptive_sync, group.auto_recover), expected);
        assert!(group.to_toml().contains(line));
    }
    let error = with("adaptive_sync = false\nauto_recover = true").unwrap_err().to_string();
    assert!(error.contains("auto_recover needs adaptive_sync"), "{error}");
}

#[test]
fn the_loss_window_is_validated() {
    let with = |ms: u64| VALID.replace("group = 7", &format!("group = 7\nloss_window_ms = {ms}"));
    assert_rejected(&with(9), 3, "must be 10 to 600000");
    let member = file::parse(&with(200), &mut hosts::unspecified).unwrap();
    assert_eq!(member.loss_window, Some(Duration::from_millis(200)));
}

/// Members with and without keys must reject each other's packets, but keep their data directories.
#[test]
fn key_file_affects_only_wire_hash() {
    let (without, mut with) = (three_replicas(), three_replicas());
    with.key_file = Some("k".into());
    let mut other = with.clone();
    other.key_file = Some("another".into());
    assert_ne!(without.wire_hash(), with.wire_hash());
    assert_eq!(with.wire_hash(), other.wire_hash());
    assert_eq!(without.config_hash(), with.config_hash());
}

#[test]
fn indices_must_be_unique_and_contiguous() {
    assert_rejected(&VALID.replace("index = 2", "index = 1"), 14, "replica index 1 is listed twice");
    assert_rejected(&VALID.replace("index = 2", "index = 3"), 14, "indices 0 to 2");
}

#[test]
fn addresses_must_be_distinct_numeric_and_of_one_family() {
    let third = "10.0.0.3:7100";
    assert_rejected(&VALID.replace(third, "10.0.0.1:7100"), 15, "10.0.0.1:7100 is listed twice");
    assert_rejected(&VALID.replace(third, "[fd00::3]:7100"), 15, "all IPv4 addresses or all IPv6 addresses");
    assert_rejected(&VALID.replace(third, "10.0.0.300:7100"), 15, "not an address and port");
    assert_rejected(&VALID.replace(third, "[fe80::1%eth0]:7100"), 15, "interface by its index");
    assert_rejected(&VALID.replace(third, "10.0.0.3"), 15, "not an address and port");
    assert_rejected(&VALID.replace(third, "10.0.0.3:0"), 15, "use a non-zero port");
    for unreachable in ["0.0.0.0:7100", "224.0.0.1:7100", "255.255.255.255:7100"] {
        assert_rejected(&VALID.replace(third, unreachable), 15, "use the unicast address");
    }
    assert_rejected(&VALID.replace(third, "[::ffff:10.0.0.3]:7100"), 15, "use 10.0.0.3:7100");
    assert_rejected(&VALID.replace(third, "[fe80::3]:7100"), 15, "link-local");
}

#[test]
fn one_to_32_replicas() {
    assert_rejected("group = 1\nreplicas = []\n", 2, "1 to 32");
    let members = |n: u16| (0..n).map(|i| SocketAddr::from(([127, 0, 0, 1], 7000 + i))).collect::<Vec<_>>();
    let many = in_memory(1, members(32));
    assert_eq!(Group::parse(&many.to_toml()).unwrap(), many);
    assert!(parse_error(&in_memory(1, members(33)).to_toml()).1.contains("33 replicas"));
}

#[test]
fn sizes_are_powers_of_two_within_memory() {
    let with = |line: &str| VALID.replace("group = 7", &format!("group = 7\n{line}"));
    assert_rejected(&with("log_slots = 1000"), 3, "power of two");
    assert_rejected(&with("log_slots = 8"), 3, "16 to");
    assert_rejected(&with("log_slots = 0"), 3, "power of two");
    assert_rejected(&with("log_slots = 131072"), 3, "16 to 65536");
    assert_rejected(&with("quorum_window = 524288"), 3, "power of two, 16 to 262144");
    assert_rejected(&with("log_slots = 64\nquorum_window = 128"), 4, "exceeds log_slots");
    assert_rejected(&with("payload_bytes_max = 1393"), 3, "1100 to 1392");
    // Too small for the largest write response.
    assert_rejected(&with("payload_bytes_max = 1099"), 3, "1100 to 1392");
    assert_eq!(Group::parse(&with("payload_bytes_max = 1100")).unwrap().payload_bytes_max, 1100);
    assert_eq!(Group::parse(&with("log_slots = 64")).unwrap().quorum_window, 64);
}

#[test]
fn mtu_is_per_member() {
    let with = |line: &str| VALID.replace("group = 7", &format!("group = 7\n{line}"));
    let [plain, jumbo] = ["", "mtu = 9000"].map(|line| Group::parse(&with(line)).unwrap());
    assert_eq!((plain.prepare_bytes_max(), jumbo.prepare_bytes_max()), (1392, 8892));
    assert_eq!(plain.config_hash(), jumbo.config_hash());
    assert_eq!(Group::parse(&jumbo.to_toml()).unwrap(), jumbo);
    assert!(!plain.to_toml().contains("mtu"), "the default is not written");
    assert_rejected(&with("mtu = 1400"), 3, "1500 to 9000");
    assert_rejected(&with("mtu = 9001"), 3, "1500 to 9000");
    assert_rejected(&with("log_slots = 65536\nmtu = 9000"), 4, "560 MiB");
    assert_rejected(&with("payload_bytes_max = 8892"), 3, "`mtu = 9000`");
}

#[test]
fn ipv6_reduces_payload_limit() {
    let v6 = "group = 1\ndurability = 'memory'\n[[replicas]]\nindex = 0\naddress = \"[fd00::1]:7100\"\n";
    let config = Group::parse(v6).unwrap();
    assert!(config.is_ipv6());
    assert_eq!(config.payload_bytes_max, 1372);
    assert_rejected(&v6.replace("group = 1", "group = 1\npayload_bytes_max = 1392"), 2, "IPv6");
}

#[test]
fn a_leader_has_one_thread_or_two() {
    for threads in [0, 3] {
        assert!(parse_error(&format!("leader_threads = {threads}\n{VALID}")).1.contains("must be 1 or 2"));
    }
}

#[test]
fn timeouts_are_bounded_and_consistent() {
    let with = |line: &str| format!("{VALID}\n[timeouts]\n{line}\n");
    assert_eq!(
        Group::parse(&with("resend_timeout_ms = 7")).unwrap().timeouts,
        Timeouts { resend_timeout_ms: 7, ..Timeouts::default() }
    );
    assert!(parse_error(&with("resend_timeout_ms = 0")).1.contains("resend_timeout_ms = 0"));
    assert!(parse_error(&with("busy_poll_us = 20000")).1.contains("0 to 10000"));
    assert!(parse_error(&with("request_timeout_ms = 10")).1.contains("exceeds request_timeout_ms"));
    assert_eq!(parse_error(&with("heartbeat_interval_ms = 9000000")).0, 17);
}

#[test]
fn errors_include_path() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("cluster.toml");
    assert!(Group::load_partial(&path).unwrap_err().to_string().contains("cannot read"));
    std::fs::write(&path, VALID.replace("group = 7", "group = 7\nx = 1")).unwrap();
    let error = Group::load_partial(&path).unwrap_err().to_string();
    assert!(error.contains("cluster.toml: line 3: unknown field `x`"), "{error}");
}

#[test]
fn hash_covers_what_members_must_agree_on() {
    let base = three_replicas();
    let mut seen = vec![base.config_hash()];
    let mut differs = |change: &dyn Fn(&mut Group)| {
        let mut config = base.clone();
        change(&mut config);
        assert!(!seen.contains(&config.config_hash()));
        seen.push(config.config_hash());
    };
    differs(&|c| c.group = 8);
    differs(&|c| c.durability = Durability::Disk);
    differs(&|c| c.durability = Durability::Process);
    differs(&|c| c.log_slots = 64);
    differs(&|c| c.payload_bytes_max = 512);
    differs(&|c| c.replicas.swap(0, 1));
    differs(&|c| c.replicas.truncate(2));
    differs(&|c| c.replicas[1].set_port(1));
}

#[test]
fn hash_excludes_per_member_settings() {
    let base = three_replicas();
    let mut other = base.clone();
    other.batching = Batching::One;
    other.offloads = OffloadChoice::NONE;
    other.timeouts.resend_timeout_ms += 1;
    other.quorum_window = 64;
    assert_eq!(base.config_hash(), other.config_hash());
}

#[test]
fn hash_is_stable_across_versions() {
    // A new release must be able to join an old cluster, so this hash may change only with the wire format's version.
    assert_eq!(three_replicas().config_hash(), 586_800_049_028_083_508);
}

#[test]
fn offload_lists() {
    assert_eq!("broadcast,fast-ack,quorum".parse(), Ok(OffloadChoice::ALL));
    assert_eq!("none".parse(), Ok(OffloadChoice::NONE));
    assert_eq!("quorum".parse(), Ok(OffloadChoice { quorum: true, ..OffloadChoice::NONE }));
    assert!("quorum,fastack".parse::<OffloadChoice>().unwrap_err().contains("fastack"));
    assert_eq!(OffloadChoice::ALL.names(), ["broadcast", "fast_ack", "quorum"]);
}

#[test]
fn disk_has_no_kernel_log_unless_it_is_chosen() {
    for (durability, table, has_log) in [
        ("disk", "", false),
        ("disk", "[offloads]\nquorum = false\n", false),
        ("disk", "[offloads]\nfast_ack = true\n", true),
        ("process", "", true),
        ("process", "[offloads]\nfast_ack = false\n", false),
        ("memory", "", true),
    ] {
        let replicas = "[[replicas]]\nindex = 0\naddress = \"127.0.0.1:7000\"\n";
        let group =
            Group::parse(&format!("group = 1\ndurability = \"{durability}\"\n{table}{replicas}")).unwrap();
        assert_eq!(group.active_offloads(), OffloadChoice { fast_ack: has_log, ..group.offloads }, "{table}");
        // A saved file has the user's lines, and no others.
        let saved = group.to_toml();
        assert!(
            saved.contains(&format!("{table}\n[timeouts]"))
                && saved.contains("[offloads]") != table.is_empty()
        );
        assert_eq!(Group::parse(&saved).unwrap(), group);
    }
    let mut group = three_replicas();
    group.set_durability(Durability::Disk);
    group.set_offloads(OffloadChoice::ALL);
    assert_eq!(Group::parse(&group.to_toml()).unwrap().active_offloads(), OffloadChoice::ALL);
}

proptest! {
    #[test]
    fn to_toml_round_trips(
        group: u32, count in 1usize..=32, unbatched: bool, offloads: [bool; 3], slots in 4u32..14, window in 4u32..14,
        payload in 1100u32..=1372, ipv6: bool, resend in 1u64..300, key_file in proptest::option::of("\\PC{1,9}"),
    ) {
        let ip: std::net::IpAddr =
            if ipv6 { "fd00::9".parse().unwrap() } else { "192.168.3.4".parse().unwrap() };
        let mut config = in_memory(
            group, (0..count).map(|i| SocketAddr::new(ip, 1000 + i as u16)).collect());
        config.batching = if unbatched { Batching::One } else { Batching::Auto };
        config.offloads = OffloadChoice { broadcast: offloads[0], fast_ack: offloads[1], quorum: offloads[2] };
        config.log_slots = 1 << slots;
        config.quorum_window = 1 << window.min(slots);
        config.payload_bytes_max = payload;
        config.timeouts.resend_timeout_ms = resend;
        config.key_file = key_file.map(Into::into);
        let parsed = Group::parse(&config.to_toml()).map_err(|e| TestCaseError::fail(e.to_string()))?;
        prop_assert_eq!(&parsed, &config);
        prop_assert_eq!(parsed.config_hash(), config.config_hash());
    }

    #[test]
    fn any_text_is_refused_without_panic(text in "[a-z=\\[\\]\" \n0-9.:]{0,200}") {
        prop_assert!(Group::parse(&text).is_err());
    }
}

#[test]
fn host_name_identifies_member_across_address_changes() {
    let named = VALID.replace("10.0.0.3:7100", "DB2.example:7100");
    let parse = |text: &str, found: &str| {
        let ip = found.parse().unwrap();
        file::parse(text, &mut |host| match host {
            "db2.example" => Ok(vec![ip]),
            _ => Err(io::ErrorKind::NotFound.into()),
        })
    };
    let (original, moved) = (parse(&named, "10.0.0.3").unwrap(), parse(&named, "10.0.0.7").unwrap());
    assert_eq!(
        (original.replicas[2], moved.replicas[2]),
        ("10.0.0.3:7100".parse().unwrap(), "10.0.0.7:7100".parse().unwrap())
    );
    assert_eq!(original.config_hash(), moved.config_hash());
    assert_ne!(original.config_hash(), three_replicas().config_hash());
    assert_eq!(parse(&original.to_toml(), "10.0.0.3").unwrap(), original);
    // `first_address` lets a member switch from an address to a name, or from one name to another.
    let with_first_address = |first: &str| format!("{named}first_address = \"{first}\"\n");
    let renamed = parse(&with_first_address("10.0.0.3:7100"), "10.0.0.9").unwrap();
    assert_eq!(renamed.config_hash(), three_replicas().config_hash());
    assert_eq!(parse(&renamed.to_toml(), "10.0.0.9").unwrap(), renamed);
    let renamed = parse(&with_first_address("old.example:7100"), "10.0.0.9").unwrap();
    assert_eq!(renamed.identity(2), "old.example:7100");
    assert_eq!(parse(&renamed.to_toml(), "10.0.0.9").unwrap(), renamed);

    let error = |text: &str, found: &str| parse(text, found).unwrap_err().to_string();
    assert!(
        error(&named.replace("DB2", "db3"), "10.0.0.3")
            .starts_with("line 15: cannot resolve 'db3.example:7100'")
    );
    assert!(error(&named, "127.0.1.1").contains("db2.example:7100 resolves to 127.0.1.1 on this host"));
    assert!(error(&named, "10.0.0.2").contains("listed twice"));
}

#[test]
fn a_listen_address_is_validated_and_does_not_identify_the_group() {
    let plain = "group = 1\ndurability = 'memory'\n[[replicas]]\nindex = 0\naddress = '10.0.0.1:7100'\n";
    let parse = |listen| file::parse(&format!("{plain}listen_address = '{listen}'"), &mut hosts::unspecified);
    for listen in ["0.0.0.0:7200", "172.17.0.2:7100"] {
        let group = parse(listen).unwrap();
        assert_eq!(group.listen_address(0), listen.parse().ok());
        assert_eq!(group.config_hash(), Group::parse(plain).unwrap().config_hash());
    }
    for listen in ["", "db0:7100", "0.0.0.0:0", "239.0.0.1:7100", "[::]:7100"] {
        let error = parse(listen).unwrap_err().to_string();
        assert!(error.starts_with("line 6: replica 0, listen_address: "), "{error}");
    }
}

#[test]
fn a_group_keeps_every_setting_when_it_is_saved() {
    // Use a relative path to the directory, so that the resolved key file paths are relative too.
    let root = tempfile::tempdir().unwrap();
    let up: PathBuf = std::env::current_dir().unwrap().iter().skip(1).map(|_| "..").collect();
    let dir = up.join(root.path().strip_prefix("/").unwrap());
    let (path, elsewhere) = (dir.join("cluster.toml"), tempfile::NamedTempFile::new().unwrap());
    for durability in ["durability = 'memory'", "durability = 'process'"] {
        let text = format!(
            "{durability}
            group = 7
            auto_bootstrap = true
            protected = false
            read_leases = true
            client_path = true
            loss_window_ms = 250
            state_bytes_max = 5000000
            key_file = 'group.key'
            client_key_file = '../client.key'
            replicas = [{{ index = 0, address = '10.0.0.1:7100', listen_address = '0.0.0.0:7200' }}]"
        );
        std::fs::write(&path, text).unwrap();
        let group = crate::Group::load(&path).unwrap();
        group.save(&path).unwrap();
        assert_eq!(crate::Group::load(&path).unwrap(), group);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), group.to_toml());
        group.save(elsewhere.path()).unwrap();
        assert_eq!(
            crate::Group::load(elsewhere.path()).unwrap().key_file,
            std::path::absolute(dir.join("group.key")).ok()
        );
    }
}

#[test]
fn saved_file_spells_out_the_settings_whose_defaults_differ_between_releases() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for old in [String::new(), format!("# Ours.{VALID}")] {
        std::fs::write(&file, old).unwrap();
        three_replicas().save(file.path()).unwrap();
        let saved: toml::Table = std::fs::read_to_string(&file).unwrap().parse().unwrap();
        let settings = ["durability", "protected", "read_leases", "auto_bootstrap"];
        assert_eq!(settings.map(|name| saved[name].to_string()), ["\"memory\"", "true", "false", "false"]);
    }
}

#[test]
fn group_without_a_durability_is_neither_saved_nor_loaded() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut group = crate::Group::new(7, three_replicas().replicas);
    assert!(group.save(file.path()).unwrap_err().to_string().contains("set_durability"));
    assert_eq!(std::fs::read(&file).unwrap(), b"");
    assert_rejected(&group.to_toml(), 1, "`durability` is missing");
    group.set_durability(Durability::Memory);
    assert_eq!(Group::parse(&group.to_toml()).unwrap(), three_replicas());
}

#[test]
fn save_keeps_comments() {
    let top = "# Orders.\nadaptive_sync = false\ngroup = 7\ndurability = 'disk' # audited\nmtu = 1500 # the default\n";
    let tables = "[[replicas]]\nindex = 1\naddress = '10.0.0.2:7100' # rack 2\n\
        # Upstairs.\n[[replicas]]\nindex = 0\naddress = '10.0.0.1:7100'\n\
        [timeouts] # tuned\nbusy_poll_us = 0\n# The end.\n";
    let inline = "timeouts.busy_poll_us = 0 # tuned\noffloads = { quorum = false }\nreplicas = [\n\
        { index = 1, address = '10.0.0.2:7100' }, # rack 2\n{ index = 0, address = '10.0.0.1:7100' }, # last\n]\n\
        # Formed in May.\nauto_bootstrap = false";
    for text in [tables, inline].map(|rest| format!("{top}{rest}")) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, &text).unwrap();
        let original = crate::Group::load(&file).unwrap();
        let mut changed = original.clone();
        changed.set_durability(Durability::Process);
        (changed.adaptive_sync, changed.auto_bootstrap) = (true, true);
        changed.set_address(1, "10.0.0.9:7100".parse().unwrap());
        changed.set_address(2, "10.0.0.3:7100".parse().unwrap());
        for group in [changed, original] {
            group.save(file.path()).unwrap();
            assert_eq!(crate::Group::load(&file).unwrap(), group);
            let saved = std::fs::read_to_string(&file).unwrap();
            for (_, comment) in text.lines().filter_map(|line| line.split_once('#')) {
                assert_eq!(saved.matches(comment).count(), 1, "{comment} in {saved}");
            }
            assert!(saved.starts_with("# Orders.\n"), "{saved}");
        }
    }
}
