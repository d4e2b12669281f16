//! Comparisons with other systems. The Criterion benchmarks are in [`microbench`].
//!
//! | option of `scripts/bench` | comparison |
//! |---|---|
//! | `--peers` | [`peers`]: clusters of other systems, including the nodes in [`omni`] and [`raft_rs`] |
//! | `--visits` | [`visits`]: Electrode and openraft, embedded in one process |
//! | `--transactions` | [`transactions`]: SmallBank and TATP on a service with versioned reads |
//! | `--only interfaces` | the program `interfaces`: each feature through each interface, beside a peer |
//! | `--memcached` | [`memcached`]: a baseline for reads |

#[cfg(feature = "openraft")]
mod openraft_adapter;

pub mod harness;
pub mod memcached;
pub mod omni;
pub mod peers;
pub mod raft_rs;
pub mod transactions;
pub mod versus;
pub mod visits;

/// Converts a program's result to its exit code, and prints the error if there is one.
pub fn exit(result: Result<u8, Box<dyn std::error::Error>>) -> std::process::ExitCode {
    let failed = |error| {
        eprintln!("error: {error}");
        electrode_server::exit::EXIT_FAILED
    };
    result.unwrap_or_else(failed).into()
}
