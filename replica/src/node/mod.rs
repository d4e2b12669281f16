//! A member of the group: the core with its endpoint and its storage.

mod addresses;
mod admin;
mod app_thread;
mod builder;
mod census;
mod compat;
pub mod driver;
mod handle;
mod inspect;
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
mod startup;
mod status;
pub mod status_client;
mod thread;
pub mod vitals;

pub use crate::config::group::Group;
pub use admin::Admin;
pub use builder::Builder;
pub use compat::{config, hatch, key_file};
pub use driver::handover::TransferError;
pub use handle::{Node, RawNode};
pub use probes::{Health, Probes};
pub use safe_to_stop::NotSafe;
pub use settings::ReloadError;
pub use startup::{StartMode, Startup};
pub use status::{Role, Status, Stopped, Watch};
