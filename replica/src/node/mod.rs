//! A member of the group: the core with its endpoint and its storage.

mod builder;
pub mod driver;
mod handle;
pub mod hatch;
mod key_source;
mod memory;
pub mod names;
pub mod opening;
pub mod process;
mod reception;
pub mod settings;
mod snapshot_probe;
pub mod vitals;

pub use crate::config::group::Group;
pub use builder::Builder;
pub use handle::{Node, RawNode, Role, Status, Stopped, Watch};

/// The settings of cluster.toml.
pub mod config {
    pub use crate::config::*;
}

/// The key file of a group.
pub mod key_file {
    pub use crate::config::key_file::*;

    /// Reloading the key file.
    pub mod reload {
        pub use crate::node::key_source::KeySource;
    }
}
