//! The command line as it was released. These types are exhaustive, so they cannot gain subcommands or options. The
//! program parses into [`Invocation`], into which they convert.

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use electrode_server::cli::AdminCommand;

use super::*;
use crate::admin::key::KeyCommand;

/// Multi-Paxos (Viewstamped Replication) over Electrode: reference replica, demo and benchmark.
#[derive(Debug, Parser)]
#[command(name = "paxos-demo", version, arg_required_else_help = true)]
pub struct Cli {
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands.
// Those of the server take their help text from their argument types.
#[derive(Debug, Subcommand)]
pub enum Command {
    Replica(ReplicaArgs),
    Check(CheckArgs),
    Client(ClientArgs),
    Stop(StopArgs),
    Reload(ReloadArgs),
    /// Run a whole group on this machine until Ctrl-C.
    Cluster(ClusterArgs),
    Member(MemberArgs),
    Backup(BackupArgs),
    Restore(RestoreArgs),
    Adopt(AdoptArgs),
    /// Benchmark backends in interleaved runs.
    Bench(BenchArgs),
    /// Generate load on a running group, local or remote, and measure it.
    Load(LoadArgs),
    /// Plot the reports of `bench` and `load`, and compare the backends that `load` measured.
    Plot(PlotArgs),
    /// Compare eBPF with kernel UDP on five replicas, and check every response.
    Demo(DemoArgs),
    /// Kill the leader repeatedly and measure the downtime.
    Failover(FailoverArgs),
    /// Measure client latency during a state transfer to a restarted replica.
    Rejoin(RejoinArgs),
    /// Measure client latency while the voters change from three to five to a different three.
    Regroup(RegroupArgs),
    /// Compare backends with several groups on the same hosts, interleaved.
    Groups(GroupsArgs),
    /// Run a long load test that checks resource growth, packet accounting and cleanup.
    Soak(SoakArgs),
    #[command(subcommand)]
    Key(KeyArgs),
    /// Run seeded, deterministic simulations with fault injection; exits with 1 if an invariant is violated.
    Simulate(SimulateArgs),
}

/// Create and rotate a group's keys for authentication and encryption.
#[derive(Clone, Debug, Subcommand)]
#[command(long_about = key_help())]
pub enum KeyArgs {
    /// Create a key file with a new key, ID 1.
    New {
        /// The key file, which must not exist yet.
        file: PathBuf,
    },
    /// Add a new key, which is accepted but not yet used for sending.
    Add {
        /// The key file.
        file: PathBuf,
    },
    /// Send with this key from now on.
    Send {
        /// The key file.
        file: PathBuf,
        /// Key ID.
        id: u32,
    },
    /// Create the file that clients need if cluster.toml sets client_key_file. It cannot authenticate a member.
    Client {
        /// The group's key file.
        file: PathBuf,
        /// The client key file; overwritten if it exists.
        clients: PathBuf,
    },
    /// Remove a key that is not used for sending.
    Drop {
        /// The key file.
        file: PathBuf,
        /// Key ID.
        id: u32,
    },
}

fn key_help() -> clap::builder::StyledStr {
    KeyCommand::augment_subcommands(clap::Command::new("key")).get_long_about().cloned().unwrap_or_default()
}

impl From<KeyArgs> for KeyCommand {
    fn from(args: KeyArgs) -> Self {
        match args {
            KeyArgs::New { file } => Self::New { file, encrypt: false, no_encrypt: false },
            KeyArgs::Add { file } => Self::Add { file, encrypt: false, no_encrypt: false },
            KeyArgs::Send { file, id } => Self::Send { file, id },
            KeyArgs::Client { file, clients } => Self::Client { file, clients },
            KeyArgs::Drop { file, id } => Self::Drop { file, id },
        }
    }
}

impl From<Command> for Invocation {
    fn from(command: Command) -> Self {
        let experiment = |experiment| Self::Experiment(Box::new(experiment));
        match command {
            Command::Replica(args) => {
                Self::Replica { replica: Box::new(args.into()), sync_delay: SyncDelay::default() }
            }
            Command::Check(args) => Self::Admin(AdminCommand::Check(args.into())),
            Command::Member(args) => Self::Admin(AdminCommand::Member(args.into())),
            Command::Key(args) => Self::Admin(AdminCommand::Key(args.into())),
            Command::Client(args) => Self::Admin(AdminCommand::Client(args)),
            Command::Stop(args) => Self::Admin(AdminCommand::Stop(args)),
            Command::Reload(args) => Self::Admin(AdminCommand::Reload(args)),
            Command::Backup(args) => Self::Admin(AdminCommand::Backup(args)),
            Command::Restore(args) => Self::Admin(AdminCommand::Restore(args)),
            Command::Adopt(args) => Self::Admin(AdminCommand::Adopt(args)),
            Command::Cluster(args) => experiment(Experiment::Cluster { args, testbed: Testbed::default() }),
            Command::Bench(args) => {
                experiment(Experiment::Bench { args: Box::new(args), options: BenchOptions::default() })
            }
            Command::Rejoin(args) => {
                experiment(Experiment::Rejoin { args, options: RejoinOptions::default() })
            }
            Command::Simulate(args) => experiment(Experiment::Simulate { args, operator: false }),
            Command::Load(args) => experiment(Experiment::Load(args)),
            Command::Plot(args) => experiment(Experiment::Plot(args)),
            Command::Demo(args) => experiment(Experiment::Demo(args)),
            Command::Failover(args) => experiment(Experiment::Failover(args)),
            Command::Regroup(args) => experiment(Experiment::Regroup(args)),
            Command::Groups(args) => experiment(Experiment::Groups(args)),
            Command::Soak(args) => experiment(Experiment::Soak(args)),
        }
    }
}
