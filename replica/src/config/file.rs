//! The text form of a configuration: parsing with line numbers, validation, writing.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use serde::Deserialize;
use toml::Spanned;

use super::group::Group;
use super::hosts::{self, Resolver};
use super::{
    Batching, ConfigError, Durability, HostNames, LOG_BYTES_MAX, LOG_SLOTS_DEFAULT, LOG_SLOTS_MAX,
    LOSS_WINDOW_MS, LogLevel, MTU_DEFAULT, MTU_MAX, OffloadChoice, PAYLOAD_BYTES_MAX_DEFAULT,
    PAYLOAD_BYTES_MAX_IPV6, PAYLOAD_BYTES_MIN, QUORUM_WINDOW_DEFAULT, SNAPSHOT_LOG_BYTES_MIN,
    STATE_BYTES_MIN, Timeouts, line_of, slot_bytes,
};
use crate::config::text::{find_invisible, has_invisible};
use electrode::internal::abi;

/// The unvalidated file. Spans provide the line numbers for errors.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawConfig {
    group: u32,
    durability: Option<Durability>,
    batching: Option<Batching>,
    read_leases: Option<bool>,
    kernel_reads: Option<bool>,
    follower_reads: Option<bool>,
    leader_threads: Option<Spanned<u8>>,
    log_slots: Option<Spanned<u32>>,
    payload_bytes_max: Option<Spanned<u32>>,
    mtu: Option<Spanned<u32>>,
    quorum_window: Option<Spanned<u32>>,
    key_file: Option<Spanned<String>>,
    client_key_file: Option<Spanned<String>>,
    protected: Option<bool>,
    #[serde(default)]
    log_level: LogLevel,
    state_bytes_max: Option<Spanned<u64>>,
    snapshot_log_bytes: Option<Spanned<u64>>,
    loss_window_ms: Option<Spanned<u64>>,
    #[serde(default)]
    client_path: bool,
    adaptive_sync: Option<bool>,
    auto_recover: Option<Spanned<bool>>,
    auto_bootstrap: Option<bool>,
    #[serde(default)]
    offloads: RawOffloads,
    timeouts: Option<Spanned<Timeouts>>,
    replicas: Spanned<Vec<RawReplica>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawOffloads {
    broadcast: Option<bool>,
    fast_ack: Option<bool>,
    quorum: Option<bool>,
}

