//! The `recover` command: resumes a group from its best log, after a majority has lost log entries.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use electrode_replica::{ConfigError, LogState, Membership, Recovery, RecoveryError};

use super::connect::{self, NamespaceError};

#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// The group's cluster.toml.
    #[arg(long, value_name = "FILE", default_value = "cluster.toml")]
    pub(crate) config: PathBuf,
    /// Show each log and what would be lost, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for members that are down. Writes that only they hold are lost, and they can return only with --replace.
    #[arg(long)]
    without_missing: bool,
    /// Stop waiting for the group after this many seconds.
    #[arg(long, value_name = "S", default_value_t = Membership::TIMEOUT.as_secs(), value_parser = clap::value_parser!(u64).range(1..=86_400))]
    timeout_s: u64,
    /// Network namespace from which to connect to the group.
    #[arg(long, value_name = "PATH")]
    netns: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoverError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Reach(#[from] NamespaceError),
    #[error("{}{}", .0, hint(.0))]
    Recovery(#[from] RecoveryError),
}

fn hint(error: &RecoveryError) -> &'static str {
    match error {
        RecoveryError::Missing(_) => {
            ". Start them, and check that this host reaches them. Only if they are lost for good, give up those writes with --without-missing"
        }
        RecoveryError::AllEmpty => ". To start again without any data, use --without-missing",
        RecoveryError::NoQuorum(_) => {
            ". Start them, with an empty directory and --replace where the data is lost"
        }
        RecoveryError::Conflict(_) => {
            ". Move its data directory aside, start it with --replace, and repeat the recovery"
        }
        RecoveryError::NoLog => ". `paxos-demo adopt` builds a new group from one replica",
        RecoveryError::Unauthorized => ". Under `paxos-demo cluster`, pass a replica's namespace as --netns",
        _ => "",
    }
}

pub(crate) fn recover(args: &RecoverArgs) -> Result<(), RecoverError> {
    let config = connect::load(&args.config)?;
    connect::enter_netns(args.netns.as_deref(), &args.config, &config)?;
    let group = Membership::connect(&config).map_err(RecoveryError::Io)?;
    let mut group = group.timeout(Duration::from_secs(args.timeout_s)).dry_run(args.dry_run);
    match group.recover(args.without_missing)? {
        Some(recovery) => print(&recovery, args.dry_run),
        None => println!(
            "A quorum of voters has intact logs, so the group needs no recovery. Nothing was changed."
        ),
    }
    Ok(())
}

fn print(recovery: &Recovery, dry_run: bool) {
    for (member, log) in recovery.logs.iter().enumerate() {
        match log {
            Some(log) => {
                let state = if log.state == LogState::Intact { "intact" } else { "may be incomplete" };
                println!("replica {member}: log ends at op {} of view {}, {state}", log.last_op, log.view);
            }
            None => println!("replica {member}: no response"),
        }
    }
    let (resumed, is) = if dry_run { ("would resume", "would be") } else { ("resumed", "is") };
    println!("The group {resumed} from the log of replica {}, at op {}.", recovery.source, recovery.last_op);
    match recovery.complete_until.map(humantime::format_rfc3339_millis) {
        Some(time) => println!("Writes from {time} on may be missing, even if they were acknowledged."),
        None if recovery.last_op.0 > 0 => {
            println!("Writes of any age may be missing, even if they were acknowledged.")
        }
        None => println!("That log is empty: all writes are missing."),
    }
    for member in recovery.fenced.iter() {
        println!(
            "Replica {member} {is} fenced: move its data directory aside and start it with --replace. \
             `paxos-demo backup --from {member} --data-dir DIR FILE` saves what that directory holds."
        );
    }
}
