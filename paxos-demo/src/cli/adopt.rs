//! `adopt`: the last resort. What one survivor holds becomes the store of a new group, which the old one's replicas and clients do not hear.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use electrode_replica::node::config::{ClusterConfig, ConfigError};

use super::backup::{BackupArgs, BackupError, backup, source};
use super::moment::ANSWER_TIMEOUT;
use super::reach::{self, ReachError};
use super::restore::{RestoreArgs, RestoreError, restore};
use crate::store::client::Client;
use crate::store::session::Group;

/// Between two looks for the new group.
const PAUSE: Duration = Duration::from_millis(200);

/// Options of `adopt`.
#[derive(Debug, Args)]
#[command(mut_arg("from", |from| from.required(true)))]
pub struct AdoptArgs {
    #[command(flatten)]
    #[allow(missing_docs)]
    pub survivor: BackupArgs,
    /// The new group's cluster.toml. If there is none it is written: the old one with the next `group`.
    #[arg(long, value_name = "FILE")]
    pub into: PathBuf,
}

/// Why nothing was adopted.
#[derive(Debug, thiserror::Error)]
pub enum AdoptError {
    /// Either configuration.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The network.
    #[error(transparent)]
    Reach(#[from] ReachError),
    /// The socket, or the clients' key.
    #[error("cannot ask the replicas: {0}")]
    Ask(#[from] io::Error),
    /// Nothing needs to be lost.
    #[error("the group serves: `member replace` mends it, and loses nothing")]
    Serves,
    /// Old and new would hear each other.
    #[error("{} is of the same `group`: give the new one another number, or name a file that is not there yet", .0.display())]
    SameGroup(PathBuf),
    /// It may be all that is left.
    #[error("{} is there already: name another file, or go on with `restore` if that one is the survivor's", .0.display())]
    Exists(PathBuf),
    /// The survivor's state.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The new group's.
    #[error(transparent)]
    Restore(#[from] RestoreError),
}

/// Returns once the new group holds all that the survivor had.
pub(super) fn adopt(args: &AdoptArgs) -> Result<(), AdoptError> {
    let AdoptArgs { survivor, into } = args;
    let old = ClusterConfig::load(&survivor.config)?;
    if survivor.file.exists() {
        return Err(AdoptError::Exists(survivor.file.clone()));
    }
    reach::enter(survivor.netns.as_deref(), &survivor.config, &old)?;
    if serves(&reach::as_it_is(&old))? {
        return Err(AdoptError::Serves);
    }
    if !into.exists() {
        let written = write_next(&survivor.config, old.group, into);
        written.map_err(|source| ConfigError::Write { path: into.clone(), source })?;
    }
    let new = ClusterConfig::load(into)?;
    if new.group == old.group {
        return Err(AdoptError::SameGroup(into.clone()));
    }
    backup(survivor)?;
    if survivor.data_dir.is_some() {
        eprintln!(
            "That is all that its disk holds. Its last ops may never have been acknowledged, and what the others acknowledged without it is \
             missing."
        );
    }
    let (config, file) = (into.display(), survivor.file.display());
    eprintln!(
        "Now stop what is left of the old group (`stop --force`), and start the replicas with {config}, empty directories and --bootstrap. This waits for \
         them; if it is ended, `paxos-demo restore --config {config} {file}` does the rest."
    );
    while !serves(&new)? {
        std::thread::sleep(PAUSE);
    }
    Ok(restore(&RestoreArgs {
        config: into.clone(),
        merge: false,
        netns: survivor.netns.clone(),
        file: survivor.file.clone(),
    })?)
}

fn serves(config: &ClusterConfig) -> io::Result<bool> {
    let group = Group::with_key_of(config).map_err(io::Error::other)?;
    Ok(source(&Client::open(group)?.statuses(ANSWER_TIMEOUT)?, config.voters()).is_some())
}

fn write_next(old: &Path, group: u32, new: &Path) -> io::Result<()> {
    let mut file: toml_edit::DocumentMut = std::fs::read_to_string(old)?.parse().map_err(io::Error::other)?;
    file["group"] = toml_edit::value(i64::from(group.checked_add(1).unwrap_or(1)));
    std::fs::write(new, file.to_string())
}
