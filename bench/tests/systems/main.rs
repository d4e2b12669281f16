//! Correctness tests for the systems and workloads that the benchmarks compare.

mod harness;
#[path = "../../../tests/cluster/faults/recorder.rs"]
mod recorder;

mod interfaces;
mod omnipaxos;
#[cfg(feature = "openraft")]
mod openraft;
mod peers;
mod raft_rs;
mod transactions;
mod visits;
