//! The command line of the server. `paxos-demo` has the same commands, and adds its own.
//!
//! Scripts rely on the subcommand names, options and exit codes.

pub mod commands;

use std::io::{ErrorKind, Write};
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue};
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::admin::{
    adopt, backup, check, client, key, member, recover, reload, restore, stop, transfer_leader,
};
use crate::exit::{EXIT_DONE, EXIT_FAILED};
use crate::server::args::{ReplicaArgs, join_flag};

/// A replicated key-value store for Redis clients: the server and the commands that operate it.
#[derive(Debug, Parser)]
#[command(name = "paxos-demo", version, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

// The subcommands that the public `Command` enum of `paxos-demo` has too. Their argument types carry the help text.
#[derive(Debug, Subcommand)]
#[non_exhaustive]
pub enum Command {
    Replica(ReplicaArgs),
    Check(check::CheckArgs),
    Client(client::ClientArgs),
    Stop(stop::StopArgs),
    Reload(reload::ReloadArgs),
    Member(member::MemberArgs),
    Backup(backup::BackupArgs),
    Restore(restore::RestoreArgs),
    Adopt(adopt::AdoptArgs),
    #[command(subcommand)]
    Key(key::KeyArgs),
}

// Further subcommands. New variants in the `Command` enum of `paxos-demo` would break its public API.
#[derive(Debug, Subcommand)]
enum ExtraCommand {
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
    run(Cli::command(), |matches| {
        let cli = Cli::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
        commands::execute(cli.command, matches.subcommand().map(|(_, extra)| extra))
    })
}

/// Parses the arguments of this process and returns the exit code.
///
/// `program` must have the subcommands of [`Command`], and `execute` runs its subcommands. This function adds the
/// subcommands and options that the public types cannot gain, and runs those subcommands itself.
pub fn run(program: clap::Command, execute: impl FnOnce(&ArgMatches) -> u8) -> u8 {
    let mut program = ExtraCommand::augment_subcommands(program)
        .mut_subcommand("member", member::ExtraRequest::augment_subcommands)
        .mut_subcommand("replica", |command| command.arg(join_flag()))
        .mut_subcommand("check", |command| command.arg(check::volume::option()))
        .mut_subcommand("key", key::augment);
    let matches = program.try_get_matches_from_mut(std::env::args_os()).unwrap_or_else(|mut error| {
        if let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand)
            && std::env::args_os().nth(1).is_some_and(|first| first == **name)
            && program.find_subcommand("client").is_some_and(|client| client.find_subcommand(name).is_some())
        {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::String(format!("client {name}")));
        }
        error.exit()
    });
    if let Some(member) = matches.subcommand_matches("member")
        && let Ok(request) = member::ExtraRequest::from_arg_matches(member)
    {
        let config = member.get_one::<PathBuf>("config").expect("it has a default");
        return commands::client_exit_code(request.run(member).map(|()| EXIT_DONE), config);
    }
    if let Some(args) = matches.subcommand_matches("check")
        && let Some(dir) = args.get_one::<PathBuf>(check::volume::OPTION)
        && let Err(reason) =
            check::volume::check(dir, args.get_one::<PathBuf>("config").expect("it is required"))
    {
        eprintln!("error: {reason}");
        return EXIT_FAILED;
    }
    if !matches.subcommand_name().is_some_and(ExtraCommand::has_subcommand) {
        return execute(&matches);
    }
    match ExtraCommand::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()) {
        ExtraCommand::TransferLeader(args) => {
            commands::client_exit_code(transfer_leader::run(&args).map(|()| EXIT_DONE), &args.config)
        }
        ExtraCommand::Recover(args) => {
            let result = recover::recover(&args).map_err(Into::into);
            commands::client_exit_code(result.map(|()| EXIT_DONE), &args.config)
        }
        ExtraCommand::Completions { shell } => print_completions(shell, &mut program),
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
