//! Runs the store in the deterministic simulator of `electrode-replica` (`replica/src/simulate/`).
//!
//! This module has what is specific to the store: its workload, the checks of its responses, and `paxos-demo simulate`.

mod check;
mod command;
mod expiry;
pub mod linearize;
#[cfg(test)]
mod long_values;
pub mod scenario;
mod seeds;
#[cfg(test)]
mod tests;
mod workload;

pub use command::{SimulateArgs, SimulateError, simulate};
pub use electrode_replica::internal::simulate::{Case, Coverage, Outcome, Programs, Setting, Violation};
pub use seeds::run_seed;
