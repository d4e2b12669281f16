//! The log, transport and state machine adapter for [openraft](https://docs.rs/openraft), shared by `--peers` and `--visits`.
//!
//! ```text
//!   client_write ──> Raft ──> network.rs ──TCP or a call──> Raft of another member
//!                     ├──> log.rs ──> microbench::wal (durability `disk`)
//!                     └──> state.rs
//! ```
//!
//! The harness is built for speed in the steady state. A member cannot restart.

pub mod frames;
pub mod log;
pub mod network;
pub mod state;

use std::fmt;

use bytes::Bytes;
use openraft::{Config, Raft};
use serde::{Deserialize, Serialize};

openraft::declare_raft_types!(
    /// Commands and responses are opaque bytes.
    pub Types:
        D = Command,
        R = Bytes,
        Node = (),
);

pub type Member<M> = Raft<Types, state::State<M>>;

/// An encoded command, which the log, the replication streams and the state machine share without copying.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Command(pub Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// Returns the openraft configuration common to both benchmarks.
pub fn config() -> Config {
    Config {
        // With all CPUs busy, the default timeouts would cause elections.
        heartbeat_interval: 200,
        election_timeout_min: 1000,
        election_timeout_max: 2000,
        install_snapshot_timeout: 10_000,
        // In addition to this entry limit, `log.rs` limits the bytes per AppendEntries request.
        max_payload_entries: 4096,
        ..Config::default()
    }
}
