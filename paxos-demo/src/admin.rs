//! The commands that inspect and operate a group: `client`, `member`, `backup`, `stop` and others.

pub mod adopt;
pub mod backup;
mod backup_file;
pub mod check;
pub mod client;
pub mod client_key;
pub mod connect;
pub mod key;
pub mod member;
pub mod network;
mod process;
mod progress;
pub mod recover;
pub mod reload;
pub mod rescue;
pub mod restore;
pub mod status;
pub mod stop;
pub mod transfer_leader;

use std::io;

use electrode_replica::ConfigError;
use electrode_replica::node::key_file::KeyFileError;

/// An error of `client`, `reload` or `stop`.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    #[error(transparent)]
    Serve(#[from] crate::server::serve::ServeError),
    #[error(transparent)]
    Stop(#[from] stop::StopError),
    #[error(transparent)]
    Reload(#[from] reload::ReloadError),
    #[error(transparent)]
    Client(#[from] crate::store::client::ClientError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    KeyFile(#[from] KeyFileError),
    #[error(transparent)]
    Reach(#[from] connect::NamespaceError),
    #[error("cannot {action}: {source}")]
    System { action: &'static str, source: io::Error },
}

pub fn system_error(action: &'static str) -> impl FnOnce(io::Error) -> AdminError {
    move |source| AdminError::System { action, source }
}
