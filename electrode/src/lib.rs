//! [`Transport`]: transport::Transport
//! [`Endpoint`]: Endpoint
//! [`elec_broadcast`]: Endpoint::elec_broadcast
//! [`elec_poll_message`]: Endpoint::elec_poll_message
//!
// The first definition of a link applies, so those above replace the README's links to source files.
#![doc = include_str!("../README.md")]
// Some items are reachable only through the parts of `internal` that this feature adds.
#![cfg_attr(feature = "simulation", warn(unreachable_pub))]
//!
//! ## Other modules
//!
//! - [`types`] defines views, op numbers and replica IDs. [`flow`] has loss recovery and congestion control.
//! - [`pinned_log`] recovers the kernel log after a process crash.
//! - [`probe`] reports what this host supports and which backend `auto` would choose. [`inspect`] lists the
//!   attached programs. The `elecctl` tool shows both.
//! - [`privileges`] lists the required capabilities and drops them. [`auth`] authenticates packets.
//! - [`quorum`] has the quorum arithmetic. `fabric` (a feature) creates virtual hosts for tests and demos.
//!
//! ## Packet path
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
//! ## Limits
//!
//! - The crate needs little-endian Linux. The kernel programs need Linux 6.1 or later, `CAP_BPF`,
//!   `CAP_NET_ADMIN`, `CAP_PERFMON` and an Ethernet-like interface. From 6.6, they always detach when their
//!   process exits. Elsewhere [`config::Backend::Auto`] uses UDP sockets, and [`Endpoint::choice`] reports why.
//! - Members in the same network namespace of one host use sockets, because their packets bypass the hooks.
//! - A group has at most 32 members, all of one address family.
//! - From Linux 6.6, an interface carries at most 63 endpoints with eBPF, because Linux allows 63 tcx programs per
//!   hook. Other software's tcx programs count too. Beyond that, [`config::Backend::Auto`] uses UDP sockets, and
//!   [`config::Backend::Ebpf`] fails. Only one endpoint per interface can use XDP.
//! - An endpoint with eBPF holds about 20 file descriptors. For many endpoints in one process, raise `ulimit -n`.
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

#[doc(hidden)]
pub mod internal;

mod abi;
mod clock;
mod diagnostics;
#[cfg(target_os = "linux")]
mod kernel_version;
#[cfg(any(test, feature = "simulation"))]
mod model;
mod read_cache;
mod rules;
mod sys;
// The example of `Cipher` builds a header with this module.
#[doc(hidden)]
pub mod wire;
mod words;

#[cfg(ebpf)]
mod attach;
mod backend;
mod error;
#[cfg(ebpf)]
mod libbpf;
mod net;
mod stats;

#[doc(inline)]
pub use abi::{MEMBERS_MAX, Verdict};
#[cfg(feature = "tokio")]
pub use endpoint::AsyncEndpoint;
pub use endpoint::{Choice, Endpoint, Event, PersistRequest, Round, WakePolicy};
pub use error::{Error, Result};
#[cfg(target_os = "linux")]
pub use net::Direction;
pub use net::{Interface, SocketStats, XdpMode, XdpProgram};
pub use stats::{ClientPathStats, QueueDrops, Stats, Traffic};
#[doc(inline)]
pub use words::GateState;
