//! A replica over raft-rs and `electrode-raft`, with the command line of `paxos-demo replica`.

use bench::raft_rs::{Network, run};

/// The same allocator as in `paxos-demo`, for a fair comparison.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    bench::harness::main(|process| run(process, Network::Electrode))
}
