//! `elecctl`: checks eBPF support, lists Electrode's attached programs and cleans up after crashes.

mod detach;
#[cfg(target_os = "linux")]
mod doctor;
mod status;
mod watch;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

type Failure = Box<dyn std::error::Error>;

/// The exit code of a failed command. Usage errors exit with 2.
const EXIT_FAILED: u8 = 1;

/// Inspects Electrode's eBPF programs and cleans up after crashes.
#[derive(Parser)]
#[command(name = "elecctl", version)]
struct Cli {
    /// Inspect another network namespace, e.g. /proc/PID/ns/net of a replica or /run/netns/NAME.
    #[arg(long, global = true, value_name = "PATH")]
    netns: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Shows what this host supports, which backend `auto` would choose, and why.
    Doctor {
        /// Print JSON.
        #[arg(long)]
        json: bool,
        /// Check only this interface.
        #[arg(long, value_name = "IF")]
        interface: Option<String>,
    },
    /// Lists the attached programs with their hooks, owners, gates and counters.
    Status {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Shows live packet rates of the attached programs until Ctrl-C.
    Watch {
        /// Print one JSON document per line.
        #[arg(long)]
        json: bool,
        /// Exit after N samples.
        #[arg(long, value_name = "N")]
        count: Option<u64>,
        /// Interval between samples.
        #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(10..))]
        interval_ms: u64,
    },
    /// Removes clsact filters left by a crashed process. Never removes a filter that is in use.
    Detach {
        /// Also remove the pinned logs of stopped replicas (durability `process`). They hold acknowledged
        /// writes, so use this only for replicas that will never start again.
        #[arg(long)]
        kept_logs: bool,
    },
    /// Prints a completion script for a shell.
    Completions { shell: clap_complete::Shell },
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let result = match cli.command {
        Command::Completions { shell } => print_completions(shell),
        _ => run(cli),
    };
    match result {
        Ok(code) => code,
        // The reader closed the pipe, as `head` does.
        Err(e) if e.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::BrokenPipe) => {
            ExitCode::SUCCESS
        }
        Err(e) => {
            eprintln!("elecctl: {e}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

fn print_completions(shell: clap_complete::Shell) -> Result<ExitCode, Failure> {
    // The generator would panic if the reader closed the pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "elecctl", &mut script);
    io::stdout().write_all(&script)?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(not(target_os = "linux"))]
fn run(_: Cli) -> Result<ExitCode, Failure> {
    Err("eBPF needs Linux; endpoints on this host use UDP sockets".into())
}

#[cfg(target_os = "linux")]
fn run(cli: Cli) -> Result<ExitCode, Failure> {
    if let Some(path) = &cli.netns {
        enter_netns(path)
            .map_err(|e| format!("cannot enter the network namespace {}: {e}", path.display()))?;
    }
    let out = &mut io::stdout().lock();
    match cli.command {
        Command::Doctor { json, interface } => doctor::run(out, json, interface.as_deref())?,
        #[cfg(ebpf)]
        Command::Status { json } => status::run(out, json)?,
        #[cfg(ebpf)]
        Command::Watch { json, count, interval_ms } => {
            watch::run(out, json, count, std::time::Duration::from_millis(interval_ms))?;
        }
        #[cfg(ebpf)]
        Command::Detach { kept_logs } => {
            if !detach::run(out, kept_logs)? {
                return Ok(ExitCode::from(EXIT_FAILED));
            }
        }
        Command::Completions { .. } => unreachable!("`main` prints them"),
        #[cfg(not(ebpf))]
        _ => return Err("this build has no eBPF programs; build with feature `ebpf`".into()),
    }
    Ok(ExitCode::SUCCESS)
}

/// Moves this process, which has one thread, into a network namespace.
#[cfg(target_os = "linux")]
fn enter_netns(path: &std::path::Path) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    let namespace = std::fs::File::open(path)?;
    // SAFETY: `namespace` is open, and the call takes no pointers.
    match unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
