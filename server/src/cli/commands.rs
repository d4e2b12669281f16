//! Runs the server's subcommands and maps their results to exit codes.

use std::error::Error;
use std::path::Path;

use clap::ArgMatches;
use electrode_replica::{MembershipError, Reason, RecoveryError};

use super::Command;
use crate::admin::stop::{self, StopError};
use crate::admin::{AdminError, adopt, backup, check, client, client_key, key, member, reload, restore};
use crate::exit::{EXIT_DONE, EXIT_FAILED};
use crate::server::{log, serve};
use crate::store::client::ClientError;
use crate::store::session::RequestError;

/// Calls [`dispatch`], prints its error and returns the exit code.
pub fn execute(command: Command, extra: Option<&ArgMatches>) -> u8 {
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
            AdminError::Client(ClientError::Request(
                RequestError::Unknown { .. } | RequestError::TryAgain { reason: "no response" }
            )) | AdminError::Member(member::MemberError::Silent)
                | AdminError::Backup(backup::BackupError::NoLeader | backup::BackupError::Silent(_))
                | AdminError::Restore(restore::RestoreError::NotAsked(
                    Reason::NotServed("no response") | Reason::TimedOut { .. }
                ))
                | AdminError::Reload(reload::ReloadError::Nobody(_) | reload::ReloadError::Silent(_))
                | AdminError::Stop(StopError::Silent { .. })
        )
    ) || matches!(error.downcast_ref(), Some(MembershipError::NoLeader))
        || matches!(error.downcast_ref(), Some(RecoveryError::Unreachable))
        || error.source().is_some_and(is_unanswered)
}

/// Prints the error, if there is one, and returns the exit code.
pub fn exit_code(result: Result<u8, impl std::fmt::Display>, log: Option<log::LogFormat>) -> u8 {
    match result {
        Ok(EXIT_DONE) if crate::output::is_lost() => {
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
pub fn dispatch(command: Command, extra: Option<&ArgMatches>) -> Result<u8, AdminError> {
    match command {
        Command::Replica(args) => serve::run(&args, extra.is_some_and(|extra| extra.get_flag("join")))?,
        Command::Check(args) => check::check(&args)?,
        Command::Client(args) => return client::run(&args),
        Command::Stop(args) => stop::stop(&args)?,
        Command::Reload(args) => return reload::reload(&args),
        Command::Key(args) => key::run(&args, extra.and_then(key::encrypt_flag))?,
        Command::Member(args) => member::run(&args)?,
        Command::Backup(args) => backup::backup(&args)?,
        Command::Adopt(args) => adopt::adopt(&args)?,
        Command::Restore(args) => restore::restore(&args)?,
    }
    Ok(EXIT_DONE)
}
