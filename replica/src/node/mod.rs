//! A running member: the protocol core with its endpoint, storage and threads.

mod addresses;
mod admin;
mod app_thread;
mod builder;
mod census;
pub mod driver;
mod handle;
mod inspect;
pub(crate) mod key_source;
pub mod local;
mod memory;
pub mod metrics;
pub mod names;
pub mod opening;
mod openmetrics;
mod probes;
pub mod safe_to_stop;
pub mod settings;
mod snapshot_probe;
mod startup;
mod status;
mod thread;
mod watchdog;

pub use crate::client::{node_status as process, status_client};
pub use crate::config::group::Group;
pub use admin::Admin;
pub use builder::Builder;
pub use driver::leadership_transfer::TransferError;
pub use handle::{Node, RawNode};
pub use probes::{Health, Probes};
pub use safe_to_stop::NotSafe;
pub use settings::ReloadError;
pub use startup::{StartMode, Startup};
pub use status::{Role, Status, Stopped, Watch};

#[doc(hidden)]
pub use crate::compat::node::*;
