//! The `paxos-demo` executable.

use std::process::ExitCode;

/// mimalloc needs less memory and time for small strings than the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    ExitCode::from(paxos_demo::cli::main())
}
