//! The `bootstrap` command: the explicit step that lets supervised replicas form a group.

use std::path::PathBuf;

use clap::Args;
use electrode_replica::{Startup, StorageError};

/// Mark a new member's data directory, so that its next start may form a group.
///
/// This replaces `replica --bootstrap` if a supervisor repeats the replica's command line. Run it once for each member, as
/// the replica's user. A replica that waits with --join notices the mark. The start removes it, so no restart repeats it.
#[derive(Debug, Args)]
pub struct BootstrapArgs {
    /// The replica's data directory, which is created if necessary.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
}

pub(crate) fn run(args: &BootstrapArgs) -> Result<(), String> {
    let dir = args.data_dir.display();
    Startup::allow_bootstrap(&args.data_dir).map_err(|error| match error {
        StorageError::AlreadyFormed { .. } => {
            format!("{dir} belongs to a group that has already formed, so it was not marked. Its replica starts without a mark")
        }
        StorageError::Locked { .. } => format!("a replica is already running in {dir}, so it needs no mark"),
        StorageError::Io { what, path, source } => format!("{what} {}: {source}", path.display()),
        error => error.to_string(),
    })?;
    println!("{dir} is marked as new. The group forms once all its members are marked and running.");
    Ok(())
}
