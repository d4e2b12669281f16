//! A member of the group: the core with its endpoint and its storage.

mod builder;
pub mod config;
pub mod driver;
mod group;
mod handle;
pub mod hatch;
pub mod key_file;
mod memory;
pub mod names;
pub mod opening;
pub mod process;
mod reception;
pub mod settings;
mod snapshot_probe;
mod text;
pub mod vitals;

pub use builder::Builder;
pub use group::Group;
pub use handle::{Node, RawNode, Role, Status, Stopped, Watch};
