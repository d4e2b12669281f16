//! The `init` command: writes the files of a new group.

use std::path::PathBuf;

use clap::Args;
use electrode_replica::{Group, InitError};

/// Write the cluster.toml and the keys of a new, durable and encrypted group.
///
/// It writes keys.toml, which only members need, and clients.toml beside the configuration, and never overwrites a file.
/// Run it once, and copy the three files to every member.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// Each member's address or host name with its port, such as 10.0.0.1:7100. The first gets index 0.
    #[arg(value_name = "ADDRESS", required = true)]
    members: Vec<String>,
    /// The cluster.toml to create.
    #[arg(long, value_name = "FILE", default_value = "cluster.toml")]
    config: PathBuf,
}

pub(crate) fn run(args: &InitArgs) -> Result<(), InitError> {
    Group::init(&args.config, &args.members)?;
    println!(
        "Wrote {}, and keys.toml and clients.toml beside it. Next: copy all three to every member with their permissions, \
         and start each replica once with --bootstrap. Clients do not need keys.toml.",
        args.config.display()
    );
    Ok(())
}
