//! The command line of the server. `paxos-demo` has the same commands, and adds its own.
//!
//! Scripts rely on the subcommand names, options and exit codes.

pub mod commands;

use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::admin::{
    adopt, backup, bootstrap, check, client, init, key, member, recover, reload, restore, stop,
    transfer_leader,
};
use crate::server::args::ReplicaArgs;

/// A replicated key-value store for Redis clients: the server and the commands that operate it.
#[derive(Debug, Parser)]
#[command(name = "paxos-demo", version, arg_required_else_help = true)]
pub enum Command {
    Replica(Box<ReplicaArgs>),
    #[command(flatten)]
    Admin(AdminCommand),
}

// The subcommands other than `replica`. A variant without a doc comment takes its help text from its arguments.
#[derive(Debug, Subcommand)]
pub enum AdminCommand {
    Init(init::InitArgs),
    Bootstrap(bootstrap::BootstrapArgs),
    Check(check::CheckArgs),
    Client(client::ClientArgs),
    Stop(stop::StopArgs),
    Reload(reload::ReloadArgs),
    Member(member::MemberArgs),
    Backup(backup::BackupArgs),
    Restore(restore::RestoreArgs),
    Adopt(adopt::AdoptArgs),
    #[command(subcommand)]
    Key(key::KeyCommand),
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
    Completions {
        shell: clap_complete::Shell,
    },
}

/// Parses the arguments of this process, runs the subcommand and returns the exit code.
pub fn main() -> u8 {
    commands::execute(parse(Command::command()), Command::command)
}

/// Parses the arguments of this process. Exits after a usage error, or after printing the help.
pub fn parse<C: FromArgMatches>(mut program: clap::Command) -> C {
    let matches = program.try_get_matches_from_mut(std::env::args_os()).unwrap_or_else(|mut error| {
        if let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand)
            && std::env::args_os().nth(1).is_some_and(|first| first == **name)
            && program.find_subcommand("client").is_some_and(|client| client.find_subcommand(name).is_some())
        {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::String(format!("client {name}")));
        }
        error.exit()
    });
    C::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}
