//! The library behind `paxos-demo`: a replicated key-value store for Redis clients, built on [`electrode_replica`].
//!
//! | module | contents |
//! |---|---|
//! | [`store`] | the state machine (keys, values and expiry) and its UDP client |
//! | [`redis`] | the Redis (RESP) front-end, from [`electrode_server`] |
//! | [`metrics`] | Prometheus metrics and health probes |
//!
//! To replicate your own state machine, depend on [`electrode_replica`] directly.
//!
//! The command line, the benchmark tools and the simulator are internal and are not documented here. Code
//! that uses them, or other module paths of earlier releases, still compiles.

// These macros do not panic if the output is closed. In tests, the standard ones let the harness capture the output.
#[cfg(not(test))]
#[macro_use(println, eprintln)]
extern crate electrode_server;

#[doc(hidden)]
pub mod cli;
mod compat;
#[doc(hidden)]
pub mod lab;
#[doc(hidden)]
pub mod simulate;

use electrode_server::{admin, exit, server};

#[doc(hidden)]
pub use compat::*;
pub use electrode_server::{metrics, redis};
pub use electrode_store as store;
