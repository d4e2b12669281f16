//! Tests that start no replica processes: simulated groups, and the memory footprint of the store.

#[cfg(feature = "ebpf")]
#[path = "../common/privileged.rs"]
mod privileged;

mod bytecode;
mod footprint;
mod scenarios;
