//! `backup`: a running group's store in a file.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use electrode::types::OpNumber;
use electrode_replica::client::copy::{CopyError, Progress, copy_state};
use electrode_replica::core::status::RoleName;
use electrode_replica::node::config::{ClusterConfig, ConfigError};
use electrode_replica::node::key_file::KeyFileError;
use electrode_replica::node::process::NodeStatus;

use super::backup_file::{Contents, PendingBackup};
use super::reach::{self, ReachError};
use super::rescue::{RescueError, rescue};
use crate::store::client::{Client, open_socket};
use crate::store::session::Group;
use electrode_replica::node::status_client::{ANSWER_TIMEOUT, leader, voters};

/// Between two lines about how far it is.
const TELL_EVERY: Duration = Duration::from_secs(2);

/// Options of `backup`.
#[derive(Debug, Args)]
pub struct BackupArgs {
    /// The group's cluster.toml.
    #[arg(long, value_name = "FILE", default_value = "cluster.toml")]
    pub config: PathBuf,
    /// Back up what replica N has applied, even if the group is unavailable.
    #[arg(long, value_name = "N")]
    pub from: Option<usize>,
    /// Back up everything in the data directory of the stopped replica N (durability `disk` or `process`).
    #[arg(long, value_name = "DIR", requires = "from")]
    pub data_dir: Option<PathBuf>,
    /// Directory of the replica's pinned log, if it ran with this option.
    #[arg(long, value_name = "DIR", requires = "data_dir")]
    pub kernel_logs: Option<PathBuf>,
    /// Network namespace from which to connect to the group.
    #[arg(long, value_name = "PATH")]
    pub netns: Option<PathBuf>,
    /// Output file, which is written atomically and replaces an existing one.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
}

