//! `paxos-demo stop`: ends the replica that runs on this machine, if the group can do without it.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use rustix::process::Signal;

use super::commands::{CommandError, system};
use super::proof::Proven;
use super::reach;
use super::serve::ServeError;
use crate::store::session::Group;
use electrode_replica::node::config::Durability;
use electrode_replica::node::safe_to_stop::{StopCheck, has_quorum_without};
use electrode_replica::node::status_client::{StatusClient, voters};

/// How long the others may take to show that they have everything. Under load a single look finds one that is a packet behind.
const LOOKS: Duration = Duration::from_secs(2);
/// How long a replica may take to end: it stays for up to half of this if the others need it after all.
const PATIENCE: Duration = Duration::from_secs(60);

/// Options of `stop`.
#[derive(Debug, Args)]
pub struct StopArgs {
    /// The group's cluster.toml.
    #[arg(long, value_name = "FILE", default_value = "cluster.toml")]
    pub config: PathBuf,
    /// Index of the replica in cluster.toml.
    #[arg(long)]
    pub id: u8,
    /// Network namespace from which to connect to the group.
    #[arg(long, value_name = "PATH")]
    pub netns: Option<PathBuf>,
    /// Stop immediately, even if data held only by this replica is lost.
    #[arg(long)]
    pub force: bool,
}

/// Why a replica was not stopped.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// Nobody says which process it is.
    #[error(
        "replica {id} does not respond at {address}: it is down, hangs, or uses a different cluster.toml. If \
         its process still exists, send it SIGTERM on its host"
    )]
    Silent {
        /// Its index.
        id: usize,
        /// Its address.
        address: SocketAddr,
    },
    /// Its process is not here.
    #[error(
        "replica {id} does not run here: it reports PID {pid}, but no local process with that PID is bound to \
         {address}. Run this command on the replica's host, or in its container"
    )]
    Elsewhere {
        /// Its index.
        id: usize,
        /// What it says.
        pid: u32,
        /// Its address.
        address: SocketAddr,
    },
    /// Its process may be here.
    #[error(
        "cannot verify that process {pid} is replica {id}: {source}. Run this command on the replica's host, \
         as root or as the user that started it"
    )]
    Hidden {
        /// Its index.
        id: usize,
        /// What it says.
        pid: u32,
        /// What the system said.
        source: io::Error,
    },
    /// Another program, to which signals may mean something else.
    #[error(
        "process {pid} is replica {id}, but it is not `paxos-demo replica` and may handle signals \
         differently: use that program's own controls"
    )]
    Foreign {
        /// Its index.
        id: usize,
        /// Its process.
        pid: u32,
    },
    /// It would take along what nobody else knows.
    #[error(
        "stopping replica {id} now would lose data, because {obstacle}. Retry after `paxos-demo client status \
         --wait safe` returns, or stop it anyway with --force"
    )]
    Needed {
        /// Its index.
        id: usize,
        /// Why the others cannot do without it.
        obstacle: String,
    },
    /// It was asked to, and goes on.
    #[error(
        "replica {id} (process {pid}) is still running {} s after the stop request. See its log for the \
         reason; --force stops it immediately", PATIENCE.as_secs()
    )]
    Stays {
        /// Its index.
        id: usize,
        /// Its process.
        pid: u32,
    },
}

/// Returns once the replica's process has ended.
pub(super) fn stop(args: &StopArgs) -> Result<(), CommandError> {
    let config = electrode_replica::Group::load_partial(&args.config)?;
    let (id, members) = (usize::from(args.id), config.replicas.len());
    if id >= members {
        return Err(ServeError::NoSuchReplica { id: args.id, config: args.config.clone(), members }.into());
    }
    reach::enter(args.netns.as_deref(), &args.config, &config)?;
    let config = reach::with_listen_addresses(reach::as_it_is(&config), &config);
    let address = config.replicas[id];
    let client = StatusClient::open(Group::with_key_of(&config)?).map_err(system("open a socket"))?;
    let mut check = StopCheck::default();
    let (mut statuses, _) = check.round(&client, Some(id)).map_err(system("query the status"))?;
    let said = statuses[id].as_ref().ok_or(StopError::Silent { id, address })?;
    let process = Proven::find(&config, id, &said.node)?;

    let is_spared = !args.force && config.durability == Durability::Memory;
    // A quorum that responds may still make no progress, which takes more than one round to see.
    let seems_safe = has_quorum_without(&statuses, &voters(&statuses, config.voters()), &[], id);
    let mut obstacle = None;
    if is_spared || seems_safe && !args.force {
        (statuses, obstacle) = check.wait(&client, Some(id), LOOKS).map_err(system("query the status"))?;
    }
    if is_spared && let Some(obstacle) = obstacle {
        return Err(StopError::Needed { id, obstacle: obstacle.to_string() }.into());
    }
    let voters = voters(&statuses, config.voters());
    if voters.contains(&id) && !has_quorum_without(&statuses, &voters, check.stalled(), id) {
        let reason =
            obstacle.map_or("the remaining voters are not a quorum".into(), |reason| reason.to_string());
        println!("The group is unavailable until replica {id} is back: {reason}.");
        if config.durability == Durability::Memory && args.force {
            println!(
                "It will restart without its state: the data is lost unless enough other replicas are up to date."
            );
        }
    }
    process
        .signal(if args.force { Signal::INT } else { Signal::TERM })
        .map_err(system("signal the replica"))?;
    let has_ended = |patience| process.has_ended(patience).map_err(system("wait for the replica to exit"));
    if is_spared && !has_ended(LOOKS)? {
        // Another one may have left since.
        let (_, obstacle) = check.wait(&client, Some(id), LOOKS).map_err(system("query the status"))?;
        if let Some(obstacle) = obstacle {
            // See `signals::CANCEL`.
            process.signal(Signal::URG).map_err(system("signal the replica"))?;
            if !has_ended(LOOKS)? {
                return Err(StopError::Needed { id, obstacle: obstacle.to_string() }.into());
            }
        }
    }
    if !has_ended(PATIENCE)? {
        return Err(StopError::Stays { id, pid: process.pid }.into());
    }
    println!("Replica {id} has stopped.");
    Ok(())
}
