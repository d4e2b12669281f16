//! The systems and workloads that the benchmarks compare give correct results.

#[path = "../../../paxos-demo/tests/common/privileged.rs"]
mod privileged;

mod omnipaxos;
#[cfg(feature = "openraft")]
mod openraft;
mod transactions;
mod visits;
