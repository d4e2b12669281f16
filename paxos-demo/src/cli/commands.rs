//! Runs subcommands and maps their results to exit codes.

use std::io;

use clap::ArgMatches;
use electrode_replica::ConfigError;
use electrode_replica::node::key_file::KeyFileError;
use electrode_server::cli::{Command as ServerCommand, commands as server_commands};

use super::{ClusterArgs, Command};
use crate::admin::stop::StopError;
use crate::admin::{AdminError, adopt, backup, check, connect, member, reload, restore, system_error};
use crate::exit::EXIT_DONE;
use crate::lab::{self, cluster::supervise, testbed};
use crate::server::serve::ServeError;
use crate::store::client::ClientError;

#[doc(hidden)]
pub use crate::compat::renamed::cli_commands::*;

/// An error of any subcommand. The message is meant for users.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error(transparent)]
    Serve(#[from] ServeError),
    #[error(transparent)]
    Stop(#[from] StopError),
    #[error(transparent)]
    Reload(#[from] reload::ReloadError),
    #[error(transparent)]
    Check(#[from] check::CheckError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Member(#[from] member::MemberError),
    #[error(transparent)]
    Backup(#[from] backup::BackupError),
    #[error(transparent)]
    Restore(#[from] restore::RestoreError),
    #[error(transparent)]
    Adopt(#[from] adopt::AdoptError),
    #[error(transparent)]
    Cluster(#[from] lab::cluster::ClusterError),
    /// An error of `bench`, `demo`, `failover`, `rejoin`, `groups` or `soak`.
    #[error(transparent)]
    Bench(#[from] lab::bench::BenchError),
    #[error(transparent)]
    Load(#[from] lab::load::LoadRunError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("{0}{hint}", hint = crate::server::hints::key_file(.0))]
    KeyFile(#[from] KeyFileError),
    #[error(transparent)]
    Simulate(#[from] crate::simulate::SimulateError),
    #[error(transparent)]
    Reach(#[from] connect::NamespaceError),
    #[error(transparent)]
    Netns(#[from] electrode::fabric::FabricError),
    /// A system call failed.
    #[error("cannot {action}: {source}")]
    System { action: &'static str, source: io::Error },
}

impl From<AdminError> for CommandError {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Serve(error) => error.into(),
            AdminError::Stop(error) => error.into(),
            AdminError::Reload(error) => error.into(),
            AdminError::Check(error) => error.into(),
            AdminError::Client(error) => error.into(),
            AdminError::Member(error) => error.into(),
            AdminError::Backup(error) => error.into(),
            AdminError::Restore(error) => error.into(),
            AdminError::Adopt(error) => error.into(),
            AdminError::Config(error) => error.into(),
            AdminError::KeyFile(error) => error.into(),
            AdminError::Reach(error) => error.into(),
            AdminError::System { action, source } => Self::System { action, source },
        }
    }
}

/// Runs a subcommand to completion and returns the exit code.
pub fn run(command: Command) -> Result<u8, CommandError> {
    dispatch(command, None, |command| Ok(server_commands::dispatch(command, None)?))
}

/// Like [`run`], but prints the error and returns its exit code.
pub fn run_and_report(command: Command) -> u8 {
    execute(command, None)
}

/// Calls [`dispatch`], prints its error and returns the exit code.
pub(super) fn execute(command: Command, extra: Option<&ArgMatches>) -> u8 {
    let result = dispatch(command, extra, |command| Ok(server_commands::execute(command, extra)));
    server_commands::exit_code(result, None)
}

/// Runs a subcommand of the lab or the simulator, and passes any other to `server`. `extra` has the options that cannot
/// be added to the subcommand's argument type without breaking the public API.
fn dispatch(
    command: Command,
    extra: Option<&ArgMatches>,
    server: impl FnOnce(ServerCommand) -> Result<u8, CommandError>,
) -> Result<u8, CommandError> {
    // Only the lab commands use this handler. The others keep the default signal action or install their own handlers.
    let on_signals = || lab::stop::Stop::on_signals().map_err(system_error("handle signals"));
    Ok(match command {
        Command::Replica(args) => {
            lab::sync_delay::apply(extra, args.data_dir.as_deref())
                .map_err(system_error("emulate a sync time"))?;
            server(ServerCommand::Replica(args))?
        }
        Command::Check(args) => server(ServerCommand::Check(args))?,
        Command::Client(args) => server(ServerCommand::Client(args))?,
        Command::Stop(args) => server(ServerCommand::Stop(args))?,
        Command::Reload(args) => server(ServerCommand::Reload(args))?,
        Command::Key(args) => server(ServerCommand::Key(args))?,
        Command::Member(args) => server(ServerCommand::Member(args))?,
        Command::Backup(args) => server(ServerCommand::Backup(args))?,
        Command::Adopt(args) => server(ServerCommand::Adopt(args))?,
        Command::Restore(args) => server(ServerCommand::Restore(args))?,
        Command::Simulate(args) => {
            crate::simulate::simulate_with(&args, extra.is_some_and(|extra| extra.get_flag("operator")))?
        }
        Command::Cluster(ClusterArgs { rolling_restart: true, data_dir: Some(dir), .. }) => {
            supervise::rolling_restart(&dir).map(|()| EXIT_DONE)?
        }
        Command::Cluster(args) => {
            supervise::run_on(args, &testbed::parse(extra), &on_signals()?).map(|()| EXIT_DONE)?
        }
        Command::Plot(args) => lab::bench::draw(&args)?,
        Command::Bench(args) => lab::bench::run_on(&args, &testbed::parse(extra), &on_signals()?)?,
        Command::Load(args) => lab::load::run(&args, &on_signals()?)?,
        Command::Rejoin(args) => lab::rejoin::run_with(&args, &testbed::parse(extra), &on_signals()?)?,
        Command::Regroup(args) => lab::regroup::run(&args, &on_signals()?)?,
        Command::Failover(args) => lab::failover::run(&args, &on_signals()?)?,
        Command::Groups(args) => lab::groups::run(&args, &on_signals()?)?,
        Command::Soak(args) => lab::soak::run(&args, &on_signals()?)?,
        Command::Demo(args) => lab::demo::run(&args, &on_signals()?)?,
    })
}