/// Why there is no backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The configuration.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The clients' key.
    #[error("{0}{hint}", hint = super::hints::key_file(.0))]
    KeyFile(#[from] KeyFileError),
    /// Its network.
    #[error(transparent)]
    Reach(#[from] ReachError),
    /// Nobody can say what the group has acknowledged.
    #[error(
        "no leader has a majority, so a backup could miss acknowledged writes. `client status` shows which \
         replicas are reachable; --from N backs up what replica N has applied"
    )]
    NoLeader,
    /// There is nothing yet.
    #[error("nothing was ever written to this group")]
    Empty,
    /// A directory stands where the backup should go.
    #[error("{} is a directory: specify a file name for the backup", .0.display())]
    Directory(PathBuf),
    /// The index is not in the configuration.
    #[error("--from {id}: {} lists replicas 0 to {}", config.display(), members - 1)]
    NoSuchReplica {
        /// The index.
        id: usize,
        /// The file.
        config: PathBuf,
        /// Replicas in it.
        members: usize,
    },
    /// It is silent.
    #[error("replica {0} does not respond")]
    Silent(usize),
    /// It has a log, and nobody to say how much of it counts.
    #[error(
        "replica {id} has restarted and does not know which of its {last_op} ops are committed: stop it, and \
         back up all of them from its disk with --data-dir DIR"
    )]
    Uncertain {
        /// The replica.
        id: usize,
        /// Last op of its log.
        last_op: OpNumber,
    },
    /// What is on disk cannot be taken.
    #[error(transparent)]
    Rescue(#[from] RescueError),
    /// The state did not arrive.
    #[error(transparent)]
    Copy(#[from] CopyError),
    /// The file system, or the socket.
    #[error("cannot {what}: {source}")]
    Io {
        /// What was tried.
        what: String,
        /// What the system said.
        source: io::Error,
    },
}

fn io_error(what: impl Into<String>) -> impl FnOnce(io::Error) -> BackupError {
    |source| BackupError::Io { what: what.into(), source }
}

/// Whom to ask, and the op that a backup must hold: all that was acknowledged by now. A follower, so that the leader is spared.
pub(super) fn source(statuses: &[Option<NodeStatus>], founders: usize) -> Option<(usize, OpNumber)> {
    let replicas = || statuses.iter().flatten().map(|status| &status.replica);
    let leader = leader(statuses)?;
    let same_view = || replicas().filter(|replica| replica.view == leader.view);
    if same_view().filter(|replica| !replica.observes).count() <= voters(statuses, founders).len() / 2 {
        return None;
    }
    let followers = same_view().filter(|replica| replica.role == RoleName::Follower);
    let source = followers.max_by_key(|replica| replica.applied).unwrap_or(leader);
    Some((source.id.index(), leader.last_op))
}

/// Copies a store into a file.
pub fn backup(args: &BackupArgs) -> Result<(), BackupError> {
    let config = ClusterConfig::load(&args.config)?;
    let members = config.replicas.len();
    if let Some(id) = args.from.filter(|id| *id >= members) {
        return Err(BackupError::NoSuchReplica { id, config: args.config.clone(), members });
    }
    if args.file.is_dir() {
        return Err(BackupError::Directory(args.file.clone()));
    }
    let cannot_write = || io_error(format!("write {}", args.file.display()));
    let pending = PendingBackup::create(&args.file).map_err(cannot_write())?;
    let (member, Progress { op, total_bytes, .. }) = match (&args.data_dir, args.from) {
        (Some(dir), Some(id)) => (id, rescue(&config, id, dir, args.kernel_logs.as_deref(), pending.path())?),
        _ => from_group(args, &config, pending.path())?,
    };
    let replaces = args.file.exists();
    let contents = match pending.commit().map_err(cannot_write())? {
        Contents::Store => "the store",
        Contents::Application => {
            eprintln!(
                "warning: this group does not run the store. Only its own program can decode the backup; `restore` cannot"
            );
            "the state of an application"
        }
    };
    println!(
        "{}: {contents} after op {op}, {} KiB, from replica {member}{}",
        args.file.display(),
        total_bytes.div_ceil(1024),
        if replaces { ", replacing the existing file" } else { "" }
    );
    Ok(())
}

fn from_group(
    args: &BackupArgs,
    config: &ClusterConfig,
    file: &Path,
) -> Result<(usize, Progress), BackupError> {
    reach::enter(args.netns.as_deref(), &args.config, config)?;
    let config = &reach::as_it_is(config);
    let group = Group::with_key_of(config)?;
    let mut client = Client::open(group.clone()).map_err(io_error("open a socket"))?;
    let statuses = client.statuses(ANSWER_TIMEOUT).map_err(io_error("query the replicas"))?;
    let (member, oldest) = match args.from {
        None => source(&statuses, config.voters()).ok_or(BackupError::NoLeader)?,
        Some(id) => {
            let status = statuses.get(id).and_then(Option::as_ref).ok_or(BackupError::Silent(id))?;
            let (applied, last_op) = (status.replica.applied, status.replica.last_op);
            if applied == OpNumber(0) && last_op > applied {
                return Err(BackupError::Uncertain { id, last_op });
            }
            eprintln!(
                "Backing up what replica {id} has applied, up to op {applied}. It holds {} later ops that are \
                 not known to be committed, and it may have missed others.",
                last_op.0.saturating_sub(applied.0)
            );
            (id, applied)
        }
    };
    if oldest == OpNumber(0) {
        return Err(BackupError::Empty);
    }
    Ok((member, copy(&group, member, oldest, file)?))
}

/// Copies the state of a member.
fn copy(group: &Group, member: usize, oldest: OpNumber, file: &Path) -> Result<Progress, BackupError> {
    let opened = File::options().read(true).write(true).create(true).truncate(true).open(file);
    let file = opened.map_err(io_error(format!("write {}", file.display())))?;
    let socket = open_socket(group).map_err(io_error("open a socket"))?;
    let mut told_at = Instant::now();
    Ok(copy_state(&socket, group, member, oldest, &file, |progress| {
        if told_at.elapsed() >= TELL_EVERY {
            told_at = Instant::now();
            eprintln!("{} of {} MiB", progress.bytes >> 20, progress.total_bytes >> 20);
        }
    })?)
}
