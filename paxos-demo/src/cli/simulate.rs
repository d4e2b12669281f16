//! Options of `simulate`.

use clap::Args;

use crate::simulate::Programs;
use electrode_replica::node::config::Durability;

/// `simulate`.
#[derive(Clone, Debug, Args)]
pub struct SimulateArgs {
    /// Number of seeds to run.
    #[arg(long, default_value_t = 2000, value_name = "N")]
    pub seeds: u64,
    /// First seed.
    #[arg(long, value_name = "S")]
    pub seed: Option<u64>,
    /// Inject a known bug; `list` prints their names.
    #[arg(long, value_name = "BUG")]
    pub plant: Option<String>,
    /// Replicas per group [default: 3 or 5, chosen by the seed].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=9))]
    pub replicas: Option<u8>,
    /// Durability mode [default: chosen by the seed].
    #[arg(long, value_enum)]
    pub durability: Option<Durability>,
    /// Maximum duration of fault injection, in virtual milliseconds; each seed chooses 1 to 6 seconds.
    #[arg(long, value_name = "MS")]
    pub storm_ms: Option<u64>,
    /// How kernel programs run.
    #[arg(long, value_enum, default_value_t)]
    pub fast_path: Programs,
    /// Show the whole trace of a violation, or of a single seed.
    #[arg(long)]
    pub trace: bool,
    /// Seeds to run in parallel [default: the number of CPUs].
    #[arg(long, value_name = "N")]
    pub threads: Option<usize>,
}
