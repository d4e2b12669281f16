//! Paths of earlier releases, which `node` re-exports.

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

/// The released names of the local transport.
pub mod hatch {
    pub use crate::node::local::{LocalClient as Place, LocalTransport as Hatch};
}
