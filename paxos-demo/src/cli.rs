//! Command-line parsing and dispatch. Scripts rely on the subcommand names, options and exit codes.

pub mod commands;
#[cfg(test)]
mod tests;

use std::io::{ErrorKind, Write};

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::admin::{key, member, recover, transfer_leader};

pub use crate::admin::adopt::{AdoptArgs, AdoptError};
pub use crate::admin::backup::{BackupArgs, BackupError};
pub use crate::admin::check::{CheckArgs, CheckError};
pub use crate::admin::client::{ClientArgs, ClientRequestArgs};
pub use crate::admin::connect::NamespaceError;
pub use crate::admin::key::KeyArgs;
pub use crate::admin::member::{MemberArgs, MemberError, MemberRequestArgs};
pub use crate::admin::reload::{ReloadArgs, ReloadError};
pub use crate::admin::rescue::RescueError;
pub use crate::admin::restore::{RestoreArgs, RestoreError};
pub use crate::admin::status::WaitCondition;
pub use crate::admin::stop::{StopArgs, StopError};
pub use crate::exit::*;
pub use crate::server::args::ReplicaArgs;
pub use crate::server::choices::*;
pub use crate::server::log::LogFormat;
#[cfg(not(electrode_server))]
pub use crate::{lab::args::*, lab::testbed::LinkArgs, simulate::SimulateArgs};

#[doc(hidden)]
pub use crate::compat::renamed::cli::*;

/// Multi-Paxos (Viewstamped Replication) over Electrode: reference replica, demo and benchmark.
#[derive(Debug, Parser)]
#[command(name = "paxos-demo", version, arg_required_else_help = true)]
pub struct Cli {
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

/// Multi-Paxos (Viewstamped Replication) over Electrode: reference replica, demo and benchmark.
// Adds further subcommands. New variants in `Command` would break the public API.
#[derive(Debug, Parser)]
#[command(name = "paxos-demo", version, arg_required_else_help = true)]
enum Program {
    // The subcommands in the public `Command` enum.
    #[command(flatten)]
    Released(Box<Command>),
    /// Resume a group from its best log, after a majority has lost power (durability `process`), log entries or disks.
    ///
    /// Start the replicas first, then run this on the host of one of them. It works for any state machine, prints which writes may be
    /// missing, and changes nothing in a group that needs no recovery.
    Recover(recover::RecoverArgs),
    /// Make another voter the leader. Run this on the host of any replica.
    ///
    /// The leader holds back new requests until its successor has caught up, and stays the leader if that takes too long.
    TransferLeader(transfer_leader::TransferLeaderArgs),
    /// Print a completion script for a shell.
    Completions { shell: clap_complete::Shell },
}

/// Parses the arguments of this process, runs the subcommand and returns the exit code.
pub fn main() -> u8 {
    let program = Program::command().mut_subcommand("member", member::ExtraRequest::augment_subcommands);
    let program = program.mut_subcommand("replica", |command| command.arg(crate::server::args::join_flag()));
    #[cfg(not(electrode_server))]
    let program = program
        .mut_subcommands(crate::lab::testbed::augment)
        .mut_subcommand("simulate", |command| command.arg(crate::simulate::operator_flag()));
    let mut program = program.mut_subcommand("key", key::augment);
    let matches = program.get_matches_mut();
    if let Some(member) = matches.subcommand_matches("member")
        && let Ok(request) = member::ExtraRequest::from_arg_matches(member)
    {
        let config = member.get_one::<std::path::PathBuf>("config").expect("it has a default");
        return commands::client_exit_code(request.run(member).map(|()| EXIT_DONE), config);
    }
    match Program::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()) {
        Program::Released(command) => {
            commands::execute(*command, matches.subcommand().map(|(_, extra)| extra))
        }
        Program::TransferLeader(args) => {
            commands::client_exit_code(transfer_leader::run(&args).map(|()| EXIT_DONE), &args.config)
        }
        Program::Recover(args) => {
            let result = recover::recover(&args).map_err(Into::into);
            commands::client_exit_code(result.map(|()| EXIT_DONE), &args.config)
        }
        Program::Completions { shell } => print_completions(shell, &mut program),
    }
}

