//! Runs subcommands and maps their results to exit codes.

use std::error::Error;

use electrode_server::cli::{Command as ServerCommand, commands as server_commands};

use super::{ClusterArgs, Experiment, Invocation, program};
use crate::admin::system_error;
use crate::exit::EXIT_DONE;
use crate::lab::{self, cluster::supervise};

/// Runs a subcommand, prints its error and returns the exit code.
pub(super) fn execute(invocation: Invocation) -> u8 {
    server_commands::exit_code(dispatch(invocation), None)
}

/// Runs an experiment, and passes any other subcommand to the server.
fn dispatch(invocation: Invocation) -> Result<u8, Box<dyn Error>> {
    let server = |command| Ok(server_commands::execute(command, program));
    match invocation {
        Invocation::Replica { replica, sync_delay } => {
            sync_delay.apply(replica.data_dir.as_deref()).map_err(system_error("emulate a sync time"))?;
            server(ServerCommand::Replica(replica))
        }
        Invocation::Admin(command) => server(ServerCommand::Admin(command)),
        Invocation::Experiment(experiment) => run_experiment(*experiment),
    }
}

fn run_experiment(experiment: Experiment) -> Result<u8, Box<dyn Error>> {
    // The experiments without this handler keep the default signal action.
    let on_signals = || lab::stop::Stop::on_signals().map_err(system_error("handle signals"));
    Ok(match experiment {
        #[cfg(feature = "simulation")]
        Experiment::Simulate(args) => crate::simulate::simulate(&args)?,
        Experiment::Cluster {
            args: ClusterArgs { rolling_restart: true, data_dir: Some(dir), .. }, ..
        } => supervise::rolling_restart(&dir).map(|()| EXIT_DONE)?,
        Experiment::Cluster { args, testbed } => {
            supervise::run(args, &testbed, &on_signals()?).map(|()| EXIT_DONE)?
        }
        Experiment::Plot(args) => lab::bench::draw(&args)?,
        Experiment::Bench { args, options } => lab::bench::run(&args, &options, &on_signals()?)?,
        Experiment::Rejoin { args, options } => lab::rejoin::run(&args, &options, &on_signals()?)?,
        Experiment::Load(args) => lab::load::run(&args, &on_signals()?)?,
        Experiment::Regroup(args) => lab::regroup::run(&args, &on_signals()?)?,
        Experiment::Failover(args) => lab::failover::run(&args, &on_signals()?)?,
        Experiment::Groups(args) => lab::groups::run(&args, &on_signals()?)?,
        Experiment::Soak(args) => lab::soak::run(&args, &on_signals()?)?,
        Experiment::Demo(args) => lab::demo::run(&args, &on_signals()?)?,
    })
}
