//! The command line: names, options and exit codes that scripts rely on.

mod adopt;
mod backup;
mod backup_file;
mod bench;
mod check;
mod choices;
mod client;
mod cluster;
pub mod commands;
mod demo;
mod failover;
mod get;
mod groups;
mod key;
mod leave;
mod load;
mod log;
mod member;
pub(crate) mod moment;
mod plot;
pub mod privileges;
mod proof;
pub(crate) mod reach;
mod recover;
mod rejoin;
mod reload;
mod replica;
mod rescue;
mod restore;
pub mod serve;
mod simulate;
mod soak;
mod status;
pub mod stop;
mod stop_replica;
mod sweeper;
#[cfg(test)]
mod tests;
mod values;

use clap::{Parser, Subcommand};

pub use adopt::{AdoptArgs, AdoptError};
pub use backup::{BackupArgs, BackupError};
pub use bench::BenchArgs;
pub use check::{CheckArgs, CheckError};
pub use choices::{BackendChoice, FastPathArgs, GroupArgs, HookChoice, Switch, TcChoice};
pub use client::{ClientArgs, ClientRequestArgs};
pub use cluster::ClusterArgs;
pub use demo::DemoArgs;
pub use failover::FailoverArgs;
pub use groups::{GroupsArgs, Leaders};
pub use key::KeyArgs;
pub use load::LoadArgs;
pub use log::LogFormat;
pub use member::{MemberArgs, MemberError, MemberRequestArgs};
pub use plot::PlotArgs;
pub use reach::ReachError;
pub use rejoin::{RegroupArgs, RejoinArgs};
pub use reload::{ReloadArgs, ReloadError};
pub use replica::ReplicaArgs;
pub use rescue::RescueError;
pub use restore::{RestoreArgs, RestoreError};
pub use simulate::SimulateArgs;
pub use soak::{SoakArgs, SoakBackend};
pub use status::Moment;
pub use stop_replica::{StopArgs, StopError};

/// Exit code: done.
pub const EXIT_DONE: u8 = 0;
/// Exit code: failed, or a wrong result.
pub const EXIT_FAILED: u8 = 1;
/// Exit code: wrong use. clap exits with the same.
pub const EXIT_USAGE: u8 = 2;
/// Exit code of `client get`: there is no such key.
pub const EXIT_NO_KEY: u8 = 3;

/// Multi-Paxos (Viewstamped Replication) over Electrode: reference replica, demo and benchmark.
#[derive(Debug, Parser)]
#[command(name = "paxos-demo", version, arg_required_else_help = true)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// Multi-Paxos (Viewstamped Replication) over Electrode: reference replica, demo and benchmark.
// `Command` is exhaustive and released, so later subcommands are added here.
#[derive(Debug, Parser)]
#[command(name = "paxos-demo", version, arg_required_else_help = true)]
enum Program {
    #[command(flatten)]
    Released(Box<Command>),
    /// Resume a group from its best log, after a majority has lost power (durability `process`), log entries or disks.
    ///
    /// Start the replicas first, then run this on the host of one of them. It works for any state machine, prints which writes may be
    /// missing, and changes nothing in a group that needs no recovery.
    Recover(recover::RecoverArgs),
}

/// Parses the arguments of this process, runs the subcommand and returns the exit code.
pub fn main() -> u8 {
    match Program::parse() {
        Program::Released(command) => commands::run_and_say(*command),
        Program::Recover(args) => commands::exit_code(recover::recover(&args).map(|()| EXIT_DONE), None),
    }
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run one replica of a group until it is told to stop.
    Replica(ReplicaArgs),
    /// Say what this host can do with a cluster.toml, without starting or sending anything.
    ///
    /// Which members' addresses are this host's and what carries them, what `--backend auto` would take there and why, and who may
    /// read the key file. Exit code 0: a replica could start here; 1: none could, and why.
    Check(CheckArgs),
    /// Send one request to a running group.
    Client(ClientArgs),
    /// Stop the replica that runs on this machine, unless that would lose data.
    Stop(StopArgs),
    /// Have the replicas of this machine take over a changed cluster.toml or key file.
    Reload(ReloadArgs),
    /// Keep a whole group up on this machine until Ctrl-C.
    Cluster(ClusterArgs),
    /// Change who votes in a running group, or say who does.
    Member(MemberArgs),
    /// Copy the store of a running group into a file: all that was acknowledged when it began, and nothing half done.
    Backup(BackupArgs),
    /// Write a backup into a new group, whatever its members and its durability.
    Restore(RestoreArgs),
    /// When a majority is lost for good: make a new group of what one survivor holds.
    Adopt(AdoptArgs),
    /// Compare backends, interleaved.
    Bench(BenchArgs),
    /// Load a group that runs already, on other machines or here, and measure it.
    Load(LoadArgs),
    /// Draw what reports of `bench` and `load` have in them.
    Plot(PlotArgs),
    /// Run five replicas, check every answer, show eBPF beside kernel UDP.
    Demo(DemoArgs),
    /// Kill the leader again and again and measure for how long nobody is served.
    Failover(FailoverArgs),
    /// Measure what clients notice while a replica that lost its memory fetches the state.
    Rejoin(RejoinArgs),
    /// Measure what clients notice while three voters become five, and then other three.
    Regroup(RegroupArgs),
    /// Compare backends with several groups on the same hosts, interleaved.
    Groups(GroupsArgs),
    /// Load a group for a long time: nothing may grow, every packet must be counted, nothing may be left.
    Soak(SoakArgs),
    /// Make and change the keys of a group.
    ///
    /// A group with a key file believes no packet in a member's name that was not made with a key of the group. Each
    /// replica reads its copy of the file at start and on SIGHUP, and `client status` says what it holds. To change
    /// the key while the group runs, finish each step at every replica (copy the file, signal, look at the status)
    /// before the next:
    ///
    ///   paxos-demo key add FILE      # a new key, say 2: everybody accepts both
    ///   paxos-demo key send FILE 2   # everybody sends with the new one
    ///   paxos-demo key drop FILE 1   # the old one is worth nothing any more
    ///
    /// Who sends with a key that another one does not hold is not heard by it until that one has read its file; the
    /// status counts that as drop_key.
    #[command(subcommand, verbatim_doc_comment)]
    Key(KeyArgs),
    /// Run groups in virtual time under every fault, by seed; exits 1 if a rule is broken.
    Simulate(SimulateArgs),
}
