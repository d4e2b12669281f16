//! Electrode takes the repetitive jobs of a consensus protocol off your process and does them in the Linux kernel, with
//! eBPF: a leader's message is copied to every follower, each follower logs and acknowledges it, the leader's kernel
//! counts to a majority. Views, elections, recovery and disks stay yours.
//!
//! ```no_run
//! use std::time::Duration;
//! use electrode::config::EndpointConfig;
//! use electrode::types::{OpNumber, ReplicaId, View};
//! use electrode::{Endpoint, Event, Patience, Round};
//!
//! # fn main() -> electrode::Result<()> {
//! let members = (1..=3).map(|host| ([10, 0, 0, host], 7000).into()).collect();
//! let mut endpoint = Endpoint::open(EndpointConfig::new(members, ReplicaId(0)))?;
//! endpoint.gate().lead(View(0), OpNumber(0))?; // the others: `follow(View(0), ReplicaId(0), OpNumber(0))`
//!
//! let op = OpNumber(1);
//! endpoint.elec_broadcast(&Round::majority(3, ReplicaId(0), op..=op, OpNumber(0)), b"hello")?;
//! while endpoint.rounds_in_flight() > 0 {
//!     endpoint.wait(Duration::from_millis(10), Patience::Eager)?;
//!     endpoint.elec_poll_message(64, &mut |event| {
//!         if let Event::Quorum { last, .. } = event {
//!             println!("a majority holds op {last}"); // the others got `Event::Logged`
//!         }
//!     })?;
//! }
//! # Ok(())
//! # }
//! ```
//!
//! Packets get lost: a real leader keeps what it sent and calls [`Endpoint::resend`]. `examples/quorum.rs` is a whole
//! program with its peers, `examples/log` a replicated log with elections and members that come back; both make
//! virtual hosts of their own: `cargo run -p electrode --features fabric --example log`. What the library relies on a
//! protocol for is in `docs/protocol.md` of the repository, in 16 numbered duties.
//!
//! # Where to find what
//!
//! - [`Endpoint`]: the handle, with its [`Gate`](endpoint::Gate) (freeze, drain, open). [`Round`]: what a leader
//!   broadcasts. [`Event`]: what comes back. Under tokio: `AsyncEndpoint` (feature `tokio`).
//! - [`config`]: what an endpoint is opened with. [`types`]: view, op number, replica, set of replicas.
//! - [`probe`]: what this machine can do and what `auto` would choose. [`inspect`]: what is on the hooks now. The program
//!   `elecctl` shows both.
//! - [`privileges`]: what opening an endpoint needs, for what, and how to be without it afterwards. [`auth`]: keys.
//! - [`quorum`]: majorities and recounts. `fabric` (feature): virtual hosts for examples, tests and demos.
//!
//! Inner parts, for whoever reads packets or checks the rules; a protocol needs none of them: [`abi`] and [`wire`] (the
//! header that every packet carries, the counters), [`words`] (what kernel and process change by compare-and-swap),
//! [`rules`] (the decisions, pure), [`model`] (the kernel's side in plain Rust, the oracle of tests), [`answers`], [`clock`].
//!
//! # The way a packet takes
//!
//! ```text
//!  leader    elec_broadcast -> socket -> TC egress: one copy a peer            (elec_tx)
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
//! The follower's process may sleep through it: it finds the message in a log that it shares with the kernel,
//! whenever it looks. Whatever the kernel cannot judge (a gap, a full log, a new view, a foreign packet) goes
//! on to the process unchanged, which judges by the same rules; so a group works the same without kernel
//! programs, only slower, and members with and without them mix.
//!
//! The idea and the names are those of Zhou et al., "Electrode: Accelerating Distributed Protocols with eBPF" (NSDI
//! 2023). What the kernel may do on a replica's behalf is ruled by F1 to F11 and L1 to L14, which code and tests cite.
//!
//! # Features
//!
//! | feature | default | what it brings | what it needs |
//! |---|---|---|---|
//! | `ebpf` | yes | the kernel programs; without it, sockets | clang and libelf to build |
//! | `cli` | yes | the program `elecctl` | clap, serde_json |
//! | `tokio` | no | `AsyncEndpoint` | tokio |
//! | `fabric` | no | virtual hosts | rtnetlink, tokio; root at run time |
//! | `simulation` | no | endpoints over a simulated network; for the tests of this project | |
//!
//! The library alone, with the kernel programs: `default-features = false, features = ["ebpf"]`.
//!
//! # Limits
//!
//! - Linux on little-endian machines. The kernel programs want 6.1 or later (6.6 for hooks that go away with
//!   their process in every case), CAP_BPF, CAP_NET_ADMIN and CAP_PERFMON, and an Ethernet-like interface;
//!   [`config::Backend::Auto`] uses sockets elsewhere, and [`Endpoint::choice`] says why.
//! - Members on one host and in one network namespace talk over sockets: their packets meet no hook.
//! - A group has up to 32 members of one address family. A message has up to 1392 bytes over IPv4, 1372 over
//!   IPv6, and 7500 more in jumbo frames if [`config::EndpointConfig::payload_bytes_max`] says so; a larger one is refused before anything is sent. Fragments, IP options and VLAN tags inside the
//!   frame are left to the stack.
//! - An ack promises memory, not disk, unless [`Acks::ByCaller`](config::Acks::ByCaller) leaves it to the process. With
//!   [`Endpoint::keep_log`] that memory outlives the process.
//! - Without keys ([`auth`]) source addresses are checked, and the network is trusted to keep them. With keys members
//!   are authenticated, clients are not, and nothing is encrypted.
//! - The library resends nothing and elects nobody: the protocol above it does, crate `paxos-demo` for one.

// In the order of the front page, which docs.rs keeps.
pub mod config;
pub mod endpoint;
pub mod types;

pub mod inspect;
pub mod kept;
pub mod privileges;
pub mod probe;

pub mod auth;
#[cfg(feature = "fabric")]
pub mod fabric;
pub mod quorum;

pub mod abi;
pub mod answers;
pub mod clock;
pub mod courtesy;
pub mod model;
pub mod rules;
pub mod wire;
pub mod words;

#[cfg(feature = "ebpf")]
mod attach;
mod backend;
mod error;
mod net;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulation;
mod stats;

#[cfg(feature = "ebpf")]
pub use attach::{PassStub, attach_pass_stub};
#[cfg(feature = "tokio")]
pub use endpoint::AsyncEndpoint;
pub use endpoint::{Choice, Endpoint, Event, Keeping, Patience, Round};
pub use error::{Error, Result};
pub use net::{Direction, Interface, SocketStats, XdpMode, XdpProgram};
pub use stats::{Stats, Traffic};

/// Compiles the example of the package's page.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
