//! Local clusters, benchmarks and fault tests. [`load`] also works with a remote group.

pub mod args;
pub mod bench;
pub mod cluster;
pub mod demo;
mod distinct;
mod error;
pub mod failover;
#[cfg(test)]
mod fixtures;
pub mod groups;
mod half_load;
mod host;
pub mod load;
pub mod measure;
pub mod regroup;
pub mod rejoin;
pub mod report;
mod report_files;
mod runner;
pub mod soak;
pub mod stop;
#[doc(hidden)]
pub mod sync_delay;
pub mod testbed;

pub use electrode_store::workload;
