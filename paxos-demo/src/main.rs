//! Flags only.

use std::process::ExitCode;

/// Small strings take less with it than with the system's, and less time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    ExitCode::from(paxos_demo::cli::main())
}
