//! The commands that inspect and operate a group: `client`, `member`, `backup`, `stop` and others.

pub mod adopt;
pub mod backup;
pub(crate) mod backup_file;
pub mod bootstrap;
pub mod check;
pub mod client;
pub mod client_key;
pub mod connect;
pub mod init;
mod interrupt;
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

use std::error::Error;
use std::io;

use electrode_replica::ConfigError;
use electrode_replica::internal::config::KeyFileError;

/// An error of one of the server's subcommands. The message is meant for users.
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
    Check(#[from] check::CheckError),
    #[error(transparent)]
    Member(#[from] member::MemberError),
    #[error(transparent)]
    Backup(#[from] backup::BackupError),
    #[error(transparent)]
    Restore(#[from] restore::RestoreError),
    #[error(transparent)]
    Adopt(#[from] adopt::AdoptError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("{0}{hint}", hint = crate::server::hints::key_file(.0))]
    KeyFile(#[from] KeyFileError),
    #[error(transparent)]
    Reach(#[from] connect::NamespaceError),
    #[error("cannot {action}: {source}")]
    System { action: &'static str, source: io::Error },
    /// An error whose kind no caller needs.
    #[error("{0}")]
    Other(Box<dyn Error>),
}

impl AdminError {
    pub(crate) fn other(error: impl Into<Box<dyn Error>>) -> Self {
        Self::Other(error.into())
    }
}

pub fn system_error(action: &'static str) -> impl FnOnce(io::Error) -> AdminError {
    move |source| AdminError::System { action, source }
}
