//! Runs subcommands and maps their results to exit codes.

use std::error::Error;
use std::io;
use std::path::Path;

use clap::ArgMatches;

use super::Command;
use crate::admin::stop::{self, StopError};
use crate::admin::{
    AdminError, adopt, backup, check, client, client_key, connect, key, member, reload, restore,
};
use crate::exit::{EXIT_DONE, EXIT_FAILED};
#[cfg(not(electrode_server))]
use crate::lab::{self, cluster::supervise, testbed};
use crate::server::log;
use crate::server::serve::{self, ServeError};
use crate::store::client::ClientError;
use crate::store::session::RequestError;
use electrode_replica::ConfigError;
use electrode_replica::node::key_file::KeyFileError;
use electrode_replica::{MembershipError, Reason, RecoveryError};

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
    #[cfg(not(electrode_server))]
    Cluster(#[from] lab::cluster::ClusterError),
    /// An error of `bench`, `demo`, `failover`, `rejoin`, `groups` or `soak`.
    #[error(transparent)]
    #[cfg(not(electrode_server))]
    Bench(#[from] lab::bench::BenchError),
    #[error(transparent)]
    #[cfg(not(electrode_server))]
    Load(#[from] lab::load::LoadRunError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("{0}{hint}", hint = crate::server::hints::key_file(.0))]
    KeyFile(#[from] KeyFileError),
    #[error(transparent)]
    #[cfg(not(electrode_server))]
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
            AdminError::Client(error) => error.into(),
            AdminError::Config(error) => error.into(),
            AdminError::KeyFile(error) => error.into(),
            AdminError::Reach(error) => error.into(),
            AdminError::System { action, source } => Self::System { action, source },
        }
    }
}

/// Runs a subcommand to completion and returns the exit code.
pub fn run(command: Command) -> Result<u8, CommandError> {
    dispatch(command, None)
}

/// Like [`run`], but prints the error and returns its exit code.
pub fn run_and_report(command: Command) -> u8 {
    execute(command, None)
}

/// Calls [`dispatch`], prints its error and returns the exit code.
pub(super) fn execute(command: Command, extra: Option<&ArgMatches>) -> u8 {
    let log = if let Command::Replica(args) = &command { Some(args.log) } else { None };
    let config = match &command {
        Command::Client(args) => args.config.clone(),
        Command::Member(args) => args.config.clone(),
        Command::Backup(args) => args.config.clone(),
        Command::Restore(args) => args.config.clone(),
        Command::Reload(args) => args.config.clone(),
        Command::Stop(args) => args.config.clone(),
        _ => return exit_code(dispatch(command, extra), log),
    };
    client_exit_code(dispatch(command, extra).map_err(Into::into), &config)
}

/// Like [`exit_code`], for a command that sends requests to the group in `config`. If no member responded,
/// also prints a hint that the client key may be wrong.
pub(super) fn client_exit_code(result: Result<u8, Box<dyn Error>>, config: &Path) -> u8 {
    let unanswered = result.as_ref().is_err_and(|error| is_unanswered(error.as_ref()));
    let code = exit_code(result, None);
    if unanswered && let Ok(config) = electrode_replica::Group::load_unresolved(config) {
        client_key::print_hint(&config);
    }
    code
}

/// Returns whether this error could result from members dropping every request. `Silent` and `Nobody` mean
/// that replicas did not respond, and `NotAsked` that a query failed.
fn is_unanswered(error: &(dyn Error + 'static)) -> bool {
    matches!(
        error.downcast_ref(),
        Some(
            CommandError::Client(ClientError::Request(
                RequestError::Unknown { .. } | RequestError::TryAgain { reason: "no response" }
            )) | CommandError::Member(member::MemberError::Silent)
                | CommandError::Backup(backup::BackupError::NoLeader | backup::BackupError::Silent(_))
                | CommandError::Restore(restore::RestoreError::NotAsked(
                    Reason::NotServed("no response") | Reason::TimedOut { .. }
                ))
                | CommandError::Reload(reload::ReloadError::Nobody(_) | reload::ReloadError::Silent(_))
                | CommandError::Stop(StopError::Silent { .. })
        )
    ) || matches!(error.downcast_ref(), Some(MembershipError::NoLeader))
        || matches!(error.downcast_ref(), Some(RecoveryError::Unreachable))
        || error.source().is_some_and(is_unanswered)
}

/// Prints the error, if there is one, and returns the exit code.
fn exit_code(result: Result<u8, impl std::fmt::Display>, log: Option<log::LogFormat>) -> u8 {
    match result {
        Ok(EXIT_DONE) if crate::is_output_lost() => {
            eprintln!("error: not all of the output could be written");
            EXIT_FAILED
        }
        Ok(code) => code,
        Err(error) => {
            match log {
                Some(format) => log::fatal(format, &error),
                None => eprintln!("error: {error}"),
            }
            EXIT_FAILED
        }
    }
}

/// Runs a subcommand. `extra` has the options that cannot be added to its argument type without breaking the public API.
fn dispatch(command: Command, extra: Option<&ArgMatches>) -> Result<u8, CommandError> {
    let flag = |name: &str| extra.is_some_and(|extra| extra.get_flag(name));
    // Only the lab commands use this handler. The others keep the default signal action or install their own handlers.
    #[cfg(not(electrode_server))]
    let on_signals = || lab::stop::Stop::on_signals().map_err(crate::admin::system_error("handle signals"));
    match command {
        Command::Replica(args) => {
            #[cfg(not(electrode_server))]
            lab::sync_delay::apply(extra, args.data_dir.as_deref())
                .map_err(crate::admin::system_error("emulate a sync time"))?;
            serve::run(&args, flag("join"))?;
        }
        #[cfg(not(electrode_server))]
        Command::Simulate(args) => return Ok(crate::simulate::simulate_with(&args, flag("operator"))?),
        Command::Check(args) => check::check(&args)?,
        Command::Client(args) => return Ok(client::run(&args)?),
        Command::Stop(args) => stop::stop(&args)?,
        Command::Reload(args) => return Ok(reload::reload(&args)?),
        Command::Key(args) => key::run(&args, extra.and_then(key::encrypt_flag))?,
        Command::Member(args) => member::run(&args)?,
        Command::Backup(args) => backup::backup(&args)?,
        Command::Adopt(args) => adopt::adopt(&args)?,
        Command::Restore(args) => restore::restore(&args)?,
        #[cfg(not(electrode_server))]
        Command::Cluster(super::ClusterArgs { rolling_restart: true, data_dir: Some(dir), .. }) => {
            supervise::rolling_restart(&dir)?;
        }
        #[cfg(not(electrode_server))]
        Command::Cluster(args) => supervise::run_on(args, &testbed::parse(extra), &on_signals()?)?,
        #[cfg(not(electrode_server))]
        Command::Plot(args) => return Ok(lab::bench::draw(&args)?),
        #[cfg(not(electrode_server))]
        Command::Bench(args) => {
            return Ok(lab::bench::run_on(&args, &testbed::parse(extra), &on_signals()?)?);
        }
        #[cfg(not(electrode_server))]
        Command::Load(args) => return Ok(lab::load::run(&args, &on_signals()?)?),
        #[cfg(not(electrode_server))]
        Command::Rejoin(args) => {
            return Ok(lab::rejoin::run_with(&args, &testbed::parse(extra), &on_signals()?)?);
        }
        #[cfg(not(electrode_server))]
        Command::Regroup(args) => return Ok(lab::regroup::run(&args, &on_signals()?)?),
        #[cfg(not(electrode_server))]
        Command::Failover(args) => return Ok(lab::failover::run(&args, &on_signals()?)?),
        #[cfg(not(electrode_server))]
        Command::Groups(args) => return Ok(lab::groups::run(&args, &on_signals()?)?),
        #[cfg(not(electrode_server))]
        Command::Soak(args) => return Ok(lab::soak::run(&args, &on_signals()?)?),
        #[cfg(not(electrode_server))]
        Command::Demo(args) => return Ok(lab::demo::run(&args, &on_signals()?)?),
    }
    Ok(EXIT_DONE)
}
