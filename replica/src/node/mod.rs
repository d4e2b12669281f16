//! A member of the group: the core with its endpoint and its storage.

mod admin;
mod builder;
pub mod driver;
mod handle;
mod key_source;
pub mod local;
mod memory;
pub mod names;
pub mod opening;
mod openmetrics;
mod probes;
pub mod process;
pub mod safe_to_stop;
pub mod settings;
mod snapshot_probe;
mod status;
pub mod status_client;
mod thread;
pub mod vitals;

pub use crate::config::group::Group;
pub use admin::Admin;
pub use builder::Builder;
pub use driver::handover::TransferError;
pub use handle::{Node, RawNode};
pub use probes::{Health, Probes};
pub use safe_to_stop::NotSafe;
pub use settings::ReloadError;
pub use status::{Role, Status, Stopped, Watch};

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

/// The released names of the [`local`] transport.
pub mod hatch {
    pub use super::local::{LocalClient as Place, LocalTransport as Hatch};
}
