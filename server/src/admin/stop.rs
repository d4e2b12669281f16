//! The `stop` command: stops a local replica, unless that would lose data.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use rustix::process::Signal;

use super::process::ReplicaProcess;
use super::{AdminError, connect, system_error};
use crate::server::serve::ServeError;
use crate::store::session::Group;
use electrode_replica::Durability;
use electrode_replica::internal::client::{StatusClient, voters};
use electrode_replica::internal::node::{StopCheck, has_quorum_without};

/// How long the other replicas have to prove that they are up to date. Under load, a single poll usually
/// finds one slightly behind.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a replica may take to exit. If stopping has become unsafe, the replica delays its exit by up to half of this time.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Stop the replica that runs on this machine, unless that would lose data.
///
/// With durability `disk` or `process`, the command only warns if the group needs the replica. If it cannot query the
/// replica, as after a change of cluster.toml or the client key, it signals the process, which then decides by itself.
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

/// An error of `stop`.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// The replica does not respond, so its PID is unknown.
    #[error(
        "replica {id} does not respond at {address}: it is down, hangs, or uses a different cluster.toml. If \
         its process still exists, send it SIGTERM on its host"
    )]
    Silent { id: usize, address: SocketAddr },
    /// The replica runs on another host or in another container.
    #[error(
        "replica {id} does not run here: it reports PID {pid}, but no local process with that PID is bound to \
         {address}. Run this command on the replica's host, or in its container"
    )]
    Elsewhere { id: usize, pid: u32, address: SocketAddr },
    /// The process cannot be inspected.
    #[error(
        "cannot verify that process {pid} is replica {id}: {source}. Run this command on the replica's host, \
         as root or as the user that started it"
    )]
    Hidden { id: usize, pid: u32, source: io::Error },
    /// The replica runs in another program, which may handle signals differently.
    #[error(
        "process {pid} is replica {id}, but it is not `paxos-demo replica` and may handle signals \
         differently: use that program's own controls"
    )]
    Foreign { id: usize, pid: u32 },
    /// Stopping the replica would lose data.
    #[error(
        "stopping replica {id} now would lose data, because {obstacle}. Retry after `paxos-demo client status \
         --wait safe` returns, or stop it anyway with --force"
    )]
    Needed { id: usize, obstacle: String },
    /// The replica was signalled but has not exited.
    #[error(
        "replica {id} (process {pid}) is still running {} s after the stop request. See its log for the \
         reason; --force stops it immediately", EXIT_TIMEOUT.as_secs()
    )]
    Stays { id: usize, pid: u32 },
}

/// Stops the replica and waits for its process to exit.
pub(crate) fn stop(args: &StopArgs) -> Result<(), AdminError> {
    match check_and_stop(args) {
        Err(
            error @ (AdminError::Config(_)
            | AdminError::KeyFile(_)
            | AdminError::Stop(StopError::Silent { .. })),
        ) => {
            let process = ReplicaProcess::started_with(&args.config, args.id.into())
                .filter(|process| !process.is_paused());
            process.map_or(Err(error), |process| stop_unchecked(&process, args))
        }
        result => result,
    }
}

/// Stops a replica that cannot be queried, for example because its files have changed. It then decides by itself whether that is safe.
fn stop_unchecked(process: &ReplicaProcess, args: &StopArgs) -> Result<(), AdminError> {
    let id = usize::from(args.id);
    eprintln!(
        "note: cannot query replica {id} with these files, so its process {} is signalled directly",
        process.pid
    );
    let signal = |signal| process.signal(signal).map_err(system_error("signal the replica"));
    let exits_within =
        |timeout| process.wait_for_exit(timeout).map_err(system_error("wait for the replica to exit"));
    signal(if args.force { Signal::INT } else { Signal::TERM })?;
    if !args.force && !exits_within(2 * CHECK_TIMEOUT)? {
        signal(Signal::URG)?;
        if !exits_within(CHECK_TIMEOUT)? {
            let reason = "it does not respond, and either hangs or finds that the group needs it. See its log; --force skips that check";
            return Err(system_error("stop the replica")(io::Error::other(reason)));
        }
    }
    if !exits_within(EXIT_TIMEOUT)? {
        return Err(StopError::Stays { id, pid: process.pid }.into());
    }
    println!("Replica {id} has stopped.");
    Ok(())
}

