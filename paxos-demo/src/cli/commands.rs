//! Runs subcommands and maps their results to exit codes.

use std::io;

use electrode_replica::ConfigError;
use electrode_replica::node::key_file::KeyFileError;
use electrode_server::cli::{Command as ServerCommand, commands as server_commands};

use super::{ClusterArgs, Command, Experiment, Invocation, program};
use crate::admin::stop::StopError;
use crate::admin::{AdminError, adopt, backup, check, connect, member, reload, restore, system_error};
use crate::exit::EXIT_DONE;
use crate::lab::{self, cluster::supervise};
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
            AdminError::Other(error) => {
                Self::System { action: "run the command", source: io::Error::other(error.to_string()) }
            }
        }
    }
}

/// Runs a subcommand to completion and returns the exit code.
pub fn run(command: Command) -> Result<u8, CommandError> {
    dispatch(command.into(), |command| Ok(server_commands::dispatch(command, program)?))
}

/// Like [`run`], but prints the error and returns its exit code.
pub fn run_and_report(command: Command) -> u8 {
    execute(command.into())
}

/// Calls [`dispatch`], prints its error and returns the exit code.
pub(super) fn execute(invocation: Invocation) -> u8 {
    let result = dispatch(invocation, |command| Ok(server_commands::execute(command, program)));
    server_commands::exit_code(result, None)
}

/// Runs an experiment, and passes any other subcommand to `server`.
fn dispatch(
    invocation: Invocation,
    server: impl FnOnce(ServerCommand) -> Result<u8, CommandError>,
) -> Result<u8, CommandError> {
    match invocation {
        Invocation::Replica { replica, sync_delay } => {
            sync_delay
                .apply(replica.args.data_dir.as_deref())
                .map_err(system_error("emulate a sync time"))?;
            server(ServerCommand::Replica(replica))
        }
        Invocation::Admin(command) => server(ServerCommand::Admin(command)),
        Invocation::Experiment(experiment) => run_experiment(*experiment),
    }
}

fn run_experiment(experiment: Experiment) -> Result<u8, CommandError> {
    // The experiments without this handler keep the default signal action.
    let on_signals = || lab::stop::Stop::on_signals().map_err(system_error("handle signals"));
    Ok(match experiment {
        Experiment::Simulate { args, operator } => crate::simulate::simulate_with(&args, operator)?,
        Experiment::Cluster {
            args: ClusterArgs { rolling_restart: true, data_dir: Some(dir), .. }, ..
        } => supervise::rolling_restart(&dir).map(|()| EXIT_DONE)?,
        Experiment::Cluster { args, testbed } => {
            supervise::run_on(args, &testbed, &on_signals()?).map(|()| EXIT_DONE)?
        }
        Experiment::Plot(args) => lab::bench::draw(&args)?,
        Experiment::Bench { args, options } => lab::bench::run_on(&args, &options, &on_signals()?)?,
        Experiment::Rejoin { args, options } => lab::rejoin::run_with(&args, &options, &on_signals()?)?,
        Experiment::Load(args) => lab::load::run(&args, &on_signals()?)?,
        Experiment::Regroup(args) => lab::regroup::run(&args, &on_signals()?)?,
        Experiment::Failover(args) => lab::failover::run(&args, &on_signals()?)?,
        Experiment::Groups(args) => lab::groups::run(&args, &on_signals()?)?,
        Experiment::Soak(args) => lab::soak::run(&args, &on_signals()?)?,
        Experiment::Demo(args) => lab::demo::run(&args, &on_signals()?)?,
    })
}
