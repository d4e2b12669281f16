#![doc = include_str!("../README.md")]
// Some items are reachable only through the parts of `internal` that this feature adds.
#![cfg_attr(feature = "simulation", warn(unreachable_pub))]
//!
//! # API overview
//!
//! | item | purpose |
//! |---|---|
//! | [`App`] | your state machine, with typed commands; the rules for `apply` and for upgrades |
//! | [`Node`], [`Builder`], [`Group`] | run a member in this process |
//! | [`Startup`] | start in a container: wait for DNS, and tell a first start from a lost disk |
//! | [`Durability`], [`Timeouts`] | the settings of a group, as in cluster.toml |
//! | [`Admin`], [`Probes`] | reload, snapshot, leadership transfer, planned stop, health, metrics and [`DetailedStatus`] |
//! | [`Client`] | send requests from outside the group |
//! | [`CacheKey`], [`Invalidations`] | let the kernel serve repeated queries |
//! | [`Watcher`], [`Changes`] | receive changes as they happen |
//! | [`Writer`] | ordered, pipelined and fenced writes |
//! | [`WriteError`], [`Reason`] | the outcome and cause of a failed request |
//! | [`Membership`] | membership changes and disaster recovery |
//! | [`BackupSource`], [`Backup`], [`Builder::restore`] | take, inspect and restore backups |
//! | [`StateMachine`], [`RawNode`], [`RawClient`] | the byte-level interface, for your own encoding |
//! | [`DiskApp`], [`Api`], [`Node::on_disk`], [`DiskStateMachine`] | state that lives in files, such as an embedded database |
//! | [`testing`] | check determinism and cache invalidation; simulate a cluster with faults |

mod ambient;
mod app;
mod backup;
mod client;
mod config;
mod core;
mod digest;
mod error_debug;
#[doc(hidden)]
pub mod internal;
mod machine;
mod machine_id;
mod memory_limits;
mod node;
mod packed;
mod platform;
#[cfg(feature = "simulation")]
#[allow(missing_docs, reason = "it is public only through `internal`")]
mod simulate;
mod storage;
#[cfg(test)]
mod test_store;
pub mod testing;
mod util;
mod wire;

pub use self::core::status::RoleName;
pub use app::api::{Api, Encoding};
pub use app::on_disk::{DiskApp, TypedDisk};
pub use app::{App, Typed, pack, unpack};
pub use backup::{Backup, BackupError, BackupInfo, BackupSource};
pub use client::membership::{Change, Member, Membership, MembershipError, Recovery, RecoveryError};
pub use client::{Call, Client, RawClient, Reason, Ticket, Watcher, WriteError, Writer};
pub use config::{Batching, ConfigError, Durability, InitError, LogLevel, Timeouts, Unprotected};
pub use electrode::Choice;
pub use electrode::config::{Backend, EndpointConfig, Hook, UdpSend};
pub use machine::on_disk::{Batch, DiskStateMachine, MachineError, OnDisk};
pub use machine::read_time::read_time_ms;
pub use machine::state_digest::{StateDigest, StateHasher};
pub use machine::{
    At, CacheKey, Changes, Factory, Halt, Image, Invalidations, RESPONSE_BYTES_MAX, RequestKind,
    RestoreError, StateMachine, Stats,
};
pub use node::driver::{DriverError, Notice, Remedy};
pub use node::startup::open::OpenError;
pub use node::{Admin, Health, NotSafe, Probes, ReloadError, SnapshotError, TransferError};
pub use node::{Builder, Group, Node, RawNode, Role, StartMode, Startup, Status, Stopped, Watch};
pub use node::{DetailedStatus, MemberRole, MemberStatus, SnapshotStatus};
pub use storage::StorageError;
pub use wire::log_report::{LogReport, LogState};
