//! A discovery service whose clients use the group's own encrypted transport. See ../README.md.

mod registry;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand};
use electrode_replica::{Client, Group, MachineError, Node, Reason};
use registry::{Command, Instance, Query, Registry};

/// A replicated registry of services.
#[derive(Parser)]
struct Options {
    /// The group's cluster.toml
    config: PathBuf,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Writes cluster.toml and its keys, for members at these addresses
    Init { addresses: Vec<String> },
    /// Runs a member. Pass --bootstrap only at its first start
    Serve {
        id: u8,
        dir: PathBuf,
        #[arg(long)]
        bootstrap: bool,
    },
    /// Registers an instance, and renews its lease for as long as this process runs
    Register {
        service: String,
        address: String,
        #[arg(long, default_value_t = 3000, value_parser = clap::value_parser!(u32).range(100..))]
        ttl_ms: u32,
    },
    /// Prints a service's instances, with their remaining leases in milliseconds
    List { service: String },
    /// Prints a service's instances, and then each change
    Watch { service: String },
}

fn main() -> ExitCode {
    run(Options::parse())
        .inspect_err(|error| eprintln!("error: {error}"))
        .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn run(Options { config, action }: Options) -> Result<(), MachineError> {
    let connect = || Ok::<_, MachineError>(Client::<Registry>::connect(&Group::load_partial(&config)?)?);
    match action {
        Action::Init { addresses } => Group::init(&config, addresses)?,
        Action::Serve { id, dir, bootstrap } => {
            let builder =
                Node::<Registry>::builder(Group::load(&config)?, id).data_dir(dir).bootstrap(bootstrap);
            builder.notices(|notice| eprintln!("{notice}")).start()?.join().wait()?;
        }
        Action::Register { service, address, ttl_ms } => {
            let (client, instance) = (connect()?, Instance { service, address });
            loop {
                match client.write(Command::Register { instance: instance.clone(), ttl_ms }).wait() {
                    Ok(_) => std::thread::sleep(Duration::from_millis(ttl_ms.into()) / 3),
                    Err(error) if is_outage(error.reason()) => {
                        eprintln!("the lease is not renewed yet: {error}")
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Action::List { service } => {
            println!("{:?}", connect()?.read(Query { service, cursor: None }).wait()?)
        }
        Action::Watch { service } => {
            let client = connect()?;
            let start = || client.watch_changes(Query { service: service.clone(), cursor: None });
            let mut watcher = start();
            loop {
                match watcher.wait() {
                    Ok(answer) => println!("{answer:?}"),
                    Err(Reason::StartOver) => watcher = start(),
                    Err(reason) if is_outage(&reason) => eprintln!("the list may be outdated: {reason}"),
                    Err(reason) => return Err(reason.into()),
                }
            }
        }
    }
    Ok(())
}

fn is_outage(reason: &Reason) -> bool {
    matches!(reason, Reason::NotServed(_) | Reason::TimedOut { .. })
}
