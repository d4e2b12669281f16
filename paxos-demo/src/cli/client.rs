//! Options of `client`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::status::WaitCondition;

const EXIT_CODES: &str = "Exit codes: 0 success, 1 failure (`status`: a voter does not respond, or `--wait` timed out), 2 usage \
 error, 3 `get` found no such key";

/// Options of `client`.
#[derive(Debug, Args)]
#[command(after_help = EXIT_CODES)]
pub struct ClientArgs {
    /// The group's cluster.toml.
    #[arg(long, global = true, value_name = "FILE", default_value = "cluster.toml")]
    pub config: PathBuf,
    /// Timeout in milliseconds [default: request_timeout_ms of the configuration; one second for status].
    #[arg(long, global = true, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=600_000))]
    pub timeout_ms: Option<u64>,
    /// Network namespace from which to connect to the group.
    #[arg(long, global = true, value_name = "PATH")]
    pub netns: Option<PathBuf>,
    /// The request.
    #[command(subcommand)]
    pub request: ClientRequestArgs,
}

/// Requests of `client`.
#[derive(Debug, Subcommand)]
pub enum ClientRequestArgs {
    /// Print a key's value as raw bytes; a newline is appended only on a terminal.
    #[command(after_help = "Exit codes: 0 success, 1 failure, 2 usage error, 3 no such key (prints `(nil)`)")]
    Get {
        /// The key.
        key: String,
    },
    /// Set a key.
    Put {
        /// The key.
        key: String,
        /// Its new value.
        value: String,
    },
    /// Delete a key.
    Delete {
        /// The key.
        key: String,
    },
    /// Print the status of every replica.
    Status {
        /// Print JSON.
        #[arg(long)]
        json: bool,
        /// First wait for this condition, for at most --timeout-ms [default: one minute].
        #[arg(long, value_enum, value_name = "MOMENT")]
        wait: Option<WaitCondition>,
    },
}
