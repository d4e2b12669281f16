//! The server that operators deploy: a replicated key-value store for Redis clients, and the commands that operate it.
//!
//! | module | contents |
//! |---|---|
//! | [`redis`] | the Redis (RESP) front-end |
//! | [`metrics`] | Prometheus metrics and health probes |
//!
//! The other modules are internal. They are public only for `paxos-demo`, which adds local clusters, benchmarks and the
//! simulator. To replicate your own state machine, depend on [`electrode_replica`] instead.

// In tests, the standard macros let the harness capture the output.
#[cfg_attr(not(test), macro_use)]
#[doc(hidden)]
pub mod output;

// `cli` parses and dispatches. `admin` may use `server`, but never the reverse.
#[doc(hidden)]
pub mod admin;
#[doc(hidden)]
pub mod cli;
mod compat;
#[doc(hidden)]
pub mod exit;
pub mod metrics;
#[doc(hidden)]
pub mod process;
pub mod redis;
#[doc(hidden)]
pub mod server;

use electrode_store as store;
