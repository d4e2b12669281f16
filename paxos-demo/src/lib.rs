//! The library behind `paxos-demo`, which adds local clusters, benchmarks and the simulator to the server's commands.
//!
//! It is internal, and can change in any release. To replicate your own state machine, depend on [`electrode_replica`].

#![allow(missing_docs, reason = "the library is internal")]
#![warn(unreachable_pub)]

// These macros do not panic if the output is closed. In tests, the standard ones let the harness capture the output.
#[cfg(not(test))]
#[macro_use(println, eprintln)]
extern crate electrode_server;

pub mod cli;
pub mod lab;
#[cfg(feature = "simulation")]
pub mod simulate;

use electrode_server::{admin, exit, server};

use electrode_store as store;
