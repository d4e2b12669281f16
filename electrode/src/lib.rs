//! eBPF offloads for leader-based consensus protocols.
//!
//! The Linux kernel broadcasts the leader's message, logs and acknowledges it on each follower, and counts the
//! acknowledgements until they form a quorum. Your protocol handles elections, retransmission, recovery and
//! storage.
//!
//! # Which types to use
//!
//! | goal | use |
//! |---|---|
//! | replicate a state machine | the `electrode-replica` crate |
//! | speed up raft-rs | the `electrode-raft` crate |
//! | speed up another consensus library | [`Transport`](transport::Transport), which retransmits and fragments |
//! | write your own protocol | [`Endpoint`], or `AsyncEndpoint` with the feature `tokio` |
//!
//! An endpoint needs no trait implementation. Open it with an [`EndpointConfig`](config::EndpointConfig). A leader
//! broadcasts each [`Round`], and every member polls for [`Event`]s. Around a view change, freeze and reopen the
//! [`Gate`](endpoint::Gate).
//!
//! # Examples
//!
//! This leader replicates one message:
//!
//! ```no_run
//! use std::time::Duration;
//! use electrode::config::EndpointConfig;
//! use electrode::types::{OpNumber, ReplicaId, View};
//! use electrode::{Endpoint, Event, Round, WakePolicy};
//!
//! # fn main() -> electrode::Result<()> {
//! let members = (1..=3).map(|host| ([10, 0, 0, host], 7000).into()).collect();
//! let mut endpoint = Endpoint::open(EndpointConfig::new(members, ReplicaId(0)))?;
//! endpoint.gate().lead(View(0), OpNumber(0))?; // followers call `follow(View(0), ReplicaId(0), OpNumber(0))`
//!
//! let op = OpNumber(1);
//! endpoint.elec_broadcast(&Round::majority(3, ReplicaId(0), op..=op, OpNumber(0)), b"hello")?;
//! while endpoint.rounds_in_flight() > 0 {
//!     endpoint.wait(Duration::from_millis(10), WakePolicy::Eager)?;
//!     endpoint.elec_poll_message(64, &mut |event| {
//!         if let Event::Quorum { last, .. } = event {
//!             println!("a majority holds op {last}"); // followers receive `Event::Logged`
//!         }
//!     })?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! A real leader keeps what it sent, and calls [`Endpoint::resend`] after packet loss. `examples/quorum.rs` is
//! a complete program, and `examples/log` is a replicated log with elections and recovery. Both create their
//! own virtual hosts: `cargo run -p electrode --features fabric --example log`. In the repository,
//! `docs/protocol.md` lists the requirements that your protocol must meet.
//!
//! # Other modules
//!
//! - [`types`] defines views, op numbers and replica IDs. [`flow`] has loss recovery and congestion control.
//! - [`pinned_log`] recovers the kernel log after a process crash.
//! - [`probe`] reports what this host supports and which backend `auto` would choose. [`inspect`] lists the
//!   attached programs. The `elecctl` tool shows both.
//! - [`privileges`] lists the required capabilities and drops them. [`auth`] authenticates packets.
//! - [`quorum`] has the quorum arithmetic. `fabric` (a feature) creates virtual hosts for tests and demos.
//!
//! # Packet path
//!
//! ```text
//!  leader    elec_broadcast -> socket -> TC egress: one copy per peer          (elec_tx)
//!                                            |
//!                                          wire
//!                                            |
//!  follower                              ingress: log, then acknowledge        (elec_rx_tc or elec_rx_xdp)
//!                                            |
//!                                          wire
//!                                            |
//!  leader    elec_poll_message <- socket <- ingress: count to the quorum       (elec_rx_tc or elec_rx_xdp)
//! ```
//!
//! The follower's process need not wake: its next poll finds the message in a log shared with the kernel. The
//! kernel passes on unchanged whatever it cannot handle, such as a gap, a full log, a newer view or a foreign
//! packet. User space applies the same rules, so a group also works without eBPF, only slower, and can mix
//! members with and without it.
//!
//! The design and the names come from Zhou et al., "Electrode: Accelerating Distributed Protocols with eBPF"
//! (NSDI 2023). IDs such as F1 and L4 refer to the safety rules in the repository's `paper-notes/rules.md`.
//!
//! # Features
//!
//! | feature | default | provides | requires |
//! |---|---|---|---|
//! | `ebpf` | yes | the kernel programs; without it, UDP sockets only | clang and libelf to build |
//! | `cli` | yes | the program `elecctl` | clap, serde_json |
//! | `tokio` | no | `AsyncEndpoint` | tokio |
//! | `fabric` | no | virtual hosts | root at run time |
//! | `simulation` | no | endpoints over a simulated network; for the tests of this project | |
//!
//! For the library with eBPF but without `elecctl`, set `default-features = false, features = ["ebpf"]`.
//!
//! # Limits
//!
//! - The crate needs little-endian Linux. The kernel programs need Linux 6.1 or later, `CAP_BPF`,
//!   `CAP_NET_ADMIN`, `CAP_PERFMON` and an Ethernet-like interface. From 6.6, they always detach when their
//!   process exits. Elsewhere [`config::Backend::Auto`] uses UDP sockets, and [`Endpoint::choice`] reports why.
//! - Members in the same network namespace of one host use sockets, because their packets bypass the hooks.
//! - A group has at most 32 members, all of one address family.
//! - A payload has at most 1392 bytes over IPv4 and 1372 over IPv6, or 7500 more with jumbo frames
//!   ([`config::EndpointConfig::payload_bytes_max`]). A larger one is rejected before anything is sent.
//! - Fragments, and packets with IP options or in-frame VLAN tags, are left to the network stack.
//! - By default, an ack means that the op is in memory. With [`Endpoint::pin_log`], it survives a process
//!   crash. With [`Acks::ByCaller`](config::Acks::ByCaller), you can sync it to disk first.
//! - Without keys ([`auth`]), only source addresses are checked, so the network must prevent spoofing. Keys
//!   authenticate members, and [`config::EndpointConfig::client_keys`] authenticate clients. Keys can also
//!   [encrypt](auth#encryption).
//! - The library does not elect leaders. An [`Endpoint`] does not retransmit: use [`transport`], or let [`flow`] tell you when to.

