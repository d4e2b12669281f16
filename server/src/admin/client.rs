//! The `client` command: sends one request to a running group.

use std::io::{self, ErrorKind, IsTerminal, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::status::{self, WaitCondition};
use super::{AdminError, connect, system_error};
use crate::exit::{EXIT_DONE, EXIT_NO_KEY};
use crate::store::client::{Client, ClientError};
use crate::store::session::{Group, RequestError};

const EXIT_CODES: &str = "Exit codes: 0 success, 1 failure (`status`: a voter does not respond, or `--wait` timed out), 2 usage \
 error, 3 `get` found no such key";

/// Send one request to a running group.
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
        #[arg(long, value_enum, value_name = "CONDITION")]
        wait: Option<WaitCondition>,
    },
}

pub fn run(args: &ClientArgs) -> Result<u8, AdminError> {
    let file = connect::load(&args.config)?;
    // A rolling upgrade runs `status` first, and so ends before it stops a member that could not start again.
    if matches!(args.request, ClientRequestArgs::Status { .. }) {
        file.check_keys().map_err(AdminError::other)?;
    }
    let config = electrode_replica::Group::clone(&file);
    connect::enter_netns(args.netns.as_deref(), &args.config, &config)?;
    let timeout = args.timeout_ms.map(Duration::from_millis);
    let open = |config: &electrode_replica::Group| -> Result<Client, AdminError> {
        let group = timeout.into_iter().fold(Group::with_key_of(config)?, Group::with_timeout);
        Client::open(group).map_err(system_error("open a socket"))
    };
    match &args.request {
        ClientRequestArgs::Get { key } => {
            return print_value(open(&config)?.get(key.as_bytes())?).map_err(system_error("write the value"));
        }
        ClientRequestArgs::Put { key, value } => {
            let mut client = open(&config)?;
            let result = client.put(key.as_bytes(), value.as_bytes());
            if matches!(result, Err(ClientError::Request(RequestError::Full))) {
                // The refusal is the error to report, also if its cause stays unknown.
                let _ = print_volume_faults(&mut client);
            }
            result?;
            println!("OK");
        }
        ClientRequestArgs::Delete { key } => println!("{}", u8::from(open(&config)?.delete(key.as_bytes())?)),
        ClientRequestArgs::Status { json, wait } => {
            let mut known = config;
            let locate = || {
                let members;
                (known, members) = connect::with_members(&known);
                Ok((known.clone(), members, open(&known)?))
            };
            return status::status(locate, *json, *wait, timeout);
        }
    }
    Ok(EXIT_DONE)
}

/// Prints the raw bytes of a value, followed by a newline on a terminal.
fn print_value(value: Option<Vec<u8>>) -> io::Result<u8> {
    let mut out = io::stdout().lock();
    let (mut bytes, code) = match value {
        Some(value) => (value, EXIT_DONE),
        None => (b"(nil)".to_vec(), EXIT_NO_KEY),
    };
    if code == EXIT_NO_KEY || out.is_terminal() {
        bytes.push(b'\n');
    }
    match out.write_all(&bytes).and_then(|()| out.flush()) {
        // A reader may close the pipe early, as `head` does.
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error),
        _ => Ok(code),
    }
}

/// Tells whether volumes or memory have caused a refusal, which the reply itself does not.
fn print_volume_faults(client: &mut Client) -> io::Result<()> {
    let client = client.status_client()?;
    let all_respond = client.statuses(Duration::from_millis(500))?.iter().all(Option::is_some);
    let faults = client.last_volume_faults();
    if all_respond && faults.iter().all(Option::is_none) {
        eprintln!("note: no replica lacks disk space, so the limit is that of memory");
    }
    for (id, fault) in faults.iter().enumerate().filter_map(|(id, fault)| Some((id, fault.as_ref()?))) {
        eprintln!("note: replica {id}: {fault}");
    }
    Ok(())
}
