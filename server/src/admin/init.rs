//! The `init` command: writes the files of a new group.

use std::path::PathBuf;

use clap::Args;
use electrode_replica::{Group, InitError};

use crate::server::access::default_password_file;

/// Write the cluster.toml, the keys and the Redis password of a new, durable and encrypted group.
///
/// It writes keys.toml, which only members need, clients.toml and passwords beside the configuration, and never overwrites
/// a file. Run it once, and copy the four files to every member.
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
    Group::init_with_password(&args.config, &args.members, Some(&default_password_file(&args.config)))?;
    println!(
        "Wrote {}, and keys.toml, clients.toml and passwords beside it. Next: copy all four to every member with their permissions, \
         and start each replica once with --bootstrap. UDP clients need clients.toml, and Redis clients the password.",
        args.config.display()
    );
    Ok(())
}
