//! Command-line parsing and dispatch. Scripts rely on the subcommand names, options and exit codes.

mod commands;
#[cfg(test)]
mod tests;

use clap::{CommandFactory, Parser, Subcommand};
use electrode_server::cli::AdminCommand;

use crate::lab::args::*;
use crate::lab::sync_delay::SyncDelay;
use crate::lab::testbed::{BenchOptions, RejoinOptions, Testbed};
use crate::server::args::ReplicaArgs;

/// Multi-Paxos (Viewstamped Replication) over Electrode: reference replica, demo and benchmark.
#[derive(Debug, Parser)]
#[command(name = "paxos-demo", version, arg_required_else_help = true)]
enum Invocation {
    Replica {
        #[command(flatten)]
        replica: Box<ReplicaArgs>,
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
    #[cfg(feature = "simulation")]
    Simulate(crate::simulate::SimulateArgs),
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
