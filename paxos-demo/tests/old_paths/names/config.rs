//! `paxos_demo::config`.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;
use std::{error, io};

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use paxos_demo::config::{self, Batching, ClusterConfig, ConfigError, Durability, OffloadChoice, Timeouts};

pub fn names() {
    let _: u32 = config::LOG_SLOTS_DEFAULT;
    let _: u32 = config::PAYLOAD_BYTES_MAX_DEFAULT;
    let _: u32 = config::PAYLOAD_BYTES_MIN;
    let _: u32 = config::QUORUM_WINDOW_DEFAULT;
    let _: u64 = config::LOG_BYTES_MAX;
    let _: u32 = config::PAYLOAD_BYTES_MAX_IPV6;

    let _ = |it: Durability| match it {
        Durability::Memory | Durability::Process | Durability::Disk => {}
        _ => {}
    };
    let _: fn(Durability) -> &'static str = Durability::as_str;
    implements!(Durability: Send + Sync + Copy + Debug + Default + Ord + Hash + Serialize + Deserialize<'static> + ValueEnum + Display);

    let _ = |it: Batching| match it {
        Batching::One | Batching::Auto => {}
        _ => {}
    };
    implements!(Batching: Send + Sync + Copy + Debug + Default + Ord + Hash + Serialize + Deserialize<'static>);

    let _ = |broadcast: bool, fast_ack: bool, quorum: bool| OffloadChoice { broadcast, fast_ack, quorum };
    let _: OffloadChoice = OffloadChoice::ALL;
    let _: OffloadChoice = OffloadChoice::NONE;
    let _: fn(OffloadChoice) -> Vec<String> = OffloadChoice::names;
    implements!(OffloadChoice: Send + Sync + Copy + Debug + Eq + Hash + Serialize + Deserialize<'static> + Default + FromStr);

    let _ = |resend_timeout_ms: u64,
             commit_notice_delay_ms: u64,
             heartbeat_interval_ms: u64,
             leader_timeout_ms: u64,
             client_retry_ms: u64,
             request_timeout_ms: u64,
             busy_poll_us: u64| Timeouts {
        resend_timeout_ms,
        commit_notice_delay_ms,
        heartbeat_interval_ms,
        leader_timeout_ms,
        client_retry_ms,
        request_timeout_ms,
        busy_poll_us,
    };
    let _: fn(&Timeouts) -> Duration = Timeouts::client_retry;
    let _: fn(&Timeouts) -> Duration = Timeouts::request_timeout;
    implements!(Timeouts: Send + Sync + Copy + Debug + Eq + Hash + Serialize + Deserialize<'static> + Default);

    let _ = |group: u32,
             replicas: Vec<SocketAddr>,
             durability: Durability,
             offloads: OffloadChoice,
             batching: Batching,
             timeouts: Timeouts,
             log_slots: u32,
             payload_bytes_max: u32,
             quorum_window: u32,
             key_file: Option<PathBuf>| ClusterConfig {
        first_addresses: Default::default(),
        host_names: Default::default(),
        observers: 0,
        client_key_file: None,
        protected: false,
        mtu: 1500,
        log_level: Default::default(),
        read_leases: true,
        kernel_reads: true,
        leader_threads: 1,
        follower_reads: false,
        group,
        replicas,
        durability,
        offloads,
        batching,
        timeouts,
        log_slots,
        payload_bytes_max,
        quorum_window,
        key_file,
    };
    let _: fn(u32, Vec<SocketAddr>) -> ClusterConfig = ClusterConfig::new;
    let _: fn(&ClusterConfig) -> u64 = ClusterConfig::window_ops;
    let _: fn(&Path) -> Result<ClusterConfig, ConfigError> = ClusterConfig::load;
    let _: fn(&str) -> Result<ClusterConfig, ConfigError> = ClusterConfig::parse;
    let _: fn(&ClusterConfig) -> String = ClusterConfig::to_toml;
    let _: fn(&ClusterConfig, &Path) -> Result<(), ConfigError> = ClusterConfig::save;
    let _: fn(&ClusterConfig) -> bool = ClusterConfig::is_ipv6;
    let _: fn(&ClusterConfig) -> u64 = ClusterConfig::wire_hash;
    let _: fn(&ClusterConfig) -> u64 = ClusterConfig::config_hash;
    implements!(ClusterConfig: Send + Sync + Clone + Debug + Eq);

    let _ = |path: PathBuf, source: io::Error| ConfigError::Read { path, source };
    let _ = |path: PathBuf, source: io::Error| ConfigError::Write { path, source };
    let _ = |path: Option<PathBuf>, line: usize, reason: String| ConfigError::Line { path, line, reason };
    let _ = |it: ConfigError| match it {
        ConfigError::Read { .. } | ConfigError::Write { .. } | ConfigError::Line { .. } => {}
        _ => {}
    };
    implements!(ConfigError: Send + Sync + error::Error);
}
