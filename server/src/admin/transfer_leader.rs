//! The `transfer-leader` command: makes another voter the leader.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use electrode_replica::Membership;

use super::connect;

#[derive(Debug, Args)]
pub struct TransferLeaderArgs {
    /// Index of the new leader [default: any voter that is up to date].
    #[arg(value_name = "N")]
    to: Option<usize>,
    /// The group's cluster.toml.
    #[arg(long, value_name = "FILE", default_value = "cluster.toml")]
    pub(crate) config: PathBuf,
    /// Stop waiting for the group after this many seconds.
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    timeout_s: u64,
    /// Network namespace from which to connect to the group.
    #[arg(long, value_name = "PATH")]
    netns: Option<PathBuf>,
}

pub(crate) fn run(args: &TransferLeaderArgs) -> Result<(), Box<dyn Error>> {
    let config = connect::load(&args.config)?;
    connect::enter_netns(args.netns.as_deref(), &args.config, &config)?;
    let mut group = Membership::connect(&config)?.timeout(Duration::from_secs(args.timeout_s));
    println!("Replica {} is the leader.", group.transfer_leadership(args.to)?);
    Ok(())
}
