//! The `adopt` command: prepares a new group from one surviving replica, as a last resort.
//!
//! The new group has a different group number, so it ignores the old group's replicas and clients.

mod next_config;

use std::io;
use std::path::PathBuf;

use clap::Args;
use electrode_replica::ConfigError;

use self::next_config::NextConfig;
use super::backup::{BackupArgs, BackupError, backup};
use super::connect::{self, NamespaceError};
use super::restore::{RestoreError, load};
use crate::store::client::Client;
use crate::store::session::Group;
use electrode_replica::internal::client::{RESPONSE_TIMEOUT, backup_donor};

/// Write the backup and the cluster.toml for a new group from one surviving replica, after a majority is permanently lost.
///
/// Writes that the survivor never received are lost. A generated cluster.toml renumbers the members from 0. If the
/// group's voters ever changed, it leaves out all learners except the survivor. docs/recovery.md has the procedure.
#[derive(Debug, Args)]
#[command(mut_arg("from", |from| from.required(true)))]
pub struct AdoptArgs {
    #[command(flatten)]
    pub survivor: BackupArgs,
    /// The new group's cluster.toml. If missing, it is created from the old one, with the next `group` number and the
    /// latest voters.
    #[arg(long, value_name = "FILE")]
    pub into: PathBuf,
}

/// An error of `adopt`.
#[derive(Debug, thiserror::Error)]
pub enum AdoptError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Reach(#[from] NamespaceError),
    /// The socket or the client key is unusable.
    #[error("cannot query the replicas: {0}")]
    Ask(#[from] io::Error),
    /// The old group still has a quorum.
    #[error("the group is still available: `member replace` repairs it without data loss")]
    Serves,
    /// The old and the new group would accept each other's messages.
    #[error("{} has the same `group` as the old configuration: use a different number, or name a file that does not exist yet", .0.display())]
    SameGroup(PathBuf),
    /// The backup file exists, and may be the only copy of the data.
    #[error("{} already exists: name another file, or start the new replicas with --restore if it is the survivor's backup", .0.display())]
    Exists(PathBuf),
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// Backs up the survivor, and writes the configuration of the group that starts from that backup.
pub(crate) fn adopt(args: &AdoptArgs) -> Result<(), AdoptError> {
    let AdoptArgs { survivor, into } = args;
    let old = electrode_replica::Group::load_partial(&survivor.config)?;
    if survivor.file.as_os_str() == "-" {
        return Err(
            io::Error::other("`adopt` reads its backup again, so it needs a file instead of `-`").into()
        );
    }
    if survivor.file.exists() {
        return Err(AdoptError::Exists(survivor.file.clone()));
    }
    connect::enter_netns(survivor.netns.as_deref(), &survivor.config, &old)?;
    if is_available(&connect::with_current_addresses(&old))? {
        return Err(AdoptError::Serves);
    }
    if into.exists() && electrode_replica::Group::load_partial(into)?.group == old.group {
        return Err(AdoptError::SameGroup(into.clone()));
    }
    let cannot_write = |source| ConfigError::Write { path: into.clone(), source };
    // Fail on a bad path before writing the backup, because an existing backup file blocks a second attempt.
    let pending = (!into.exists()).then(|| NextConfig::create(into)).transpose().map_err(cannot_write)?;
    backup(survivor)?;
    let service = load(&survivor.file)?;
    if let Some(pending) = pending {
        let members = next_config::members(&old, service.voters(), service.addresses(), survivor.from);
        pending.write(&survivor.config, &old, &members.map_err(cannot_write)?).map_err(cannot_write)?;
    }
    if survivor.data_dir.is_some() {
        eprintln!(
            "The backup holds everything on this replica's disk. Its last ops may never have been \
             acknowledged, and writes committed without this replica are missing."
        );
    }
    let (config, file) = (into.display(), survivor.file.display());
    eprintln!(
        "The backup is safe. Now stop the remaining replicas of the old group (`stop --force`). Copy {config} and {file} to the \
         hosts, and start the new replicas with empty directories and `--config {config} --restore {file}`. With --bootstrap, \
         the new group would be empty."
    );
    Ok(())
}

fn is_available(config: &electrode_replica::Group) -> io::Result<bool> {
    let group = Group::with_key_of(config).map_err(io::Error::other)?;
    Ok(backup_donor(&Client::open(group)?.statuses(RESPONSE_TIMEOUT)?, config.voters()).is_some())
}
