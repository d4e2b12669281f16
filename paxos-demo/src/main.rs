//! The `paxos-demo` executable.

use std::process::ExitCode;

use electrode_server::process::{self, Allocator};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    // SAFETY: no other thread has started.
    unsafe { process::configure() };
    ExitCode::from(paxos_demo::cli::main())
}
