//! `paxos-demo reload`: has the replicas of this machine read their files again, and tells what came of it.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use rustix::process::Signal;

use super::commands::{CommandError, system};
use super::proof::{Proven, runs_replica};
use super::serve::ServeError;
use super::{EXIT_DONE, EXIT_FAILED, StopError, reach};
use crate::store::client::Client;
use crate::store::session::Group;
use electrode_replica::node::process::{Node, Reloads};
use electrode_replica::node::status_client::ANSWER_TIMEOUT;

/// A replica may have to look hosts up first.
const PATIENCE: Duration = Duration::from_secs(10);
/// Between two questions.
const PAUSE: Duration = Duration::from_millis(20);

const FIXED: &str = "the file changes a setting that is fixed while the group runs. Revert changes to `group`, `durability`, \
 `log_slots`, `payload_bytes_max`, the presence of `key_file`, and the voters; use `paxos-demo member` to \
 change voters";

/// Options of `reload`.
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

/// Why a replica was not asked to read its files, or did not say that it has.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    /// There is nobody to ask.
    #[error("{0} on this machine responds. Run this command on a replica's host. If one runs here, {FIXED}")]
    Nobody(String),
    /// It would be left with other settings than its neighbours.
    #[error("replica {0} runs here but does not respond: either it hangs, or {FIXED}")]
    Silent(usize),
    /// It would read something else than what was checked.
    #[error("replica {0} reads {file}, which has different contents: edit that file", file = .1.display())]
    OtherFile(usize, PathBuf),
    /// SIGHUP would end it.
    #[error("replica {0} runs a release that does not report reload support: restart it instead")]
    Unable(usize),
    /// It was asked.
    #[error("replica {0} did not reload within {s} s: see its log", s = PATIENCE.as_secs())]
    Late(usize),
}

/// Returns the exit code once each has said what it did.
pub(super) fn reload(args: &ReloadArgs) -> Result<u8, CommandError> {
    let config = electrode_replica::Group::load_partial(&args.config)?;
    reach::enter(args.netns.as_deref(), &args.config, &config)?;
    let config = reach::with_listen_addresses(reach::as_it_is(&config), &config);
    let members = config.replicas.len();
    if let Some(id) = args.id.filter(|id| usize::from(*id) >= members) {
        return Err(ServeError::NoSuchReplica { id, config: args.config.clone(), members }.into());
    }
    let mut client = Client::open(Group::with_key_of(&config)?).map_err(system("open a socket"))?;
    let statuses = client.statuses(ANSWER_TIMEOUT).map_err(system("query the status"))?;

    // All are checked before any is asked.
    let (mut here, mut others) = (Vec::new(), Vec::new());
    for id in (0..members).filter(|id| args.id.is_none_or(|only| usize::from(only) == *id)) {
        match statuses[id].as_ref().map(|status| (Proven::find(&config, id, &status.node), &status.node)) {
            None if runs_replica(config.replicas[id]) => return Err(ReloadError::Silent(id).into()),
            None | Some((Err(StopError::Elsewhere { .. }), _)) => others.push(id.to_string()),
            Some((process, node)) => {
                let count = node.reloads.as_ref().ok_or(ReloadError::Unable(id))?.count;
                let process = process?;
                let (name, path) =
                    process.config().map_err(system("find the replica's configuration file"))?;
                if fs::read(path).is_ok_and(|own| fs::read(&args.config).is_ok_and(|checked| checked != own))
                {
                    return Err(ReloadError::OtherFile(id, name).into());
                }
                here.push((id, process, count));
            }
        }
    }
    if here.is_empty() {
        let who = args.id.map_or_else(|| "no replica".into(), |id| format!("no replica {id}"));
        return Err(ReloadError::Nobody(who).into());
    }
    let mut code = EXIT_DONE;
    for (id, process, count) in here {
        process.signal(Signal::HUP).map_err(system("signal the replica"))?;
        let Reloads { refused, said, .. } = await_reload(&mut client, id, count)?;
        let said = if said.is_empty() { "see its log for details" } else { &said };
        if refused {
            eprintln!("error: replica {id} rejected a file: {said}");
            code = EXIT_FAILED;
        } else {
            println!("Replica {id}: {said}");
        }
    }
    if !others.is_empty() {
        println!(
            "Not reloaded (remote or unreachable): {}. Every running replica needs the same file.",
            others.join(", ")
        );
    }
    Ok(code)
}

fn await_reload(client: &mut Client, id: usize, before: u32) -> Result<Reloads, CommandError> {
    let deadline = Instant::now() + PATIENCE;
    while Instant::now() < deadline {
        let status = client.statuses(10 * PAUSE).map_err(system("query the status"))?.swap_remove(id);
        match status.map(|status| status.node) {
            Some(Node { reloads: Some(reloads), .. }) if reloads.count != before => return Ok(reloads),
            _ => std::thread::sleep(PAUSE),
        }
    }
    Err(ReloadError::Late(id).into())
}
