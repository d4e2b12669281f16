//! The systems and workloads that the benchmarks compare give correct results.

#[path = "../../../paxos-demo/tests/common/privileged.rs"]
mod privileged;
#[path = "../../../paxos-demo/tests/cluster/faults/recorder.rs"]
mod recorder;

mod omnipaxos;
#[cfg(feature = "openraft")]
mod openraft;
mod raft_rs;
mod transactions;
mod visits;