pub mod config;
pub mod endpoint;
pub mod transport;
pub mod types;

#[cfg(target_os = "linux")]
pub mod inspect;
pub mod pinned_log;
pub mod privileges;
#[cfg(target_os = "linux")]
pub mod probe;

pub mod auth;
pub mod cpu_yield;
#[cfg(all(feature = "fabric", target_os = "linux"))]
pub mod fabric;
pub mod flow;
pub mod quorum;

// Internals that this workspace shares. Earlier releases documented them, so their paths stay.
#[doc(hidden)]
pub mod abi;
#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod diagnostics;
#[doc(hidden)]
pub mod model;
#[doc(hidden)]
pub mod read_cache;
#[doc(hidden)]
pub mod rules;
#[doc(hidden)]
pub mod sys;
#[doc(hidden)]
pub mod wire;
#[doc(hidden)]
pub mod words;

#[cfg(ebpf)]
mod attach;
mod backend;
mod compat;
mod error;
#[cfg(ebpf)]
mod libbpf;
mod net;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulation;
mod stats;

#[doc(inline)]
pub use abi::{MEMBERS_MAX, Verdict};
#[cfg(ebpf)]
#[doc(hidden)]
pub use attach::{PassStub, attach_pass_stub};
#[cfg(feature = "tokio")]
pub use endpoint::AsyncEndpoint;
pub use endpoint::{Choice, Endpoint, Event, PersistRequest, Round, WakePolicy};
pub use error::{Error, Result};
#[cfg(target_os = "linux")]
pub use net::Direction;
#[doc(hidden)]
pub use net::socket::control as udp_offload;
pub use net::{Interface, SocketStats, XdpMode, XdpProgram};
pub use stats::{Stats, Traffic};
#[doc(inline)]
pub use words::GateState;

#[doc(hidden)]
pub use crate::compat::root::*;

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