impl RawOffloads {
    /// Returns the switches, with `default` for those that the file omits.
    fn or(&self, default: bool) -> OffloadChoice {
        let [broadcast, fast_ack, quorum] =
            [self.broadcast, self.fast_ack, self.quorum].map(|switch| switch.unwrap_or(default));
        OffloadChoice { broadcast, fast_ack, quorum }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawReplica {
    index: Spanned<u32>,
    address: Spanned<String>,
    first_address: Option<Spanned<String>>,
    listen_address: Option<Spanned<String>>,
    votes: Option<Spanned<bool>>,
}

impl RawReplica {
    fn is_learner(&self) -> bool {
        self.votes.as_ref().is_some_and(|votes| !votes.get_ref())
    }
}

/// Returns the unknown field of a table that an error names, if that field belongs to the top level.
fn misplaced_key(error: &str) -> Option<&str> {
    let key = error.strip_prefix("unknown field `")?.split('`').next()?;
    let at_top = toml::from_str::<RawConfig>(&format!("{key} = 0")).err()?;
    let is_key = key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    (is_key && !key.is_empty() && !at_top.message().starts_with("unknown field")).then_some(key)
}

pub(super) fn parse(text: &str, resolver: &mut Resolver<'_>) -> Result<Group, ConfigError> {
    let raw: RawConfig = toml::from_str(text).map_err(|error| {
        if let Some((line, reason)) = find_invisible(text) {
            return ConfigError::Line { path: None, line, reason };
        }
        let mut reason = error.message().replace('\n', "; ");
        if let Some(key) = misplaced_key(&reason) {
            reason = format!(
                "`{key}` is a setting of the whole group: move it above the first line that starts with `[`"
            );
        }
        ConfigError::at(text, error.span().unwrap_or(0..0), reason)
    })?;
    let rule = format!("at least {STATE_BYTES_MIN}");
    let state_bytes_max =
        checked_number(text, "state_bytes_max", &raw.state_bytes_max, &rule, |n| n >= STATE_BYTES_MIN)?;
    let rule = format!("at least {SNAPSHOT_LOG_BYTES_MIN}");
    let snapshot_log_bytes =
        checked_number(text, "snapshot_log_bytes", &raw.snapshot_log_bytes, &rule, |n| {
            n >= SNAPSHOT_LOG_BYTES_MIN
        })?;
    let rule = format!("{} to {} milliseconds", LOSS_WINDOW_MS.start(), LOSS_WINDOW_MS.end());
    let ms = checked_number(text, "loss_window_ms", &raw.loss_window_ms, &rule, |ms| {
        LOSS_WINDOW_MS.contains(&ms)
    })?;
    let adaptive_sync = raw.adaptive_sync.unwrap_or(true);
    let auto_recover = raw.auto_recover.as_ref().filter(|enabled| *enabled.get_ref());
    if auto_recover.is_some() && !adaptive_sync {
        return invalid(
            text,
            auto_recover,
            "auto_recover needs adaptive_sync: remove one of the two settings",
        );
    }
    let group = validate(text, &raw, resolver)?;
    let group = Group {
        listen_addresses: listen_addresses(text, raw.replicas.get_ref(), &group.replicas)?,
        state_bytes_max,
        snapshot_log_bytes,
        loss_window: ms.map(Duration::from_millis),
        client_path: raw.client_path,
        adaptive_sync,
        auto_recover: auto_recover.is_some(),
        auto_bootstrap: raw.auto_bootstrap.unwrap_or(false),
        ..group
    };
    if raw.durability.is_none() {
        return Err(ConfigError::at(text, 0..0, missing_durability(&group)));
    }
    Ok(group)
}

/// Names every line that the file lacks, so that one edit lets an existing group start again. The durability has no
/// default, because it is part of the configuration hash: another value would cut a member off from its group.
fn missing_durability(group: &Group) -> String {
    let keys = match group.check_keys() {
        Ok(()) => "",
        Err(_) => ". To keep running without both key files, it also needs `protected = false`",
    };
    format!(
        "`durability` is missing. For a new group, add `durability = \"disk\"` above the first line that starts with `[`, or \
         choose \"process\" or \"memory\". A group that has run without the line must keep its mode: add \
         `durability = \"memory\"`, or the value of its replicas' --durability flag{keys}"
    )
}

fn listen_addresses(
    text: &str,
    raw: &[RawReplica],
    advertised: &[SocketAddr],
) -> Result<BTreeMap<u8, SocketAddr>, ConfigError> {
    let mut addresses = BTreeMap::new();
    for replica in raw {
        let Some(configured) = &replica.listen_address else { continue };
        let index = *replica.index.get_ref() as u8;
        let invalid_address = |reason| {
            ConfigError::at(text, configured.span(), format!("replica {index}, listen_address: {reason}"))
        };
        let address: SocketAddr = configured.get_ref().parse().map_err(|_| {
            invalid_address(
                "use an IP address and port, such as \"172.17.0.2:7100\" or \"0.0.0.0:7100\"".to_owned(),
            )
        })?;
        if !address.ip().is_unspecified() || address.port() == 0 {
            electrode::config::reachable(&address).map_err(invalid_address)?;
        }
        let advertised = advertised[usize::from(index)];
        if !advertised.ip().is_unspecified() && advertised.is_ipv4() != address.is_ipv4() {
            return Err(invalid_address(format!("use the IP version of {advertised}")));
        }
        addresses.insert(index, address);
    }
    Ok(addresses)
}

/// Returns an error at the line of `value`.
fn invalid<T, V>(
    text: &str,
    value: Option<&Spanned<V>>,
    reason: impl Into<String>,
) -> Result<T, ConfigError> {
    Err(ConfigError::at(text, value.map_or(0..0, Spanned::span), reason))
}

/// Validates an optional number. `rule` describes the valid values.
fn checked_number<T: Copy + Display>(
    text: &str,
    name: &str,
    value: &Option<Spanned<T>>,
    rule: &str,
    is_valid: impl Fn(T) -> bool,
) -> Result<Option<T>, ConfigError> {
    match value.as_ref().map(|value| *value.get_ref()) {
        Some(n) if !is_valid(n) => invalid(text, value.as_ref(), format!("{name} = {n}: must be {rule}")),
        checked_number => Ok(checked_number),
    }
}

fn validate(text: &str, raw: &RawConfig, resolver: &mut Resolver<'_>) -> Result<Group, ConfigError> {
    if raw.key_file.as_ref().is_some_and(|key_file| key_file.get_ref().is_empty()) {
        let reason = "key_file is empty: set it to the path of a key file, or remove the line";
        return invalid(text, raw.key_file.as_ref(), reason);
    }
    if let Some(client_key_file) = &raw.client_key_file
        && (client_key_file.get_ref().is_empty() || raw.key_file.is_none())
    {
        let reason = "client_key_file requires key_file, from which it is derived: set both";
        return invalid(text, Some(client_key_file), reason);
    }

    let mut host_names = HostNames::default();
    let replicas = parse_replicas(text, &raw.replicas, &mut host_names.addresses, resolver)?;
    let first_addresses = first_addresses(text, raw.replicas.get_ref(), &mut host_names.first_addresses)?;
    let learners = count_learners(text, raw.replicas.get_ref())?;

    let power_of_two = |name, value, max: u32| {
        let is_valid = |n: u32| n.is_power_of_two() && (16..=max).contains(&n);
        checked_number(text, name, value, &format!("a power of two, 16 to {max}"), is_valid)
    };
    let log_slots = power_of_two("log_slots", &raw.log_slots, LOG_SLOTS_MAX)?.unwrap_or(LOG_SLOTS_DEFAULT);
    let quorum_window = power_of_two("quorum_window", &raw.quorum_window, 1 << (abi::ACK_OP_BITS - 1))?
        .unwrap_or(QUORUM_WINDOW_DEFAULT.min(log_slots));
    if quorum_window > log_slots {
        let reason = format!(
            "quorum_window = {quorum_window} exceeds log_slots = {log_slots}: an op in flight needs a slot"
        );
        return invalid(text, raw.quorum_window.as_ref(), reason);
    }

    let (ip, payload_limit) =
        if replicas[0].is_ipv6() { (6, PAYLOAD_BYTES_MAX_IPV6) } else { (4, PAYLOAD_BYTES_MAX_DEFAULT) };
    let rule = format!(
        "{PAYLOAD_BYTES_MIN} to {payload_limit}, to hold the largest write result and fit an MTU of 1500 over \
         IPv{ip}. For jumbo frames, set `mtu = 9000`"
    );
    let fits = |bytes| (PAYLOAD_BYTES_MIN..=payload_limit).contains(&bytes);
    let payload_bytes_max = checked_number(text, "payload_bytes_max", &raw.payload_bytes_max, &rule, fits)?
        .unwrap_or(payload_limit);
    let rule = format!("{MTU_DEFAULT} to {MTU_MAX}. Members detect a smaller path MTU automatically");
    let mtu = checked_number(text, "mtu", &raw.mtu, &rule, |mtu| (MTU_DEFAULT..=MTU_MAX).contains(&mtu))?
        .unwrap_or(MTU_DEFAULT);
    let log_bytes = u64::from(log_slots) * slot_bytes(payload_limit + mtu - MTU_DEFAULT);
    if log_bytes > LOG_BYTES_MAX {
        let (log_mib, limit_mib) = (log_bytes >> 20, LOG_BYTES_MAX >> 20);
        let reason = format!(
            "mtu = {mtu}: {log_slots} log_slots would use {log_mib} MiB of kernel memory, and the limit \
             is {limit_mib} MiB. Use a smaller mtu"
        );
        return invalid(text, raw.mtu.as_ref(), reason);
    }
    let timeouts = raw.timeouts.as_ref().map_or_else(Timeouts::default, |timeouts| *timeouts.get_ref());
    check_timeouts(&timeouts).or_else(|reason| invalid(text, raw.timeouts.as_ref(), reason))?;
    let leader_threads =
        checked_number(text, "leader_threads", &raw.leader_threads, "1 or 2", |n| n == 1 || n == 2)?;

    Ok(Group {
        first_addresses,
        host_names,
        observers: learners,
        durability: raw.durability.unwrap_or(Durability::Memory),
        is_memory_explicit: raw.durability == Some(Durability::Memory),
        offloads: raw.offloads.or(true),
        chosen_offloads: raw.offloads.or(false),
        batching: raw.batching.unwrap_or_default(),
        read_leases: raw.read_leases.unwrap_or(false),
        kernel_reads: raw.kernel_reads.unwrap_or(true),
        follower_reads: raw.follower_reads.unwrap_or(false),
        leader_threads: leader_threads.unwrap_or(1),
        timeouts,
        log_slots,
        payload_bytes_max,
        mtu,
        quorum_window,
        key_file: raw.key_file.as_ref().map(|key_file| key_file.get_ref().into()),
        client_key_file: raw.client_key_file.as_ref().map(|key_file| key_file.get_ref().into()),
        protected: raw.protected.unwrap_or(true),
        log_level: raw.log_level,
        ..Group::new(raw.group, replicas)
    })
}

fn parse_replicas(
    text: &str,
    raw: &Spanned<Vec<RawReplica>>,
    names: &mut BTreeMap<usize, String>,
    resolver: &mut Resolver<'_>,
) -> Result<Vec<SocketAddr>, ConfigError> {
    let list = raw.get_ref();
    let count = list.len();
    if !(1..=abi::MEMBERS_MAX).contains(&count) {
        let reason = format!("{count} replicas: a group has 1 to {} replicas", abi::MEMBERS_MAX);
        return Err(ConfigError::at(text, raw.span(), reason));
    }
    let resolved = resolve_addresses(text, list, names, resolver)?;
    let mut by_index: Vec<Option<SocketAddr>> = vec![None; count];
    let mut ipv6 = None;
    for (replica, address) in list.iter().zip(resolved) {
        let index = *replica.index.get_ref() as usize;
        let span = replica.index.span();
        if index >= count {
            let reason =
                format!("replica index {index}: {count} replicas have the indices 0 to {}", count - 1);
            return Err(ConfigError::at(text, span, reason));
        }
        if by_index[index].is_some() {
            return Err(ConfigError::at(text, span, format!("replica index {index} is listed twice")));
        }
        let span = replica.address.span();
        if by_index.contains(&Some(address)) && !address.ip().is_unspecified() {
            return Err(ConfigError::at(text, span, format!("address {address} is listed twice")));
        }
        if *ipv6.get_or_insert(address.is_ipv6()) != address.is_ipv6() {
            let reason =
                format!("address {address}: replicas must be all IPv4 addresses or all IPv6 addresses");
            return Err(ConfigError::at(text, span, reason));
        }
        by_index[index] = Some(address);
    }
    // There are `count` distinct indices below `count`, so every entry is `Some`.
    Ok(by_index.into_iter().flatten().collect())
}

/// Counts the learners. They must have the highest indices, so that they do not affect the numbering of voters.
fn count_learners(text: &str, list: &[RawReplica]) -> Result<usize, ConfigError> {
    let learners = list.iter().filter(|replica| replica.is_learner()).count();
    let voters = list.len() - learners;
    let is_misplaced = |replica: &&RawReplica| {
        replica.is_learner() && (voters == 0 || (*replica.index.get_ref() as usize) < voters)
    };
    let Some(replica) = list.iter().find(is_misplaced) else { return Ok(learners) };
    let reason = "votes = false: learners must have the highest indices, and at least one replica must vote";
    invalid(text, replica.votes.as_ref(), reason)
}

/// Resolves the replicas' addresses, in the order of the file.
fn resolve_addresses(
    text: &str,
    list: &[RawReplica],
    names: &mut BTreeMap<usize, String>,
    resolver: &mut Resolver<'_>,
) -> Result<Vec<SocketAddr>, ConfigError> {
    let mut resolved = Vec::new();
    for RawReplica { index, address, .. } in list {
        let index = *index.get_ref() as usize;
        let invalid_address =
            |reason| ConfigError::at(text, address.span(), format!("replica {index}: {reason}"));
        resolved.push(match parse_address(address.get_ref()).map_err(invalid_address)? {
            AddressOrName::Address(address) => vec![address],
            AddressOrName::Name(host)
                if names.values().any(|other| hosts::canonical(other) == hosts::canonical(&host)) =>
            {
                return Err(invalid_address(format!("{host} is listed twice")));
            }
            AddressOrName::Name(host) => {
                let addresses =
                    hosts::resolve(&host, resolver).map_err(|source| ConfigError::UnknownHost {
                        path: None,
                        line: line_of(text, address.span().start),
                        host: host.clone(),
                        source,
                    })?;
                names.insert(index, host);
                addresses
            }
        });
    }
    let chosen = hosts::choose(&resolved);
    let is_local = chosen.iter().all(|address| address.ip().is_loopback() || address.ip().is_unspecified());
    for (replica, address) in list.iter().zip(&chosen) {
        let name = names.get(&(*replica.index.get_ref() as usize));
        if let Some(name) = name.filter(|_| address.ip().is_loopback() && !is_local) {
            let reason = format!(
                "{name} resolves to {} on this host, which other members cannot reach: map it to the \
                 host's network address (/etc/hosts)",
                address.ip()
            );
            return Err(ConfigError::at(text, replica.address.span(), reason));
        }
    }
    Ok(chosen)
}

fn first_addresses(
    text: &str,
    raw: &[RawReplica],
    names: &mut BTreeMap<usize, String>,
) -> Result<BTreeMap<usize, SocketAddr>, ConfigError> {
    let mut addresses = BTreeMap::new();
    for replica in raw {
        let Some(first) = &replica.first_address else { continue };
        let index = *replica.index.get_ref() as usize;
        match parse_address(first.get_ref()) {
            Ok(AddressOrName::Address(address)) => drop(addresses.insert(index, address)),
            Ok(AddressOrName::Name(name)) => drop(names.insert(index, name)),
            Err(reason) => {
                let reason = format!("replica {index}, first_address: {reason}");
                return Err(ConfigError::at(text, first.span(), reason));
            }
        }
    }
    Ok(addresses)
}

enum AddressOrName {
    Address(SocketAddr),
    Name(String),
}

fn parse_address(text: &str) -> Result<AddressOrName, String> {
    if let Ok(address) = text.parse() {
        return electrode::config::reachable(&address).map(|()| AddressOrName::Address(address));
    }
    if let Some(name) = hosts::parse_name(text) {
        return Ok(AddressOrName::Name(name));
    }
    if text.contains('%') {
        return Err(format!(
            "'{text}': specify the interface by its index from `ip link`: \"[fe80::1%2]:7100\""
        ));
    }
    if has_invisible(text) {
        return Err(format!("{text:?} contains an invisible character: retype the address"));
    }
    Err(format!(
        "'{text}' is not an address and port; write \"10.0.0.1:7100\", \"[fd00::1]:7100\" or \"db1.example:7100\""
    ))
}

/// Returns the keys and values of `[timeouts]`.
pub(crate) fn timeout_fields(timeouts: &Timeouts) -> [(&'static str, u64); 7] {
    [
        ("resend_timeout_ms", timeouts.resend_timeout_ms),
        ("commit_notice_delay_ms", timeouts.commit_notice_delay_ms),
        ("heartbeat_interval_ms", timeouts.heartbeat_interval_ms),
        ("leader_timeout_ms", timeouts.leader_timeout_ms),
        ("client_retry_ms", timeouts.client_retry_ms),
        ("request_timeout_ms", timeouts.request_timeout_ms),
        ("busy_poll_us", timeouts.busy_poll_us),
    ]
}

fn check_timeouts(timeouts: &Timeouts) -> Result<(), String> {
    for (name, value) in timeout_fields(timeouts) {
        if name.ends_with("_ms") && !(1..=600_000).contains(&value) {
            return Err(format!("{name} = {value}: must be 1 to 600000 milliseconds"));
        }
    }
    if timeouts.busy_poll_us > 10_000 {
        return Err(format!("busy_poll_us = {}: must be 0 to 10000 microseconds", timeouts.busy_poll_us));
    }
    if timeouts.leader_timeout_ms < 2 * timeouts.heartbeat_interval_ms {
        return Err(format!(
            "leader_timeout_ms = {} is less than twice heartbeat_interval_ms = {}: one lost packet would \
             cause a view change",
            timeouts.leader_timeout_ms, timeouts.heartbeat_interval_ms
        ));
    }
    if timeouts.leader_timeout_ms <= timeouts.resend_timeout_ms {
        return Err(format!(
            "leader_timeout_ms = {} is not more than resend_timeout_ms = {}: a lost packet would cause a \
             view change before it is resent",
            timeouts.leader_timeout_ms, timeouts.resend_timeout_ms
        ));
    }
    if timeouts.client_retry_ms > timeouts.request_timeout_ms {
        return Err(format!(
            "client_retry_ms = {} exceeds request_timeout_ms = {}: requests would never be retried",
            timeouts.client_retry_ms, timeouts.request_timeout_ms
        ));
    }
    Ok(())
}

/// Returns the lines that every saved file has. Release 0.1.6 has other defaults for them, and must read the file alike.
pub(super) fn safety_settings(group: &Group) -> String {
    let durability = match group.durability_warning() {
        Some(_) => "# Add a `durability` line here.".into(),
        None => format!("durability = \"{}\"", group.durability),
    };
    format!(
        "{durability}\nprotected = {}\nread_leases = {}\nauto_bootstrap = {}\n",
        group.protected, group.read_leases, group.auto_bootstrap
    )
}

/// Returns the table of the offloads that the user has turned on or off. A line for any other would fix today's default.
fn offload_table(group: &Group) -> String {
    let (allowed, chosen) = (group.offloads, group.chosen_offloads);
    let switches = [
        ("broadcast", allowed.broadcast, chosen.broadcast),
        ("fast_ack", allowed.fast_ack, chosen.fast_ack),
        ("quorum", allowed.quorum, chosen.quorum),
    ];
    let switches = switches.into_iter().filter(|(_, is_on, is_chosen)| !is_on || *is_chosen);
    let lines: String = switches.map(|(name, is_on, _)| format!("{name} = {is_on}\n")).collect();
    if lines.is_empty() { lines } else { format!("[offloads]\n{lines}\n") }
}

pub(super) fn write(config: &Group) -> String {
    use std::fmt::Write as _;
    let offloads = offload_table(config);
    let timeouts =
        timeout_fields(&config.timeouts).map(|(name, value)| format!("{name} = {value}\n")).concat();
    let batching = match config.batching {
        Batching::One => "one",
        Batching::Auto => "auto",
    };
    let path_line = |name: &str, path: &Option<std::path::PathBuf>| {
        path.as_ref().map_or_else(String::new, |path| {
            format!("{name} = {}\n", toml::Value::from(path.to_string_lossy().as_ref()))
        })
    };
    let key_file =
        path_line("key_file", &config.key_file) + &path_line("client_key_file", &config.client_key_file);
    // Newer settings are omitted at their defaults, because earlier releases reject unknown keys.
    let kernel_reads = if config.kernel_reads { "" } else { "kernel_reads = false\n" };
    let follower_reads = if config.follower_reads { "follower_reads = true\n" } else { "" };
    let threads = if config.leader_threads > 1 { "leader_threads = 2\n" } else { "" };
    let mtu = if config.mtu == MTU_DEFAULT { String::new() } else { format!("mtu = {}\n", config.mtu) };
    let log_level = if config.log_level == LogLevel::Info {
        String::new()
    } else {
        config.log_level.to_toml_line() + "\n"
    };
    let safety = safety_settings(config);
    let limits = [
        config.state_bytes_max.map(|bytes| format!("state_bytes_max = {bytes}\n")),
        config
            .snapshot_log_bytes
            .map(|bytes| format!("snapshot_log_bytes = {}\n", bytes.max(SNAPSHOT_LOG_BYTES_MIN))),
        config.loss_window.map(|window| format!("loss_window_ms = {}\n", window.as_millis())),
        config.client_path.then(|| "client_path = true\n".into()),
        (!config.adaptive_sync).then(|| "adaptive_sync = false\n".into()),
        config.auto_recover.then(|| "auto_recover = true\n".into()),
    ];
    let limits: String = limits.into_iter().flatten().collect();
    let mut text = format!(
        "# One consensus group. Members refuse packets from a member whose group, durability, log_slots,\n\
         # payload_bytes_max or replicas differ, or if only one side has a key_file.\n\
         group = {}\n\
         {safety}\
         batching = \"{batching}\" # \"one\" request per Prepare, or \"auto\"\n\
         log_slots = {} # power of two\n\
         payload_bytes_max = {}\n\
         quorum_window = {} # power of two\n\
         {mtu}{kernel_reads}{follower_reads}{threads}{key_file}{log_level}{limits}\
         \n\
         {offloads}\
         [timeouts]\n\
         {timeouts}",
        config.group, config.log_slots, config.payload_bytes_max, config.quorum_window,
    );
    for (index, address) in config.replicas.iter().enumerate() {
        let HostNames { addresses, first_addresses } = &config.host_names;
        let address = addresses.get(&index).cloned().unwrap_or_else(|| address.to_string());
        let _ = write!(text, "\n[[replicas]]\nindex = {index}\naddress = \"{address}\"\n");
        let first = config.first_addresses.get(&index).map(SocketAddr::to_string);
        if let Some(first) = first.as_ref().or_else(|| first_addresses.get(&index)) {
            let _ = writeln!(text, "first_address = \"{first}\" # its address when the group was created");
        }
        if let Some(listen) = config.listen_address(index as u8) {
            let _ = writeln!(text, "listen_address = \"{listen}\"");
        }
        if index >= config.voters() {
            text.push_str("votes = false\n");
        }
    }
    text
}
