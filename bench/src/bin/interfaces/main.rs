//! `scripts/bench --only interfaces`: times each feature through each interface that users call, beside a peer.
//!
//! | module | interfaces | peer |
//! |---|---|---|
//! | [`protocol`] | `Endpoint` and the raft-rs adapter | the UDP backend, and raft-rs over TCP |
//! | [`library`] | `Node`, `Client`, `Writer` and `DiskApp` | SET and GET of Redis |
//! | `watches` | the watchers of a `Client` | etcd with TLS, if it is installed |
//! | [`commands`] | the Redis commands | Redis |
//! | [`operations`] | backup, restore, restart and catch-up | Redis |
//!
//! Except for [`protocol`], Electrode runs three members with eBPF, durability `disk` and encryption, and reads without
//! leases. Redis is one server without encryption, which syncs each write to the same volume.

mod apps;
mod commands;
mod comparison;
mod library;
mod operations;
mod protocol;
mod resp;
mod servers;
#[cfg(feature = "etcd")]
mod watches;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use paxos_demo::lab::stop::Stop;

use self::comparison::Comparisons;

/// The same allocator as in `paxos-demo`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The sizes of values. Nothing in Electrode is tuned for them.
const SMALL_BYTES: usize = 170;
const LARGE_BYTES: usize = 300_000;

/// Time each feature through each interface, in turns with a peer. Needs root, redis-server and redis-cli.
#[derive(Debug, Parser)]
struct Args {
    /// Run only the rows whose name contains one of these texts, such as `Node` or `Redis: GETRANGE`.
    #[arg(long, value_delimiter = ',', value_name = "TEXT")]
    only: Vec<String>,
    /// Measurement duration per run, in seconds.
    #[arg(long, default_value = "0.2", value_parser = seconds)]
    seconds: Duration,
    /// Runs per row and system.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=1000))]
    repeat: u16,
    /// The size of the data for backup, restore, restart and catch-up, in MB.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u16).range(1..=1000))]
    state_mb: u16,
    /// The `paxos-demo` that serves Redis clients [default: the one beside this program].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Write the report to this file.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

fn seconds(text: &str) -> std::result::Result<Duration, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (0.01..=60.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or("use a number from 0.01 to 60")
}

fn main() -> ExitCode {
    bench::exit(compare(Args::parse()).map_err(|error| error as _))
}

fn compare(args: Args) -> Result<u8> {
    electrode::fabric::available()?;
    let program = args.program.map_or_else(|| servers::beside_this_program("paxos-demo"), Ok)?;
    let mut comparisons = Comparisons::new(args.only, args.seconds, args.repeat.into(), Stop::on_signals()?);
    protocol::compare(&mut comparisons)?;
    library::compare(&mut comparisons)?;
    #[cfg(feature = "etcd")]
    watches::compare(&mut comparisons)?;
    commands::compare(&mut comparisons, &program)?;
    operations::compare(&mut comparisons, &program, usize::from(args.state_mb) * 1_000_000)?;
    comparisons.publish(args.json.as_deref()).map(|()| 0)
}
