//! Support code for the microbenchmarks and for the comparisons with other systems.
//!
//! | benchmark | what it times |
//! |---|---|
//! | `broadcast` | one `elec_broadcast` and `flush` to 2, 4, 6 peers, until every copy is in its peer's socket |
//! | `ack_round_trip` | a Prepare to one follower and its ack at the leader |
//! | `quorum_round` | a Prepare to all followers and the quorum event at the leader, 3, 5, 7 replicas |
//! | `raft` | a raft-rs proposal until it is committed, over TCP, batched sockets and `electrode-raft` |
//! | `log` | appending to a follower's log and reading from it, per op |
//! | `programs` | what each kernel program costs, by `BPF_PROG_TEST_RUN` and in traffic |
//!
//! All hosts are network namespaces on a bridge ([`Testbed`]), and **one thread drives all of them**. On
//! veth, a packet's whole path runs inside the sender's system call, including the receiver's softirq. A
//! result thus covers the work of all members and no thread wake-ups. It misses only work that the kernel
//! defers to ksoftirqd under overload. `paxos-demo bench` measures the throughput and latency of concurrently
//! running replicas.
//!
//! | option of `scripts/bench` | comparison |
//! |---|---|
//! | `--peers` | [`peers`]: clusters of other systems, including the nodes in [`omni`] and [`raft_rs`] |
//! | `--visits` | [`visits`]: Electrode and openraft, embedded in one process |
//! | `--transactions` | [`transactions`]: SmallBank and TATP on a service with versioned reads |
//! | `--memcached` | [`memcached`]: a baseline for reads |
//!
//! Without privileges, the socket benchmarks run on loopback and a `SKIPPED` line gives the reason.
//! `cargo bench -p bench -- --test`, like `cargo test -p bench`, runs everything once without measuring.

mod comparison;
mod group;
#[cfg(feature = "openraft")]
mod raft;
mod testbed;

pub mod frames;
pub mod harness;
pub mod memcached;
pub mod omni;
pub mod peers;
pub mod programs;
pub mod raft_rs;
pub mod run_stats;
pub mod transactions;
pub mod versus;
pub mod visits;
pub use comparison::{Comparison, Effort};
pub use group::{Group, GroupConfig};
pub use testbed::{Testbed, report_skipped};

/// Converts a program's result to its exit code, and prints the error if there is one.
pub fn exit(result: Result<u8, Box<dyn std::error::Error>>) -> std::process::ExitCode {
    let failed = |error| {
        eprintln!("error: {error}");
        paxos_demo::cli::EXIT_FAILED
    };
    result.unwrap_or_else(failed).into()
}
