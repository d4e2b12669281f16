//! One member of the openraft group that `scripts/bench --peers` starts.

use bench::peers::openraft::node;
use clap::Parser;

/// The same allocator as in `paxos-demo`, for a fair comparison.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    bench::exit(node::run(node::Args::parse()).map(|never| match never {}))
}
