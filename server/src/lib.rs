//! The server that operators deploy: a replicated key-value store for Redis clients, and the commands that operate it.
//!
//! This library is internal, and can change in any release. To replicate your own state machine, depend on [`electrode_replica`].

#![allow(missing_docs, reason = "the library is internal")]
#![warn(unreachable_pub)]

// In tests, the standard macros let the harness capture the output.
#[cfg_attr(not(test), macro_use)]
pub mod output;

// `cli` parses and dispatches. `admin` may use `server`, but never the reverse.
pub mod admin;
pub mod cli;
pub mod exit;
pub mod metrics;
pub mod process;
pub mod redis;
pub mod server;

use electrode_store as store;
