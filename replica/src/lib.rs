#![doc = include_str!("../README.md")]
//!
//! # Where to look
//!
//! | | |
//! |---|---|
//! | [`App`] | a service on own types: what `apply` may do, releases |
//! | [`Node`], [`Builder`], [`Group`] | a member in this process |
//! | [`Client`] | the same requests from elsewhere |
//! | [`WriteError`], [`Reason`] | what became of a request that failed |
//! | [`StateMachine`], [`RawNode`] | the same on bytes, for the last microsecond |
//!
//! The modules are the parts that a member is made of, for those who put them together in another way: [`core`] is the protocol
//! without any I/O. They may change with any release.

mod app;
pub mod client;
mod config;
pub mod core;
pub mod digest;
mod machine;
mod machine_id;
pub mod node;
mod packed;
mod plain;
pub mod storage;
#[cfg(test)]
mod test_store;
pub mod testing;
pub mod wire;

pub use app::{App, Typed, pack, unpack};
pub use client::membership::{Membership, Recovery, RecoveryError};
pub use client::{Call, Client, RawClient, Reason, Ticket, WriteError};
pub use electrode::Choice;
pub use machine::{
    ANSWER_BYTES_MAX, At, Changes, Ground, Halt, Image, Maker, RestoreError, StateMachine, Stats, Verb,
};
pub use node::driver::{Notice, Remedy};
pub use node::opening::OpenError;
pub use node::{Admin, Health, NotSafe, Probes, ReloadError, TransferError};
pub use node::{Builder, Group, Node, RawNode, Role, Status, Stopped, Watch};