fn check_and_stop(args: &StopArgs) -> Result<(), AdminError> {
    let config = connect::load(&args.config)?;
    let (id, members) = (usize::from(args.id), config.replicas.len());
    if id >= members {
        return Err(ServeError::NoSuchReplica { id: args.id, config: args.config.clone(), members }.into());
    }
    connect::enter_netns(args.netns.as_deref(), &args.config, &config)?;
    let config =
        electrode_replica::internal::client::with_listen_addresses(connect::with_current_addresses(&config));
    let address = config.replicas[id];
    let client = StatusClient::open(Group::with_key_of(&config)?).map_err(system_error("open a socket"))?;
    let mut check = StopCheck::default();
    let (mut statuses, _) = check.round(&client, Some(id)).map_err(system_error("query the status"))?;
    let status = statuses[id].as_ref().ok_or(StopError::Silent { id, address })?;
    let process = ReplicaProcess::find(&config, id, &status.node)?;

    let must_be_safe = !args.force && config.durability == Durability::Memory;
    // A quorum that responds may still be stalled. Detecting that takes more than one status poll.
    let others_form_quorum = has_quorum_without(&statuses, &voters(&statuses, config.voters()), &[], id);
    let mut blocker = None;
    if must_be_safe || others_form_quorum && !args.force {
        (statuses, blocker) =
            check.wait(&client, Some(id), CHECK_TIMEOUT).map_err(system_error("query the status"))?;
    }
    if must_be_safe && let Some(blocker) = blocker {
        return Err(StopError::Needed { id, obstacle: blocker.to_string() }.into());
    }
    let voters = voters(&statuses, config.voters());
    let costs_quorum = voters.contains(&id) && !has_quorum_without(&statuses, &voters, check.stalled(), id);
    if costs_quorum {
        let reason =
            blocker.map_or("the remaining voters are not a quorum".into(), |reason| reason.to_string());
        println!("The group is unavailable until replica {id} is back: {reason}.");
        if config.durability == Durability::Memory && args.force {
            println!(
                "It will restart without its state: the data is lost unless enough other replicas are up to date."
            );
        }
    }
    process
        .signal(if args.force { Signal::INT } else { Signal::TERM })
        .map_err(system_error("signal the replica"))?;
    let exits_within =
        |timeout| process.wait_for_exit(timeout).map_err(system_error("wait for the replica to exit"));
    // The only member of a group waits for nobody, and release 0.2.0 would drop its replies at a second signal.
    if costs_quorum && members > 1 && !must_be_safe && !args.force && !exits_within(CHECK_TIMEOUT)? {
        // The replica waits for its group, but its log is on disk and the operator has been warned.
        process.signal(Signal::TERM).map_err(system_error("signal the replica"))?;
    }
    if must_be_safe && !exits_within(CHECK_TIMEOUT)? {
        // Another replica may have stopped in the meantime.
        let (_, blocker) =
            check.wait(&client, Some(id), CHECK_TIMEOUT).map_err(system_error("query the status"))?;
        if let Some(blocker) = blocker {
            // SIGURG cancels the pending shutdown (`signals::CANCEL`).
            process.signal(Signal::URG).map_err(system_error("signal the replica"))?;
            if !exits_within(CHECK_TIMEOUT)? {
                return Err(StopError::Needed { id, obstacle: blocker.to_string() }.into());
            }
        }
    }
    if !exits_within(EXIT_TIMEOUT)? {
        return Err(StopError::Stays { id, pid: process.pid }.into());
    }
    println!("Replica {id} has stopped.");
    Ok(())
}
