//! Support code for the Criterion benchmarks.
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
//! Without privileges, the socket benchmarks run on loopback and a `SKIPPED` line gives the reason.
//! `cargo bench -- --test` runs everything once without measuring.

mod comparison;
mod group;
mod testbed;

pub mod frames;
pub mod node;
pub mod programs;
pub mod raft_rs;
pub mod run_stats;
pub mod wal;
pub use comparison::{Comparison, Effort};
pub use group::{Group, GroupConfig};
pub use testbed::{Testbed, report_skipped};
