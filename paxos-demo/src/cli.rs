//! Command-line parsing and dispatch. Scripts rely on the subcommand names, options and exit codes.

mod adopt;
mod backup;
mod backup_file;
mod check;
mod choices;
mod client;
mod client_key;
pub mod commands;
pub(crate) mod connect;
mod get;
mod hints;
mod key;
#[cfg(not(electrode_server))]
mod lab;
mod log;
mod member;
pub(crate) mod network;
pub mod privileges;
mod process;
mod recover;
mod reload;
mod replica;
mod replica_id;
mod rescue;
mod restore;
pub mod serve;
mod signals;
mod status;
pub mod stop;
mod stop_replica;
mod sweeper;
#[cfg(test)]
mod tests;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

pub use adopt::{AdoptArgs, AdoptError};
pub use backup::{BackupArgs, BackupError};
pub use check::{CheckArgs, CheckError};
pub use choices::{BackendChoice, FastPathArgs, GroupArgs, HookChoice, Switch, TcChoice};
pub use client::{ClientArgs, ClientRequestArgs};
pub use connect::ReachError;
pub use key::KeyArgs;
#[cfg(not(electrode_server))]
pub use lab::*;
pub use log::LogFormat;
pub use member::{MemberArgs, MemberError, MemberRequestArgs};
pub use reload::{ReloadArgs, ReloadError};
pub use replica::ReplicaArgs;
pub use rescue::RescueError;
pub use restore::{RestoreArgs, RestoreError};
pub use status::WaitCondition;
pub use stop_replica::{StopArgs, StopError};

#[doc(hidden)]
pub use crate::compat::renamed::cli::*;

/// Exit code for success.
pub const EXIT_DONE: u8 = 0;
/// Exit code for a failure or an incorrect result.
pub const EXIT_FAILED: u8 = 1;
/// Exit code for a usage error, the same as clap's.
pub const EXIT_USAGE: u8 = 2;
/// Exit code of `client get` if the key does not exist.
pub const EXIT_NO_KEY: u8 = 3;

/// Multi-Paxos (Viewstamped Replication) over Electrode: reference replica, demo and benchmark.
#[derive(Debug, Parser)]
#[command(name = "paxos-demo", version, arg_required_else_help = true)]
pub struct Cli {
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

/// Multi-Paxos (Viewstamped Replication) over Electrode: reference replica, demo and benchmark.
// `Command` is exhaustive and released, so later subcommands are added here.
#[derive(Debug, Parser)]
#[command(name = "paxos-demo", version, arg_required_else_help = true)]
enum Program {
    #[command(flatten)]
    Released(Box<Command>),
    /// Resume a group from its best log, after a majority has lost power (durability `process`), log entries or disks.
    ///
    /// Start the replicas first, then run this on the host of one of them. It works for any state machine, prints which writes may be
    /// missing, and changes nothing in a group that needs no recovery.
    Recover(recover::RecoverArgs),
}

/// Parses the arguments of this process, runs the subcommand and returns the exit code.
pub fn main() -> u8 {
    let program = Program::command().mut_subcommand("member", member::ExtraRequest::augment_subcommands);
    let program = program.mut_subcommand("replica", |command| command.arg(replica::join_flag()));
    #[cfg(not(electrode_server))]
    let program = program
        .mut_subcommands(testbed::augment)
        .mut_subcommand("simulate", |command| command.arg(crate::simulate::operator_flag()));
    let matches = program.mut_subcommand("key", key::augment).get_matches();
    if let Some(key) = matches.subcommand_matches("key")
        && let Ok(args) = KeyArgs::from_arg_matches(key)
    {
        let result = key::run(&args, key::encrypt_flag(key)).map_err(commands::CommandError::from);
        return commands::exit_code(result.map(|()| EXIT_DONE), None);
    }
    if let Some(member) = matches.subcommand_matches("member")
        && let Ok(request) = member::ExtraRequest::from_arg_matches(member)
    {
        let config = member.get_one::<std::path::PathBuf>("config").expect("it has a default");
        return commands::client_exit_code(request.run(member).map(|()| EXIT_DONE), config);
    }
    if let Some(replica) = matches.subcommand_matches("replica") {
        let args = ReplicaArgs::from_arg_matches(replica).unwrap_or_else(|error| error.exit());
        let result = serve::run(&args, replica.get_flag("join"));
        return commands::exit_code(result.map(|()| EXIT_DONE), Some(args.log));
    }
    #[cfg(not(electrode_server))]
    if let Some(simulate) = matches.subcommand_matches("simulate").filter(|flags| flags.get_flag("operator"))
    {
        let args = SimulateArgs::from_arg_matches(simulate).unwrap_or_else(|error| error.exit());
        return commands::exit_code(crate::simulate::simulate_with(&args, true), None);
    }
    match Program::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()) {
        #[cfg(not(electrode_server))]
        Program::Released(command) => testbed::run(*command, &matches),
        #[cfg(electrode_server)]
        Program::Released(command) => commands::run_and_say(*command),
        Program::Recover(args) => {
            let result = recover::recover(&args).map_err(Into::into);
            commands::client_exit_code(result.map(|()| EXIT_DONE), &args.config)
        }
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
