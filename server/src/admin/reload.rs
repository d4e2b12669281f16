//! The `reload` command: makes the local replicas reload their files, and prints the results.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use rustix::process::Signal;

use super::process::{ReplicaProcess, runs_replica};
use super::stop::StopError;
use super::{AdminError, connect, system_error};
use crate::exit::{EXIT_DONE, EXIT_FAILED};
use crate::server::serve::ServeError;
use crate::store::client::Client;
use crate::store::session::Group;
use electrode_replica::internal::client::{Node, RESPONSE_TIMEOUT, Reloads};

/// How long to wait for a replica to confirm a reload, which may involve resolving host names.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const FIXED_SETTING_HINT: &str = "the file changes a setting that is fixed while the group runs. Revert changes to `group`, `durability`, \
 `log_slots`, `payload_bytes_max`, the presence of `key_file`, and the voters; use `paxos-demo member` to \
 change voters";

/// Reload cluster.toml and the key file in the replicas on this machine.
///
/// Each replica checks the two files separately. If the command cannot query a replica with the new files, it signals
/// the process instead, and the result is in the replica's log.
#[derive(Debug, Args)]
pub struct ReloadArgs {
    /// The edited cluster.toml. It must be the file that the replicas were started with.
    #[arg(long, value_name = "FILE", default_value = "cluster.toml")]
    pub config: PathBuf,
    /// Reload only this replica [default: all on this machine].
    #[arg(long)]
    pub id: Option<u8>,
    /// Network namespace from which to connect to the group.
    #[arg(long, value_name = "PATH")]
    pub netns: Option<PathBuf>,
}

/// An error of `reload`.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    /// No local replica responds.
    #[error(
        "{0} on this machine responds. Run this command on a replica's host. If one runs here, {FIXED_SETTING_HINT}"
    )]
    Nobody(String),
    /// A local replica does not respond, and would keep its old settings.
    #[error("replica {0} runs here but does not respond: either it hangs, or {FIXED_SETTING_HINT}")]
    Silent(usize),
    /// The replica's configuration file differs from the one that was validated.
    #[error("replica {0} reads {file}, which has different contents: edit that file", file = .1.display())]
    OtherFile(usize, PathBuf),
    /// The replica's release would exit on SIGHUP.
    #[error("replica {0} runs a release that does not report reload support: restart it instead")]
    Unable(usize),
    /// The replica was signalled but did not confirm the reload.
    #[error("replica {0} did not reload within {s} s: see its log", s = RELOAD_TIMEOUT.as_secs())]
    Late(usize),
}

/// Signals each local replica, waits for its result and returns the exit code.
pub(crate) fn reload(args: &ReloadArgs) -> Result<u8, AdminError> {
    let config = connect::load(&args.config)?;
    connect::enter_netns(args.netns.as_deref(), &args.config, &config)?;
    let config =
        electrode_replica::internal::client::with_listen_addresses(connect::with_current_addresses(&config));
    let members = config.replicas.len();
    if let Some(id) = args.id.filter(|id| usize::from(*id) >= members) {
        return Err(ServeError::NoSuchReplica { id, config: args.config.clone(), members }.into());
    }
    let mut client = Client::open(Group::with_key_of(&config)?).map_err(system_error("open a socket"))?;
    let statuses = client.statuses(RESPONSE_TIMEOUT).map_err(system_error("query the status"))?;

    // Check all replicas before signalling any.
    let (mut local, mut skipped) = (Vec::new(), Vec::new());
    for id in (0..members).filter(|id| args.id.is_none_or(|only| usize::from(only) == *id)) {
        match statuses[id]
            .as_ref()
            .map(|status| (ReplicaProcess::find(&config, id, &status.node), &status.node))
        {
            None if runs_replica(config.replicas[id]) => {
                // The reload may be what repairs it, as with a new client key. A replica rejects a file that does not fit.
                let process = ReplicaProcess::started_with(&args.config, id);
                if process.is_some_and(|process| {
                    process.handles(Signal::HUP) && process.signal(Signal::HUP).is_ok()
                }) {
                    eprintln!("note: replica {id} was told to reload, and its log has the result");
                }
                return Err(ReloadError::Silent(id).into());
            }
            None | Some((Err(StopError::Elsewhere { .. }), _)) => skipped.push(id.to_string()),
            Some((process, node)) => {
                let count = node.reloads.as_ref().ok_or(ReloadError::Unable(id))?.count;
                let process = process?;
                let (name, path) =
                    process.config_paths().map_err(system_error("find the replica's configuration file"))?;
                if fs::read(path).is_ok_and(|own| fs::read(&args.config).is_ok_and(|checked| checked != own))
                {
                    return Err(ReloadError::OtherFile(id, name).into());
                }
                local.push((id, process, count));
            }
        }
    }
    if local.is_empty() {
        let subject = args.id.map_or_else(|| "no replica".into(), |id| format!("no replica {id}"));
        return Err(ReloadError::Nobody(subject).into());
    }
    let mut code = EXIT_DONE;
    for (id, process, count) in local {
        process.signal(Signal::HUP).map_err(system_error("signal the replica"))?;
        let Reloads { refused, report: message, .. } = await_reload(&mut client, id, count)?;
        let message = if message.is_empty() { "see its log for details" } else { &message };
        if refused {
            eprintln!("error: replica {id} rejected a file: {message}");
            code = EXIT_FAILED;
        } else {
            println!("Replica {id}: {message}");
        }
    }
    if !skipped.is_empty() {
        println!(
            "Not reloaded (remote or unreachable): {}. Every running replica needs the same file.",
            skipped.join(", ")
        );
    }
    Ok(code)
}

fn await_reload(client: &mut Client, id: usize, previous_count: u32) -> Result<Reloads, AdminError> {
    let deadline = Instant::now() + RELOAD_TIMEOUT;
    while Instant::now() < deadline {
        let status =
            client.statuses(10 * POLL_INTERVAL).map_err(system_error("query the status"))?.swap_remove(id);
        match status.map(|status| status.node) {
            Some(Node { reloads: Some(reloads), .. }) if reloads.count != previous_count => {
                return Ok(reloads);
            }
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    }
    Err(ReloadError::Late(id).into())
}
