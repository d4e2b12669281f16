//! Whole groups: kept up on this machine, loaded, measured, killed; [`load`] takes one that is elsewhere.

pub mod bench;
pub mod cluster;
pub mod demo;
pub mod failover;
pub mod groups;
mod half_load;
pub mod load;
pub mod measure;
pub mod regroup;
pub mod rejoin;
pub mod report;
pub mod soak;

pub use electrode_store::workload;
