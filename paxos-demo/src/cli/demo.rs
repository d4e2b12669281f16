//! Options of `demo`.

use std::path::PathBuf;

use clap::Args;

use super::choices::BackendChoice;
use super::values::{replica_count, seconds};

/// Options of `demo`.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Number of replicas.
    #[arg(long, default_value_t = 5, value_parser = replica_count)]
    pub replicas: usize,
    /// Measurement duration per run, in seconds.
    #[arg(long, default_value_t = 3.0, value_parser = seconds)]
    pub seconds: f64,
    /// Backend to run; auto compares eBPF with UDP where possible.
    #[arg(long, value_enum, default_value_t)]
    pub backend: BackendChoice,
    /// Generate a key for each group and authenticate messages between replicas.
    #[arg(long)]
    pub authenticated: bool,
    /// Write the report to this file.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
}
