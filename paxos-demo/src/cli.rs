//! Command-line parsing and dispatch. Scripts rely on the subcommand names, options and exit codes.

pub mod commands;
mod released;
#[cfg(test)]
mod tests;

use clap::{CommandFactory, Parser, Subcommand};
use electrode_server::cli::AdminCommand;

use crate::lab::sync_delay::SyncDelay;
use crate::lab::testbed::{BenchOptions, RejoinOptions, Testbed};
use crate::server::args::ReplicaCommand;

pub use self::released::{Cli, Command, KeyArgs};
pub use crate::admin::adopt::{AdoptArgs, AdoptError};
pub use crate::admin::backup::{BackupArgs, BackupError};
pub use crate::admin::check::{CheckArgs, CheckError};
pub use crate::admin::client::{ClientArgs, ClientRequestArgs};
pub use crate::admin::connect::NamespaceError;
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
pub use crate::{lab::args::*, lab::testbed::LinkArgs, simulate::SimulateArgs};

#[doc(hidden)]
pub use crate::compat::renamed::cli::*;

/// Multi-Paxos (Viewstamped Replication) over Electrode: reference replica, demo and benchmark.
#[derive(Debug, Parser)]
#[command(name = "paxos-demo", version, arg_required_else_help = true)]
enum Invocation {
    Replica {
        #[command(flatten)]
        replica: Box<ReplicaCommand>,
        #[command(flatten)]
        sync_delay: SyncDelay,
    },
    #[command(flatten)]
    Admin(AdminCommand),
    #[command(flatten)]
    Experiment(Box<Experiment>),
}

// The subcommands that the installed server lacks.
#[derive(Debug, Subcommand)]
enum Experiment {
    /// Run a whole group on this machine until Ctrl-C.
    #[command(mut_arg("rolling_restart", |arg| arg.conflicts_with_all(Testbed::OPTIONS)))]
    Cluster {
        #[command(flatten)]
        args: ClusterArgs,
        #[command(flatten)]
        testbed: Testbed,
    },
    /// Benchmark backends in interleaved runs.
    Bench {
        #[command(flatten)]
        args: Box<BenchArgs>,
        #[command(flatten)]
        options: BenchOptions,
    },
    /// Generate load on a running group, local or remote, and measure it.
    Load(LoadArgs),
    /// Plot the reports of `bench` and `load`, and compare the backends that `load` measured.
    Plot(PlotArgs),
    /// Compare eBPF with kernel UDP on five replicas, and check every response.
    Demo(DemoArgs),
    /// Kill the leader repeatedly and measure the downtime.
    Failover(FailoverArgs),
    /// Measure client latency during a state transfer to a restarted replica.
    Rejoin {
        #[command(flatten)]
        args: RejoinArgs,
        #[command(flatten)]
        options: RejoinOptions,
    },
    /// Measure client latency while the voters change from three to five to a different three.
    Regroup(RegroupArgs),
    /// Compare backends with several groups on the same hosts, interleaved.
    Groups(GroupsArgs),
    /// Run a long load test that checks resource growth, packet accounting and cleanup.
    Soak(SoakArgs),
    /// Run seeded, deterministic simulations with fault injection; exits with 1 if an invariant is violated.
    Simulate {
        #[command(flatten)]
        args: SimulateArgs,
        /// Simulate an operator, who grows a group of 1 to 3 initial voters (or --replicas), replaces and restores its
        /// disks, and recovers it
        #[arg(long, conflicts_with_all = ["fast_path", "storm_ms"])]
        operator: bool,
    },
}

/// Parses the arguments of this process, runs the subcommand and returns the exit code.
pub fn main() -> u8 {
    commands::execute(electrode_server::cli::parse(program()))
}

/// Returns the program's definition. Its help lists the experiments in a section of their own, which clap cannot do by itself.
fn program() -> clap::Command {
    let program = Invocation::command();
    let is_experiment = |command: &clap::Command| Experiment::has_subcommand(command.get_name());
    let experiments = clap::Command::new("experiments")
        .subcommands(program.get_subcommands().filter(|command| is_experiment(command)).cloned())
        .disable_help_subcommand(true)
        .help_template("{subcommands}")
        .render_help();
    let heading = *program.get_styles().get_header();
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {heading}Commands for operators:{heading:#}\n{{subcommands}}\n\n\
         {heading}Experiments, which the installed server lacks:{heading:#}\n{}\n\
         {heading}Options:{heading:#}\n{{options}}",
        experiments.ansi()
    );
    program.help_template(template).mut_subcommands(|command| {
        let is_listed_apart = is_experiment(&command);
        command.hide(is_listed_apart)
    })
}