fn print_completions(shell: clap_complete::Shell, program: &mut clap::Command) -> u8 {
    // The generator would panic if the reader closed the pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, program, "paxos-demo", &mut script);
    // For bash, clap_complete 4.6 escapes the hyphen in the program's name in two ways, so no subcommand would match.
    let script = String::from_utf8_lossy(&script).replace("paxos__subcmd__demo", "paxos__demo");
    match std::io::stdout().write_all(script.as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            eprintln!("error: cannot write the completion script: {error}");
            EXIT_FAILED
        }
        _ => EXIT_DONE,
    }
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run one replica of a group.
    Replica(ReplicaArgs),
    /// Check a cluster.toml against this host, without starting or sending anything.
    ///
    /// Shows which member addresses are local and on which interfaces, what `--backend auto` would select and why, and
    /// who can read the key file. Exits with 0 if a replica could start here; otherwise prints the reason and exits
    /// with 1.
    Check(CheckArgs),
    /// Send one request to a running group.
    Client(ClientArgs),
    /// Stop the replica that runs on this machine, unless that would lose data.
    Stop(StopArgs),
    /// Reload cluster.toml and the key file in the replicas on this machine.
    Reload(ReloadArgs),
    /// Run a whole group on this machine until Ctrl-C.
    #[cfg(not(electrode_server))]
    Cluster(ClusterArgs),
    /// List or change the members of a running group.
    Member(MemberArgs),
    /// Write a consistent backup of a running group, with every write acknowledged before the backup began.
    Backup(BackupArgs),
    /// Restore a backup into a new group, which may have different members and durability.
    Restore(RestoreArgs),
    /// Create a new group from one surviving replica, after a majority is permanently lost.
    Adopt(AdoptArgs),
    /// Benchmark backends in interleaved runs.
    #[cfg(not(electrode_server))]
    Bench(BenchArgs),
    /// Generate load on a running group, local or remote, and measure it.
    #[cfg(not(electrode_server))]
    Load(LoadArgs),
    /// Plot the reports of `bench` and `load`.
    #[cfg(not(electrode_server))]
    Plot(PlotArgs),
    /// Compare eBPF with kernel UDP on five replicas, and check every response.
    #[cfg(not(electrode_server))]
    Demo(DemoArgs),
    /// Kill the leader repeatedly and measure the downtime.
    #[cfg(not(electrode_server))]
    Failover(FailoverArgs),
    /// Measure client latency during a state transfer to a restarted replica.
    #[cfg(not(electrode_server))]
    Rejoin(RejoinArgs),
    /// Measure client latency while the voters change from three to five to a different three.
    #[cfg(not(electrode_server))]
    Regroup(RegroupArgs),
    /// Compare backends with several groups on the same hosts, interleaved.
    #[cfg(not(electrode_server))]
    Groups(GroupsArgs),
    /// Run a long load test that checks resource growth, packet accounting and cleanup.
    #[cfg(not(electrode_server))]
    Soak(SoakArgs),
    /// Create and rotate a group's keys for authentication and encryption.
    ///
    /// A group with a key file accepts a member's packet only if one of the group's keys authenticates it. Each replica
    /// reads its copy of the file at startup and on SIGHUP; `client status` shows the loaded keys. To rotate the key of
    /// a running group, complete each step on every replica (copy the file, send SIGHUP, check the status) before the
    /// next:
    ///
    ///   paxos-demo key add FILE      # add key 2: replicas accept both keys
    ///   paxos-demo key send FILE 2   # replicas send with the new key
    ///   paxos-demo key client FILE CLIENTS   # with client_key_file: copy it to clients and members
    ///   paxos-demo key drop FILE 1   # replicas reject the old key
    ///
    /// A replica drops packets that use a key it has not loaded yet. Its status counts them as drop_key.
    /// To enable encryption, begin a rotation with `key add --encrypt`.
    #[command(subcommand, verbatim_doc_comment)]
    Key(KeyArgs),
    /// Run seeded, deterministic simulations with fault injection; exits with 1 if an invariant is violated.
    #[cfg(not(electrode_server))]
    Simulate(SimulateArgs),
}
